//! Freshness: the order of transactions agrees with real time.
//!
//! A request sent after any client has seen zxid N is served from N or later: a write gets a greater zxid,
//! and a linearizable read sees at least N.

/// Tracks the highest zxid returned to any client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Freshness {
    told: u64,
}

impl Freshness {
    /// Returns the lowest zxid that an operation starting now may observe.
    pub fn floor(&self) -> u64 {
        self.told
    }

    /// Records a write response. Fails unless `zxid` is above `floor`, the value of [`Self::floor`] when the
    /// write was sent.
    pub fn wrote(&mut self, floor: u64, zxid: u64) -> Result<(), String> {
        self.told = self.told.max(zxid);
        if zxid > floor {
            return Ok(());
        }
        Err(format!("a write was given zxid {zxid} though {floor} had been acknowledged before it was sent"))
    }

    /// Records the response to a linearizable read. Fails if `zxid` is below `floor`.
    pub fn read(&mut self, floor: u64, zxid: u64) -> Result<(), String> {
        self.told = self.told.max(zxid);
        if zxid >= floor {
            return Ok(());
        }
        Err(format!(
            "a linearizable read saw zxid {zxid} though {floor} had been acknowledged before it was sent"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_older_than_what_was_acknowledged_before_is_noticed() {
        let mut rule = Freshness::default();
        let first = rule.floor();
        assert!(rule.wrote(first, 4).is_ok());
        let later = rule.floor();
        assert!(rule.read(first, 3).is_ok(), "the read was sent before the write completed");
        assert!(rule.read(later, 3).is_err());
        assert!(rule.read(later, 4).is_ok());
        assert!(rule.wrote(later, 4).is_err());
    }
}
