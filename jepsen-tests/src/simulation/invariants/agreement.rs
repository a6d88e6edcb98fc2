//! The agreement invariant: all members have the same state at the same log index, before and after crashes.
//!
//! States are compared by their digest, a hash of all replicated state: znodes, sessions, stored replies,
//! recent changes and settings. Members that applied different logs therefore have different digests. A
//! member that applies entries again after a crash must get the same digests as before.

use std::collections::BTreeMap;

use quorate_core::id::{MemberId, Zxid};
use quorate_core::state::Digest;

/// Checks that all members have the same state at each log index. Stores the first state digest (hash)
/// reported for each index, and compares later reports with it.
#[derive(Debug, Default)]
pub struct Agreement {
    at: BTreeMap<u64, (Digest, Zxid, MemberId)>,
}

impl Agreement {
    /// Records a member's state at `index`. Fails if a different state was recorded for that index.
    pub fn applied(
        &mut self,
        member: MemberId,
        index: u64,
        zxid: Zxid,
        digest: Digest,
    ) -> Result<(), String> {
        let (known, known_zxid, first) = *self.at.entry(index).or_insert((digest, zxid, member));
        if (known, known_zxid) == (digest, zxid) {
            return Ok(());
        }
        Err(format!(
            "at log index {index} member {member} has zxid {zxid} and digest {:032x}, member {first} had zxid \
             {known_zxid} and digest {:032x}",
            digest.0, known.0
        ))
    }

    /// Returns the highest index that any member has applied.
    pub fn highest(&self) -> u64 {
        self.at.last_key_value().map_or(0, |(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_state_at_the_same_index_is_detected() {
        let mut agreement = Agreement::default();
        assert!(agreement.applied(MemberId(1), 5, Zxid(3), Digest(7)).is_ok());
        assert!(agreement.applied(MemberId(2), 5, Zxid(3), Digest(7)).is_ok());
        assert!(agreement.applied(MemberId(2), 5, Zxid(3), Digest(8)).is_err());
        assert!(agreement.applied(MemberId(3), 5, Zxid(4), Digest(7)).is_err());
        assert_eq!(agreement.highest(), 5);
    }
}
