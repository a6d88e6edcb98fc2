//! What a look at the state has found out about the next looks: until when they would find nothing.

use tokio::time::Instant;

/// Spares a timer its looks while the state stays as it is and nothing becomes due. The default spares none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Calm {
    /// The log index of the state that was looked at.
    index: Option<u64>,
    /// When the first thing is due, if any is.
    end: Option<Instant>,
}

impl Calm {
    /// For a look at the state of this log index that has found nothing so far.
    pub fn at(index: u64) -> Calm {
        Calm { index: Some(index), end: None }
    }

    /// Something is due then.
    pub fn end_by(&mut self, due: Instant) {
        self.end = Some(self.end.map_or(due, |end| end.min(due)));
    }

    /// Whether a look at the state of this log index would find nothing.
    pub fn lasts(&self, index: u64, now: Instant) -> bool {
        self.index == Some(index) && self.end.is_none_or(|end| now < end)
    }
}
