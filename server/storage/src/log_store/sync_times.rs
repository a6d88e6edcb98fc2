//! Measures how long the log's synced writes take, and estimates the next one.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

/// How long a measurement predicts the next write.
const VALIDITY: Duration = Duration::from_secs(10);

/// The durations of the latest synced writes.
#[derive(Debug, Default)]
pub(super) struct SyncTimes {
    /// Newest first.
    latest: [Option<Duration>; 3],
    /// The lowest median so far: the disk's speed when nothing disturbs it.
    baseline: Option<Duration>,
    valid_until: Option<Instant>,
}

impl SyncTimes {
    pub fn record(&mut self, write: Range<Instant>) {
        let duration = write.end - write.start;
        self.latest.rotate_right(1);
        self.latest[0] = Some(duration);
        self.baseline = self.baseline.into_iter().chain(self.median()).min();
        self.valid_until = Some(write.end + VALIDITY);
    }

    pub fn median(&self) -> Option<Duration> {
        let mut times = self.latest;
        times.sort_unstable();
        times[1].or(times[2])
    }

    pub fn slowest(&self) -> Option<Duration> {
        self.latest.into_iter().max().flatten()
    }

    /// Returns the median while it is recent, and the baseline afterwards. An idle log is not written, so no
    /// measurement would show that a stall is over.
    pub fn expected(&self, now: Instant) -> Duration {
        let is_recent = self.valid_until.is_some_and(|until| now < until);
        if is_recent { self.median() } else { self.baseline }.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected_ms(writes_ms: &[u64], idle: Duration) -> u128 {
        let (mut times, mut now) = (SyncTimes::default(), Instant::now());
        for duration in writes_ms.iter().copied().map(Duration::from_millis) {
            times.record(now..now + duration);
            now += duration;
        }
        times.expected(now + idle).as_millis()
    }

    #[test]
    fn an_idle_log_forgets_a_stall_but_not_a_slow_disk() {
        assert_eq!(expected_ms(&[2, 2, 6_000], Duration::ZERO), 2);
        assert_eq!(expected_ms(&[2, 6_000, 6_000], Duration::ZERO), 6_000);
        assert_eq!(expected_ms(&[2, 6_000, 6_000], 2 * VALIDITY), 2);
        assert_eq!(expected_ms(&[500, 500, 500], 100 * VALIDITY), 500);
    }
}
