//! Cluster time: the timestamp that the leader writes into the header of each log entry.
//!
//! Cluster time continues from the previous leader's value and advances with the leader's monotonic clock. It
//! is corrected towards the median of the voters' wall clocks, so a single wrong clock has no effect. If some
//! clocks are unknown, the leader can only compute a range that contains the median. For example, with three
//! voters of which one is a day ahead:
//!
//! ```text
//!   all clocks are known       10:00   10:01   next day     the median is 10:01
//!   one voter is unreachable   10:00   ?       next day     the median is between the two known clocks
//! ```
//! If cluster time is behind the median or the range, it jumps forward. If cluster time is ahead, it runs at
//! half speed until the wall clocks catch up. It never stops, because data with a time limit must still
//! expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::id::Timestamp;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use quorate_runtime::environment::Environment;
use quorate_state::local_state::LocalState;

/// How long a sample of a peer's clock stays valid. Handshakes refresh it more often than this.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(60);
/// How often the leader re-estimates the median of the voters' wall clocks, towards which it corrects cluster
/// time.
const BOUNDS_INTERVAL: Duration = Duration::from_secs(1);
/// The time of a state to which no entry has been applied.
const UNSET: Timestamp = Timestamp(0);
const MICROS_PER_MILLI: i64 = 1000;

/// Computes cluster time. Times are in microseconds. An *offset* is how far a clock is ahead of this
/// process's monotonic clock.
#[derive(Debug)]
pub struct ClusterClock {
    environment: Environment,
    local: Arc<LocalState>,
    origin: Instant,
    known: Mutex<ClockState>,
    sample_added: Notify,
}

#[derive(Debug, Default)]
struct ClockState {
    others: BTreeMap<u64, ClockSample>,
    leading: Option<LeaderClock>,
}

/// A sample of a peer's wall clock.
#[derive(Clone, Copy, Debug)]
struct ClockSample {
    /// How far the peer's wall clock is ahead of the local monotonic clock, in microseconds.
    offset: i64,
    received: Instant,
}

/// The clock's state during a term in which this member leads.
#[derive(Clone, Copy, Debug)]
struct LeaderClock {
    term: u64,
    offset: i64,
    bounds: Bounds,
    /// When `offset` was last updated.
    since: Instant,
    /// When `bounds` was last computed.
    bounds_at: Instant,
    last: Timestamp,
}

/// A range that contains the median of the voters' wall clocks. Both ends are offsets from this process's
/// monotonic clock, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bounds {
    low: i64,
    high: i64,
}

impl Bounds {
    const NONE: Bounds = Bounds { low: i64::MIN, high: i64::MAX };

    /// Computes the bounds of the median from the known offsets in `clocks`. `voters` is the total number of
    /// voters. Returns [`Bounds::NONE`] unless the clocks of a majority are known.
    fn of(mut clocks: Vec<i64>, voters: usize) -> Bounds {
        let majority = voters / 2 + 1;
        if voters == 0 || clocks.len() < majority {
            return Bounds::NONE;
        }
        clocks.sort_unstable();
        // An unknown clock may be earlier or later than all known ones, so each one widens the bounds.
        let unknown = voters.saturating_sub(clocks.len());
        Bounds { low: clocks[(voters - majority).saturating_sub(unknown)], high: clocks[majority - 1] }
    }

    /// Moves `offset` towards this range, and returns the result. `offset` is how far cluster time is ahead
    /// of the monotonic clock.
    ///
    /// An offset below the range jumps to the range's lower end. An offset above the range shrinks by half of
    /// the `elapsed` microseconds, so that cluster time runs at half speed and never goes backwards.
    fn correct(self, offset: i64, elapsed: i64) -> i64 {
        if offset > self.high { (offset - elapsed / 2).max(self.high) } else { offset.max(self.low) }
    }
}

