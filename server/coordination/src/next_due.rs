//! Remembers when the next expiry is due, so that timers can skip scans that would find nothing.

use tokio::time::Instant;

/// The result of the last scan. It is valid until the state changes or a deadline passes. The default is
/// never valid.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Calm {
    /// The log index of the scanned state.
    index: Option<u64>,
    /// The earliest deadline that the scan found, if any.
    end: Option<Instant>,
}

impl Calm {
    /// Starts a scan at `index`, with no deadline yet.
    pub fn at(index: u64) -> Calm {
        Calm { index: Some(index), end: None }
    }

    /// Records a deadline, keeping the earliest.
    pub fn end_by(&mut self, due: Instant) {
        self.end = Some(self.end.map_or(due, |end| end.min(due)));
    }

    /// Returns whether a scan at `index` can be skipped because the state is unchanged and no deadline has
    /// passed.
    pub fn lasts(&self, index: u64, now: Instant) -> bool {
        self.index == Some(index) && self.end.is_none_or(|end| now < end)
    }
}
