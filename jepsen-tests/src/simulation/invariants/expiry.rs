//! Expiry: an acknowledged heartbeat guarantees that the session does not expire until a full timeout after
//! the client *sent* the heartbeat.

use std::collections::BTreeMap;

use quorate_core::id::SessionId;

/// Checks that no session expires earlier than its acknowledged heartbeats guarantee. Stores each session's
/// guaranteed lifetime and its actual expiry time, both in simulated microseconds.
#[derive(Debug, Default)]
pub struct Expiry {
    promised: BTreeMap<SessionId, u64>,
    expired: BTreeMap<SessionId, u64>,
}

impl Expiry {
    /// Records that a heartbeat sent at `sent_us` was acknowledged. Fails if the session expired less than
    /// `timeout_us` after that time.
    pub fn acknowledged(&mut self, session: SessionId, sent_us: u64, timeout_us: u64) -> Result<(), String> {
        let until = self.promised.entry(session).or_default();
        *until = (*until).max(sent_us + timeout_us);
        self.check(session)
    }

    /// Records when the first member applied a session's expiry. Fails if an acknowledged heartbeat had
    /// guaranteed that the session would live longer.
    pub fn expired(&mut self, session: SessionId, now_us: u64) -> Result<(), String> {
        self.expired.entry(session).or_insert(now_us);
        self.check(session)
    }

    fn check(&self, session: SessionId) -> Result<(), String> {
        match (self.promised.get(&session), self.expired.get(&session)) {
            (Some(promised), Some(expired)) if expired < promised => Err(format!(
                "session {session} expired {} ms before the deadline guaranteed by its last heartbeat",
                (promised - expired) / 1000
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_expiry_is_detected_in_either_reporting_order() {
        let mut invariant = Expiry::default();
        assert!(invariant.acknowledged(SessionId(1), 100, 1000).is_ok());
        assert!(invariant.expired(SessionId(1), 1100).is_ok());
        let mut invariant = Expiry::default();
        assert!(invariant.acknowledged(SessionId(1), 100, 1000).is_ok());
        assert!(invariant.expired(SessionId(1), 1099).is_err());
        let mut invariant = Expiry::default();
        assert!(invariant.expired(SessionId(1), 1099).is_ok());
        assert!(invariant.acknowledged(SessionId(1), 100, 1000).is_err());
    }
}