impl ClusterClock {
    /// Creates a clock that continues from the timestamp of the last log entry applied to `local`.
    pub fn new(environment: Environment, local: Arc<LocalState>) -> ClusterClock {
        ClusterClock {
            environment,
            local,
            origin: Instant::now(),
            known: Mutex::default(),
            sample_added: Notify::new(),
        }
    }

    /// Returns this member's wall clock time.
    pub fn wall(&self) -> Timestamp {
        self.environment.wall_clock()
    }

    /// Records a peer's wall clock, which the peer read between `sent` and `received`.
    pub fn record_sample(&self, member: u64, wall_ms: i64, sent: Instant, received: Instant) {
        let at = self.monotonic(sent + (received - sent) / 2);
        let offset = wall_ms.saturating_mul(MICROS_PER_MILLI).saturating_sub(at);
        self.known.lock().others.insert(member, ClockSample { offset, received });
        self.sample_added.notify_waiters();
    }

    /// Waits at most `limit` until the wall clocks of a majority of `voters` are known, so that a new cluster starts
    /// with the correct time. Returns at once if a log entry has already set the cluster time.
    pub async fn settle(&self, voters: &[u64], limit: Duration) {
        if self.local.time().0 != UNSET {
            return;
        }
        let settled = async {
            loop {
                let notified = self.sample_added.notified();
                tokio::pin!(notified);
                notified.as_mut().enable();
                if self.bounds(&self.known.lock(), voters, Instant::now()) != Bounds::NONE {
                    return;
                }
                notified.await;
            }
        };
        if timeout(limit, settled).await.is_err() {
            tracing::warn!(
                "timed out reading the clocks of a majority of the voters; using this member's clock as \
                 the initial cluster time"
            );
        }
    }

    /// Returns the timestamp for the leader's next log entry. The `voters` callback is invoked only about
    /// once per second.
    pub fn next_timestamp(&self, term: u64, voters: impl Fn() -> Vec<u64>) -> Timestamp {
        let now = Instant::now();
        let mut known = self.known.lock();
        let mut leading = match known.leading {
            Some(leading) if leading.term == term => leading,
            _ => {
                let (offset, last) = self.applied_offset();
                let bounds = self.bounds(&known, &voters(), now);
                LeaderClock { term, offset, bounds, since: now, bounds_at: now, last }
            }
        };
        if now - leading.bounds_at >= BOUNDS_INTERVAL {
            leading.bounds = self.bounds(&known, &voters(), now);
            leading.bounds_at = now;
        }
        let elapsed = i64::try_from((now - leading.since).as_micros()).unwrap_or(i64::MAX);
        leading.offset = leading.bounds.correct(leading.offset, elapsed);
        leading.since = now;
        leading.last = leading.last.max(Timestamp((self.monotonic(now) + leading.offset) / MICROS_PER_MILLI));
        known.leading = Some(leading);
        leading.last
    }

    /// Returns this member's estimate of the current cluster time.
    pub fn time(&self, voters: &[u64]) -> Timestamp {
        let now = Instant::now();
        Timestamp((self.monotonic(now) + self.offset(voters, now)) / MICROS_PER_MILLI)
    }

    /// Returns the time of day by the voters' clocks, or by this member's if too few are known. Unlike cluster time, it
    /// neither stalls while a member is down, nor stays ahead after the clocks were corrected.
    pub fn time_of_day(&self, voters: &[u64]) -> Timestamp {
        let now = Instant::now();
        let bounds = self.bounds(&self.known.lock(), voters, now);
        if bounds == Bounds::NONE {
            return self.wall();
        }
        let (offset, _) = self.applied_offset();
        Timestamp((self.monotonic(now) + offset.clamp(bounds.low, bounds.high)) / MICROS_PER_MILLI)
    }

