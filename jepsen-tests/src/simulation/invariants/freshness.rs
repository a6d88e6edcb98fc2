//! The freshness invariant: the order of transactions agrees with real time.
//!
//! Once any client has seen zxid N, every write sent afterwards gets a zxid greater than N, and every
//! linearizable read sent afterwards sees at least N.

/// Tracks the highest zxid returned to any client.
#[derive(Clone, Copy, Debug, Default)]
pub struct Freshness {
    highest_zxid: u64,
}

impl Freshness {
    /// Returns the lowest zxid that an operation starting now may observe.
    pub fn floor(&self) -> u64 {
        self.highest_zxid
    }

    /// Records a write response. Fails unless `zxid` is above `floor`, the value of [`Self::floor`] when the
    /// write was sent.
    pub fn wrote(&mut self, floor: u64, zxid: u64) -> Result<(), String> {
        self.highest_zxid = self.highest_zxid.max(zxid);
        if zxid > floor {
            return Ok(());
        }
        Err(format!("a write was given zxid {zxid} though {floor} had been acknowledged before it was sent"))
    }

    /// Records the response to a linearizable read. Fails if its `zxid` is below `floor`, the highest zxid
    /// that any client had seen when the read was sent.
    pub fn read(&mut self, floor: u64, zxid: u64) -> Result<(), String> {
        self.highest_zxid = self.highest_zxid.max(zxid);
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
    fn a_stale_response_is_detected() {
        let mut invariant = Freshness::default();
        let first = invariant.floor();
        assert!(invariant.wrote(first, 4).is_ok());
        let later = invariant.floor();
        assert!(invariant.read(first, 3).is_ok(), "the read was sent before the write completed");
        assert!(invariant.read(later, 3).is_err());
        assert!(invariant.read(later, 4).is_ok());
        assert!(invariant.wrote(later, 4).is_err());
    }
}
