//! The serving state: whether this member is current, or stale and why. All frontends, probes and metrics read it.
//!
//! The member runs a read index round twice a second. Once it has applied a round's index, it has everything that
//! was committed when the round began. It is stale when the newest such moment is too long ago, or when the
//! watchdog has found a fault. The limit is several times what an election takes, so that an election
//! disconnects no client.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use quorate_core::error::{Error, ErrorKind};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{Inner, Replica};

/// The period of read index rounds.
const ROUND_PERIOD: Duration = Duration::from_millis(500);
/// The maximum number of rounds that wait for their index to be applied. Beyond this the oldest is dropped.
const ROUNDS_MAX: usize = 64;
/// A write to the log is reported as stalled after this time.
const DISK_STALL_REPORTED: Duration = Duration::from_secs(1);

/// Whether this member serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serving {
    /// The member has recently confirmed with a quorum that it has applied all committed entries.
    Current,
    /// The member serves only what is documented to work without a quorum.
    Stale(StaleReason),
}

/// Why a member does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StaleReason {
    /// The first read index round has not completed yet.
    #[error("it is starting")]
    Starting,
    /// Read index rounds do not complete.
    #[error("it reaches no quorum; check that a majority of the members are up and connected")]
    NoQuorum,
    /// The member is not in the membership.
    #[error("it has been removed from the cluster")]
    Removed,
    /// Read index rounds complete, but the member does not apply their index in time.
    #[error("it lags behind the leader; check its network link and its load")]
    Behind,
    /// A write to the log does not complete.
    #[error("its disk has stalled")]
    DiskStalled,
    /// As the leader, its heartbeats reached a quorum but its entries did not.
    #[error("it could not replicate to a majority although heartbeats passed; check its network's MTU")]
    CannotReplicate,
    /// As a follower, its small requests reach the leader but large ones do not.
    #[error("it cannot forward writes to the leader although small requests pass; check its network's MTU")]
    CannotForward,
    /// As the leader, it reached its followers but they could not connect to it.
    #[error("the other members cannot connect to its peer port; check its firewall")]
    Unreachable,
    /// The member is shutting down.
    #[error("it is stopping")]
    Stopping,
}

impl From<StaleReason> for Error {
    fn from(reason: StaleReason) -> Error {
        Error::new(ErrorKind::Unavailable, format!("this member is not serving: {reason}"))
    }
}

/// The timeouts that follow from Raft's timing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// A member whose data is this old is stale.
    pub stale: Duration,
    /// A leader that makes no progress for this long is suspended.
    pub stall: Duration,
}

impl Timeouts {
    /// Derives the timeouts from the maximum election timeout. An election takes twice that, plus once more
    /// for each split vote.
    pub(super) fn new(election_max: Duration) -> Timeouts {
        Timeouts {
            stale: (5 * election_max).max(Duration::from_secs(3)),
            stall: (3 * election_max).max(Duration::from_secs(2)),
        }
    }
}

/// The published state.
#[derive(Debug)]
pub(super) struct ServingState {
    state: watch::Sender<Serving>,
    /// This member has applied everything that was committed at this moment.
    current_at: watch::Sender<Option<Instant>>,
    /// Whether the leader's last response to a round said that this member is not in the membership.
    pub is_removed: watch::Sender<bool>,
}

impl Default for ServingState {
    fn default() -> ServingState {
        ServingState {
            state: watch::Sender::new(Serving::Stale(StaleReason::Starting)),
            current_at: watch::Sender::new(None),
            is_removed: watch::Sender::new(false),
        }
    }
}

impl ServingState {
    fn publish(&self, new: Serving) {
        self.state.send_if_modified(|state| {
            *state != Serving::Stale(StaleReason::Stopping) && std::mem::replace(state, new) != new
        });
    }
}

impl Replica {
    /// Subscribes to the serving state.
    pub fn serving(&self) -> watch::Receiver<Serving> {
        self.inner.serving.state.subscribe()
    }

    /// Returns the serving state.
    pub fn serving_now(&self) -> Serving {
        *self.inner.serving.state.borrow()
    }

    /// Marks this member as permanently stale because it is shutting down.
    pub fn stop_serving(&self) {
        self.inner.serving.publish(Serving::Stale(StaleReason::Stopping));
    }

    /// Returns how old this member's data may be; `None` if it has not been current since it started.
    pub fn data_age(&self) -> Option<Duration> {
        self.inner.serving.current_at.borrow().map(|at| at.elapsed())
    }

    /// Returns whether this member is the leader and is current. A partitioned leader may not know that it
    /// was replaced.
    pub fn is_leader(&self) -> bool {
        self.inner.leadership.borrow().leader == Some(self.inner.member)
            && self.serving_now() == Serving::Current
    }

    /// Returns for how long a write to the log has been in progress, once that is a second or more.
    pub fn disk_stalled_for(&self) -> Option<Duration> {
        Some(*self.inner.disk_stall.borrow()).filter(|duration| *duration >= DISK_STALL_REPORTED)
    }
}

/// The start times of the read index rounds so far.
#[derive(Debug, Default)]
struct Rounds {
    /// The start of the last completed round.
    quorum_at: Option<Instant>,
    /// The start and the index of completed rounds whose index has not been applied.
    unapplied: VecDeque<(Instant, u64)>,
    /// The start of the last round whose index has been applied.
    current_at: Option<Instant>,
}

