//! Computes the password of a ZooKeeper session, so that its client can resume it after the migration.
//!
//! ZooKeeper stores no passwords. It derives them from `java.util.Random`, seeded with the session id and a
//! constant, so anyone who knows an id can compute its password. Quorate members do not derive passwords:
//! they store the one computed here for each imported session, and give new sessions random ones.

const SEED_MASK: u64 = 0xb341_5c00;
/// The multiplier of the linear congruential generator in `java.util.Random`.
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
