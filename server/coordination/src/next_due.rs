//! Remembers when the next expiry is due, so that timers can skip scans that would find nothing.

use tokio::time::Instant;

/// The earliest deadline found by the last expiry scan. It is valid until the state changes or that deadline
/// passes. The default value always requires a scan.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NextDue {
    /// The log index of the scanned state.
    index: Option<u64>,
    /// The earliest deadline that the scan found, if any.
    deadline: Option<Instant>,
}

impl NextDue {
    /// Creates the value for a new scan of the state at log index `index`. It has no deadline yet.
    pub fn at(index: u64) -> NextDue {
        NextDue { index: Some(index), deadline: None }
    }

    /// Records a deadline, keeping the earliest.
    pub fn add_deadline(&mut self, due: Instant) {
        self.deadline = Some(self.deadline.map_or(due, |deadline| deadline.min(due)));
    }

    /// Returns whether a scan at `index` can be skipped because the state is unchanged and no deadline has
    /// passed.
    pub fn can_skip_scan(&self, index: u64, now: Instant) -> bool {
        self.index == Some(index) && self.deadline.is_none_or(|deadline| now < deadline)
    }
}