impl Rounds {
    fn complete(&mut self, started: Instant, index: u64) {
        if self.unapplied.len() == ROUNDS_MAX {
            self.unapplied.pop_front();
        }
        self.quorum_at = Some(started);
        self.unapplied.push_back((started, index));
    }

    fn apply(&mut self, applied: u64) {
        while let Some((started, _)) = self.unapplied.pop_front_if(|(_, index)| *index <= applied) {
            self.current_at = Some(started);
        }
    }

    /// Returns the state that follows from the rounds alone.
    fn state(&self, previous: Serving, uptime: Duration, stale_after: Duration) -> Serving {
        // A stale member needs fresher data than a current one, so that one near the limit does not flap.
        let limit = if previous == Serving::Current { stale_after } else { stale_after * 2 / 3 };
        let is_within = |at: Option<Instant>, limit| at.is_some_and(|at| at.elapsed() < limit);
        if is_within(self.current_at, limit) {
            Serving::Current
        } else if previous == Serving::Stale(StaleReason::Starting) && uptime < stale_after {
            Serving::Stale(StaleReason::Starting)
        } else if !self.unapplied.is_empty() && is_within(self.quorum_at, limit) {
            Serving::Stale(StaleReason::Behind)
        } else {
            Serving::Stale(StaleReason::NoQuorum)
        }
    }
}

/// Maintains the serving state for as long as the member runs.
pub(super) async fn run(inner: Arc<Inner>) {
    let (started, mut rounds) = (Instant::now(), Rounds::default());
    let mut suspension = inner.suspension.subscribe();
    let mut completed = std::pin::pin!(futures_util::stream::unfold(None, |previous: Option<Instant>| {
        let inner = &inner;
        async move {
            // The result of a slow round is already old, so the next round starts at once.
            if previous.is_some_and(|previous| previous.elapsed() < ROUND_PERIOD) {
                inner.ticker.next(ROUND_PERIOD).await;
            }
            let started = Instant::now();
            Some(((started, inner.barrier.index().await), Some(started)))
        }
    }));
    let (mut last_wakeup, mut paused_until) = (started, started);
    loop {
        let awaited = rounds.unapplied.front().map(|(_, index)| *index);
        tokio::select! {
            biased;
            Some((started, index)) = completed.next() => {
                // The barrier fails only if it is overloaded with reads.
                if let Ok(index) = index {
                    rounds.complete(started, index);
                }
            }
            Ok(()) = inner.local.wait_applied(awaited.unwrap_or(0)), if awaited.is_some() => {}
            Ok(()) = suspension.changed() => {}
            () = inner.ticker.next(ROUND_PERIOD) => {}
        }
        rounds.apply(inner.local.progress_now().index);
        inner.serving.current_at.send_replace(rounds.current_at);
        let now = Instant::now();
        // After this process was paused, a new round gets one period before clients are disconnected.
        if now - std::mem::replace(&mut last_wakeup, now) > 3 * ROUND_PERIOD {
            paused_until = now + ROUND_PERIOD;
        }
        let previous = *inner.serving.state.borrow();
        let state = match fault(&inner) {
            Some(reason) => Serving::Stale(reason),
            None => rounds.state(previous, now - started, inner.timeouts.stale),
        };
        if state == Serving::Current || now >= paused_until {
            inner.serving.publish(state);
        }
    }
}

/// Returns a reason to be stale that does not depend on the rounds.
fn fault(inner: &Inner) -> Option<StaleReason> {
    let was_member = inner.serving.current_at.borrow().is_some();
    // A joining member replays memberships from before it was added.
    let is_absent = was_member && inner.membership().membership().get_node(&inner.member.0).is_none();
    if is_absent || *inner.serving.is_removed.borrow() {
        Some(StaleReason::Removed)
    } else if *inner.disk_stall.borrow() >= inner.timeouts.stale {
        Some(StaleReason::DiskStalled)
    } else {
        inner.suspension.reason()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(3);
    const SECOND: Duration = Duration::from_secs(1);

    fn state(rounds: &Rounds, previous: Serving) -> Serving {
        rounds.state(previous, Duration::MAX, LIMIT)
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_is_current_until_its_last_applied_round_is_too_old() {
        let mut rounds = Rounds::default();
        let starting = Serving::Stale(StaleReason::Starting);
        assert_eq!(rounds.state(starting, SECOND, LIMIT), starting);
        assert_eq!(state(&rounds, starting), Serving::Stale(StaleReason::NoQuorum));
        rounds.complete(Instant::now(), 5);
        rounds.apply(5);
        advance(LIMIT - SECOND / 2).await;
        assert_eq!(state(&rounds, Serving::Current), Serving::Current);
        advance(SECOND).await;
        assert_eq!(state(&rounds, Serving::Current), Serving::Stale(StaleReason::NoQuorum));
    }

    #[tokio::test(start_paused = true)]
    async fn member_that_applies_late_is_stale_until_it_catches_up() {
        let (mut rounds, behind) = (Rounds::default(), Serving::Stale(StaleReason::Behind));
        for index in 1..=5 {
            advance(SECOND).await;
            rounds.complete(Instant::now(), index);
        }
        rounds.apply(2);
        assert_eq!(state(&rounds, Serving::Current), behind);
        rounds.apply(3);
        assert_eq!(state(&rounds, behind), behind, "just within the limit is not enough to return");
        rounds.apply(4);
        assert_eq!(state(&rounds, behind), Serving::Current);
    }
}
