//! The password of a ZooKeeper session.
//!
//! ZooKeeper stores no passwords. It seeds `java.util.Random` with the session id and a constant, so anyone
//! who knows an id can compute its password. Members never do: they store this password for each imported
//! session, and give their own sessions random ones.

const SEED_MASK: u64 = 0xb341_5c00;
/// The linear congruential generator that the Java specification prescribes.
const MULTIPLIER: u64 = 0x5_deec_e66d;
const INCREMENT: u64 = 0xb;

/// Returns the password that ZooKeeper gave the client of `session`.
pub fn password_of(session: u64) -> [u8; 16] {
    let mut state = session ^ SEED_MASK ^ MULTIPLIER;
    let mut password = [0; 16];
    for word in password.chunks_exact_mut(4) {
        state = state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT);
        word.copy_from_slice(&((state >> 16) as u32).to_le_bytes());
    }
    password
}
