//! The cluster's time, which a leader stamps on what it proposes.
//!
//! It goes on with the leader's monotonic clock from where the leader before it stood. The wall clocks of a majority
//! correct it, so one that is wrong moves nobody:
//!
//! ```text
//!   clocks of the voters, in order     10:00   10:01        next day        the middle one lies among the right ones
//!   one voter is not heard             10:00        …       next day        the middle one is somewhere between
//! ```
//! Time that is behind these bounds jumps to them. Time that is ahead runs at half speed until they have caught up:
//! it never stands still, for what is kept for a while must come to its end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::id::Timestamp;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use quorate_runtime::environment::Environment;
use quorate_state::local_state::LocalState;

/// How long another member's clock is taken for what it said last: members greet each other more often.
const FRESH: Duration = Duration::from_secs(60);
/// How often a leader looks at the clocks.
const LOOK: Duration = Duration::from_secs(1);
/// How long the first leader of a new cluster waits for the clocks of the others.
const SETTLES: Duration = Duration::from_secs(1);

/// See the file's comment. All times are in microseconds; an *offset* is how far a clock is ahead of this process's
/// monotonic one.
#[derive(Debug)]
pub struct ClusterClock {
    environment: Environment,
    local: Arc<LocalState>,
    origin: Instant,
    known: Mutex<Known>,
    news: Notify,
}

#[derive(Debug, Default)]
struct Known {
    others: BTreeMap<u64, Other>,
    leading: Option<Leading>,
}

/// What another member's clock said.
#[derive(Clone, Copy, Debug)]
struct Other {
    /// `None`: it runs release 0.1.0, which does not tell.
    offset: Option<i64>,
    heard: Instant,
}

/// The time of a term in which this member leads.
#[derive(Clone, Copy, Debug)]
struct Leading {
    term: u64,
    offset: i64,
    bounds: Bounds,
    /// When time was at `offset`.
    since: Instant,
    /// When the bounds were drawn.
    looked: Instant,
    last: Timestamp,
}

/// Where the clock in the middle is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bounds {
    low: i64,
    high: i64,
}

impl Bounds {
    const NONE: Bounds = Bounds { low: i64::MIN, high: i64::MAX };

    /// From the clocks known of so many voters. A member that has just started may know of none yet.
    fn of(mut clocks: Vec<i64>, voters: usize) -> Bounds {
        let majority = voters / 2 + 1;
        if voters == 0 || clocks.len() < majority {
            return Bounds::NONE;
        }
        clocks.sort_unstable();
        // Clocks that are not known may be before or behind all others.
        let unknown = voters.saturating_sub(clocks.len());
        Bounds { low: clocks[(voters - majority).saturating_sub(unknown)], high: clocks[majority - 1] }
    }

    /// Where time is after `elapsed`, if it was at this offset.
    fn correct(self, offset: i64, elapsed: i64) -> i64 {
        if offset > self.high { (offset - elapsed / 2).max(self.high) } else { offset.max(self.low) }
    }
}

impl ClusterClock {
    /// Goes on from the time of the local state.
    pub fn new(environment: Environment, local: Arc<LocalState>) -> ClusterClock {
        ClusterClock {
            environment,
            local,
            origin: Instant::now(),
            known: Mutex::default(),
            news: Notify::new(),
        }
    }

    /// What this member's wall clock shows.
    pub fn wall(&self) -> Timestamp {
        self.environment.wall_clock()
    }

    /// Another member's wall clock showed this at some moment between the two; `None` if its release does not tell.
    pub fn heard(&self, member: u64, wall_ms: Option<i64>, sent: Instant, received: Instant) {
        let at = self.monotonic(sent + (received - sent) / 2);
        let offset = wall_ms.map(|wall_ms| wall_ms.saturating_mul(1000).saturating_sub(at));
        self.lock().others.insert(member, Other { offset, heard: received });
        self.news.notify_waiters();
    }