    /// Estimates how far cluster time is ahead of the monotonic clock, in microseconds.
    ///
    /// The estimate starts from the timestamp of the last applied entry. That timestamp is outdated after the
    /// cluster was paused or shut down. If the estimated time is behind the voters' wall clocks, it is
    /// therefore moved forward.
    fn offset(&self, voters: &[u64], now: Instant) -> i64 {
        self.bounds(&self.known.lock(), voters, now).correct(self.applied_offset().0, 0)
    }

    /// Returns how far each member's wall clock is ahead of cluster time, in milliseconds. Members whose
    /// clocks are unknown are omitted. `member` is this member's own id.
    pub fn ahead(&self, member: u64, voters: &[u64]) -> BTreeMap<u64, i64> {
        let now = Instant::now();
        let offset = self.offset(voters, now);
        let known = self.known.lock();
        if self.bounds(&known, voters, now) == Bounds::NONE {
            // Without a majority's clocks, cluster time may have been stalled since the last entry.
            return BTreeMap::new();
        }
        let fresh = known.others.iter().filter(|(_, other)| now - other.received < SAMPLE_AGE_MAX);
        let own = (member, self.own(now));
        let clocks = fresh.map(|(member, other)| (*member, other.offset)).chain([own]);
        clocks.map(|(member, clock)| (member, (clock - offset) / MICROS_PER_MILLI)).collect()
    }

    /// Returns how far cluster time was ahead of the monotonic clock when the last entry was applied, in
    /// microseconds. The second value is that entry's timestamp. If no entry has been applied, this member's
    /// wall clock substitutes for cluster time in the first value.
    fn applied_offset(&self) -> (i64, Timestamp) {
        let (time, applied) = self.local.time();
        match time {
            UNSET => (self.own(Instant::now()), time),
            Timestamp(ms) => (ms.saturating_mul(MICROS_PER_MILLI) - self.monotonic(applied), time),
        }
    }

    fn bounds(&self, known: &ClockState, voters: &[u64], now: Instant) -> Bounds {
        let received = voters.iter().filter_map(|voter| known.others.get(voter));
        let fresh = received.filter(|other| now - other.received < SAMPLE_AGE_MAX).map(|other| other.offset);
        Bounds::of(fresh.chain([self.own(now)]).collect(), voters.len())
    }

    fn own(&self, now: Instant) -> i64 {
        self.wall().0.saturating_mul(MICROS_PER_MILLI).saturating_sub(self.monotonic(now))
    }

    fn monotonic(&self, at: Instant) -> i64 {
        i64::try_from(at.saturating_duration_since(self.origin).as_micros()).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000_000;

    #[test]
    fn one_wrong_clock_is_never_the_median() {
        for wrong in [-DAY, DAY] {
            assert_eq!(
                Bounds::of(vec![0, 5, wrong], 3),
                Bounds { low: wrong.clamp(0, 5), high: wrong.clamp(0, 5) }
            );
            let Bounds { low, high } = Bounds::of(vec![0, 5, wrong, 7], 5);
            assert!(low <= high && (0..=7).contains(&if wrong > 0 { low } else { high }));
        }
    }

    #[test]
    fn without_a_third_clock_time_stays_where_it_is_between_two() {
        let bounds = Bounds::of(vec![0, DAY], 3);
        assert_eq!(bounds, Bounds { low: 0, high: DAY });
        assert_eq!(bounds.correct(3, 1000), 3);
        assert_eq!(bounds.correct(-DAY, 1000), 0, "time that is behind jumps to the lower bound");
        assert_eq!(Bounds::of(vec![0], 3), Bounds::NONE);
        assert_eq!(Bounds::of(vec![7], 1), Bounds { low: 7, high: 7 });
        assert_eq!(Bounds::of(vec![7], 0), Bounds::NONE, "the voters are not known yet");
    }

    #[test]
    fn time_that_is_ahead_runs_at_half_speed_until_it_is_right() {
        let bounds = Bounds { low: 0, high: 0 };
        assert_eq!(bounds.correct(10_000, 1000), 9_500);
        assert_eq!(bounds.correct(100, 1000), 0);
    }
}
