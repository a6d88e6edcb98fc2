//! Derives all random bytes of a process from one seed.
//!
//! A program that links this crate exports its own `getrandom`, which replaces the C library's. Until
//! [`seed`] is called, it forwards to the kernel. After that, every random byte in the process comes from the
//! seed, in our code and in every library: hash map keys, tokio's scheduling choices, and every self-seeding
//! generator. Only jepsen-tests may link this crate, because a real member needs unpredictable randomness.
//!
//! Random bytes drawn before seeding are not affected. Hash maps and generators cache their random keys per
//! thread, so a simulation must run on a thread that starts after [`seed`]. [`is_active`] checks that the
//! override works.

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::Mutex;

/// The generator's state. `None` until [`seed`] is called: bytes then come from the kernel.
static STATE: Mutex<Option<u64>> = Mutex::new(None);

/// Derives all further random bytes of this process from `seed`.
pub fn seed(seed: u64) {
    *lock() = Some(seed);
}

/// Checks that this crate's `getrandom` override works. Returns true if new threads get equal hash map keys
/// from equal seeds, and different keys from different seeds. The process stays seeded afterwards.
pub fn is_active() -> bool {
    let keys = |number| {
        seed(number);
        let drawn = std::thread::spawn(|| RandomState::new().hash_one(1)).join();
        drawn.ok()
    };
    let (first, second, again) = (keys(1), keys(2), keys(1));
    first.is_some() && first == again && first != second
}

fn lock() -> std::sync::MutexGuard<'static, Option<u64>> {
    STATE.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Advances the SplitMix64 generator and returns its next output. Its period is 2^64.
fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

fn fill(bytes: &mut [u8]) -> isize {
    let mut state = lock();
    if let Some(state) = state.as_mut() {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&next(state).to_le_bytes()[..chunk.len()]);
        }
        return bytes.len() as isize;
    }
    drop(state);
    let mut filled = 0;
    while filled < bytes.len() {
        match rustix::rand::getrandom(&mut bytes[filled..], rustix::rand::GetRandomFlags::empty()) {
            Ok(count) => filled += count,
            Err(rustix::io::Errno::INTR) => {}
            Err(_) => return -1,
        }
    }
    filled as isize
}

/// Replaces the C library's `getrandom`.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    if buffer.is_null() || length == 0 {
        return 0;
    }
    // SAFETY: the caller guarantees that `buffer` is valid for writes of `length` bytes.
    fill(unsafe { std::slice::from_raw_parts_mut(buffer, length) })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_seed_decides_hash_maps_of_new_threads() {
        assert!(super::is_active());
    }
}