    /// Waits a moment for the clocks of a majority, if the cluster has no time yet: a new one begins with the right one.
    pub async fn settle(&self, voters: &[u64]) {
        if self.local.time().0 != Timestamp(0) {
            return;
        }
        let settled = async {
            loop {
                let heard = self.news.notified();
                tokio::pin!(heard);
                heard.as_mut().enable();
                if self.bounds(&self.lock(), voters, Instant::now()) != Bounds::NONE {
                    return;
                }
                heard.await;
            }
        };
        if timeout(SETTLES, settled).await.is_err() {
            tracing::warn!(
                "the clocks of a majority are not known: the cluster's time begins with this member's"
            );
        }
    }

    /// The next stamp of a leader. `voters` are asked for about once a second.
    pub fn stamp(&self, term: u64, voters: impl Fn() -> Vec<u64>) -> Timestamp {
        let now = Instant::now();
        let mut known = self.lock();
        let mut leading = match known.leading {
            Some(leading) if leading.term == term => leading,
            _ => {
                let (offset, last) = self.followed();
                let bounds = self.bounds(&known, &voters(), now);
                Leading { term, offset, bounds, since: now, looked: now, last }
            }
        };
        if now - leading.looked >= LOOK {
            leading.bounds = self.bounds(&known, &voters(), now);
            leading.looked = now;
        }
        let elapsed = i64::try_from((now - leading.since).as_micros()).unwrap_or(i64::MAX);
        leading.offset = leading.bounds.correct(leading.offset, elapsed);
        leading.since = now;
        leading.last = leading.last.max(Timestamp((self.monotonic(now) + leading.offset) / 1000));
        known.leading = Some(leading);
        leading.last
    }

    /// The cluster's time, as far as this member knows: what the leader would stamp now.
    pub fn time(&self, voters: &[u64]) -> Timestamp {
        let now = Instant::now();
        Timestamp((self.monotonic(now) + self.offset(voters, now)) / 1000)
    }

    /// A cluster that stood still, or was off, is behind until its next write.
    fn offset(&self, voters: &[u64], now: Instant) -> i64 {
        self.bounds(&self.lock(), voters, now).correct(self.followed().0, 0)
    }

    /// How far the wall clocks of this member and of others are ahead of the cluster's time, in milliseconds.
    pub fn ahead(&self, member: u64, voters: &[u64]) -> BTreeMap<u64, i64> {
        let now = Instant::now();
        let offset = self.offset(voters, now);
        let known = self.lock();
        let fresh = known.others.iter().filter(|(_, other)| now - other.heard < FRESH);
        let own = (member, self.own(now));
        let clocks = fresh.filter_map(|(member, other)| Some((*member, other.offset?))).chain([own]);
        clocks.map(|(member, clock)| (member, (clock - offset) / 1000)).collect()
    }

    /// The offset of the time that has applied here, and that time. A state without any has this member's own.
    fn followed(&self) -> (i64, Timestamp) {
        let (time, applied) = self.local.time();
        match time {
            Timestamp(0) => (self.own(Instant::now()), time),
            Timestamp(ms) => (ms.saturating_mul(1000) - self.monotonic(applied), time),
        }
    }

    fn bounds(&self, known: &Known, voters: &[u64], now: Instant) -> Bounds {
        let heard = voters.iter().filter_map(|voter| known.others.get(voter));
        let fresh: Vec<Option<i64>> =
            heard.filter(|other| now - other.heard < FRESH).map(|other| other.offset).collect();
        let own = self.own(now);
        match Bounds::of(fresh.iter().flatten().copied().chain([own]).collect(), voters.len()) {
            // Among members that do not tell, a leader goes by its own clock, as they do.
            Bounds::NONE if fresh.contains(&None) => Bounds { low: own, ..Bounds::NONE },
            bounds => bounds,
        }
    }

    fn own(&self, now: Instant) -> i64 {
        self.wall().0.saturating_mul(1000).saturating_sub(self.monotonic(now))
    }

    fn monotonic(&self, at: Instant) -> i64 {
        i64::try_from(at.saturating_duration_since(self.origin).as_micros()).unwrap_or(i64::MAX)
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 86_400_000_000;

    #[test]
    fn one_wrong_clock_is_never_the_middle_one() {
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
        assert_eq!(bounds.correct(-DAY, 1000), 0, "time that stood still meanwhile");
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
