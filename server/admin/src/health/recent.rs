//! Measures by how much a counter has risen recently.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// The increases of a counter within a sliding window. It holds at most one for each sample in the window.
#[derive(Debug, Default)]
pub(super) struct Recent {
    total: u64,
    increases: VecDeque<(Instant, u64)>,
}

impl Recent {
    /// Records the counter's value, and forgets the increases that are older than `window`.
    pub fn sample(&mut self, total: u64, window: Duration) {
        if total > self.total {
            self.increases.push_back((Instant::now(), total - self.total));
            self.total = total;
        }
        self.increases.retain(|(time, _)| time.elapsed() < window);
    }

    pub fn increase(&self) -> u64 {
        self.increases.iter().map(|(_, increase)| increase).sum()
    }
}
