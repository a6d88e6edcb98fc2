//! Exponential backoff, for every retry loop in the server.

use std::time::Duration;

/// A delay that doubles after each failure, up to a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    /// The backoff for background work whose attempts are costly, and that no request waits for.
    pub const BACKGROUND: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(1));

    /// Creates a backoff that grows from `min` to `max`.
    pub const fn new(min: Duration, max: Duration) -> Backoff {
        Backoff { min, max, next: min }
    }

    /// Records a failure, and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let doubled = (self.next * 2).min(self.max);
        std::mem::replace(&mut self.next, doubled)
    }

    /// Records a failure, and sleeps until the next attempt is due.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Records a success.
    pub fn reset(&mut self) {
        self.next = self.min;
    }
}

impl Default for Backoff {
    /// Returns the backoff for work that waits for a leader or a peer. Its limit is shorter than an election.
    fn default() -> Backoff {
        Backoff::new(Duration::from_millis(5), Duration::from_millis(100))
    }
}
