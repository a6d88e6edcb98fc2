//! Limits the rate at which a host sends. All rate-limited routes of a host share its uplink.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The burst allowance of a rate-limited host, expressed as sending time. It lets the host catch up after a
/// timer fires late, and so still reach the configured rate.
const BURST: Duration = Duration::from_millis(20);

/// For each host, the time at which its uplink will have sent all queued data.
#[derive(Debug, Default)]
pub(super) struct Uplinks(HashMap<u8, Instant>);

impl Uplinks {
    /// Returns how long new data of this host would wait in the queue.
    pub(super) fn backlog(&self, host: u8, now: Instant) -> Duration {
        self.0.get(&host).map_or(Duration::ZERO, |idle| idle.saturating_duration_since(now))
    }

    /// Queues `bytes` on the host's uplink, and returns the time at which the last byte will have been sent.
    pub(super) fn send(&mut self, host: u8, bytes: usize, bits_per_second: u64, now: Instant) -> Instant {
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let idle = self.0.entry(host).or_insert(earliest);
        *idle = earliest.max(*idle) + Duration::from_secs_f64(bytes as f64 * 8.0 / bits_per_second as f64);
        now.max(*idle)
    }
}
