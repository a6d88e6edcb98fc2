//! The SDK's backoff: exponential, with jitter so that clients do not all retry at once.

use std::time::Duration;

/// The delay stops doubling after this many failures, which keeps the factor from overflowing.
const DOUBLINGS_MAX: u32 = 16;

/// The delays between the attempts of one retry loop.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
}

/// Returns the delay after `failures` failed attempts, with the default [`Backoff`].
pub fn backoff(failures: u32) -> Duration {
    Backoff { failures, ..Backoff::default() }.next_delay()
}

impl Default for Backoff {
    /// Returns the backoff for requests to the cluster. Its maximum bounds how long a client takes to notice
    /// that the cluster has recovered.
    fn default() -> Backoff {
        Backoff::new(Duration::from_millis(50), Duration::from_secs(1))
    }
}

impl Backoff {
    /// Creates a backoff that doubles from `min` to `max`. Jitter shortens each delay by up to half.
    pub const fn new(min: Duration, max: Duration) -> Backoff {
        Backoff { min, max, failures: 0 }
    }

    /// Counts a failure, and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.min.saturating_mul(1 << self.failures.min(DOUBLINGS_MAX)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        delay.mul_f64(0.5 + fastrand::f64() / 2.0)
    }

    /// Counts a failure, and sleeps until the next attempt is due.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// Returns to the shortest delay, after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}
