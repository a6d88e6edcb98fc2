//! Tracks whether this member is up to date and may serve clients, or is stale. All frontends, health probes
//! and metrics read this state.
//!
//! Twice a second, the member requests a Raft read index. Once it has applied that index, it has everything
//! that was committed when it sent the request. The member is stale if the latest such request is too old, or
//! if the member has a fault or is removed. The age limit is several times the duration of an election, so
//! that an election disconnects no client.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use quorate_core::error::{Error, ErrorKind};
use quorate_runtime::ticker::Ticker;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Reads;
use crate::leadership::timing::TimingModel;
use crate::repair::RepairWait;
use crate::snapshots::Snapshots;

/// The interval between the read index rounds that check whether this member is up to date.
const ROUND_PERIOD: Duration = Duration::from_millis(500);
/// The maximum number of completed read index rounds whose index has not been applied yet. Beyond this, the
/// oldest round is dropped.
const ROUNDS_MAX: usize = 64;

/// Whether this member serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serving {
    /// The member has recently confirmed with a quorum that it has applied all committed entries.
    Current,
    /// The member may be out of date. It serves only the requests that are documented to work without a
    /// quorum.
    Stale(StaleReason),
}

/// Why a member is stale and has stopped serving clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum StaleReason {
    /// The first read index round has not completed yet.
    #[error("the member is starting")]
    Starting,
    /// Read index rounds do not complete.
    #[error("no quorum is reachable; check that a majority of the members are up and connected")]
    NoQuorum,
    /// The member is not in the membership.
    #[error("the member has been removed from the cluster")]
    Removed,
    /// Read index rounds complete, but the member does not apply their index in time.
    #[error("the member lags behind the leader; check its network link and its load")]
    Behind,
    /// The leader has purged entries that the member lacks, and is sending it a snapshot instead.
    #[error("the member is receiving a snapshot from the leader")]
    ReceivingSnapshot,
    /// The leader's latest snapshot did not fit on the member's disk.
    #[error("the member has no disk space for the leader's snapshot; free up disk space")]
    NoSpaceForSnapshot,
    /// A write to the log does not complete.
    #[error("the member's disk has stalled")]
    DiskStalled,
    /// This member could not replicate its log while it was the leader: its heartbeats reached a quorum, but
    /// its log entries did not.
    #[error(
        "the member's heartbeats reached a majority, but its log entries did not; check the network's MTU"
    )]
    CannotReplicate,
    /// This member is a follower whose small requests reach the leader, but whose large ones do not.
    #[error(
        "the member cannot forward writes to the leader, although small requests arrive; check the network's MTU"
    )]
    CannotForward,
    /// This member has just left its leadership to a much faster majority.
    #[error("the member's links to the other members are slow; check its network")]
    SlowNetwork,
    /// The member has found damaged files, and is fetching the state from the leader.
    #[error("the member is repairing damaged files")]
    Repairing,
    /// The member is shutting down.
    #[error("the member is stopping")]
    Stopping,
}

impl From<StaleReason> for Error {
    fn from(reason: StaleReason) -> Error {
        Error::new(ErrorKind::Unavailable, format!("this member is not serving: {reason}"))
    }
}

/// The serving state and its inputs, in channels that other tasks can watch.
#[derive(Clone, Debug)]
pub(crate) struct ServingState {
    pub state: watch::Sender<Serving>,
    /// The most recent time at which this member is known to have been up to date: it has applied everything
    /// that was committed before that time.
    pub current_at: watch::Sender<Option<Instant>>,
}

impl Default for ServingState {
    fn default() -> ServingState {
        ServingState {
            state: watch::Sender::new(Serving::Stale(StaleReason::Starting)),
            current_at: watch::Sender::new(None),
        }
    }
}

impl ServingState {
    pub fn publish(&self, new: Serving) {
        self.state.send_if_modified(|state| {
            *state != Serving::Stale(StaleReason::Stopping) && std::mem::replace(state, new) != new
        });
    }
}

/// The start times of the read index rounds so far.
#[derive(Debug, Default)]
struct Rounds {
    /// When the last completed read index round started.
    quorum_at: Option<Instant>,
    /// The start time and read index of each completed round whose index has not been applied yet.
    unapplied: VecDeque<(Instant, u64)>,
    /// The start time of the last round whose read index has been applied.
    current_at: Option<Instant>,
    /// Whether that round has exceeded the age limit.
    has_expired: bool,
}

impl Rounds {
    fn complete(&mut self, started: Instant, index: u64) {
        if self.unapplied.len() == ROUNDS_MAX {
            self.unapplied.pop_front();
        }
        // A higher index of an earlier round belonged to entries that a new leader has discarded.
        self.unapplied.retain(|(_, earlier)| *earlier <= index);
        self.quorum_at = Some(started);
        self.unapplied.push_back((started, index));
        debug_assert!(self.unapplied.iter().is_sorted(), "rounds complete in the order in which they began");
    }

    fn apply(&mut self, applied: u64) {
        while let Some((started, _)) = self.unapplied.pop_front_if(|(_, index)| *index <= applied) {
            self.current_at = Some(started);
            self.has_expired = false;
        }
        debug_assert!(self.current_at <= self.quorum_at, "only a completed round makes a member current");
    }

    /// Returns the serving state based on the read index rounds only, ignoring faults.
    fn state(&mut self, previous: Serving, uptime: Duration, stale_after: Duration) -> Serving {
        // Apply hysteresis: a stale member must meet a stricter age limit to become current again, so that
        // its state does not flap.
        let limit = if previous == Serving::Current { stale_after } else { stale_after * 2 / 3 };
        let is_within = |at: Option<Instant>, limit| at.is_some_and(|at| at.elapsed() < limit);
        // The limit follows the measured delays. A round stays expired when the limit grows, because a slow
        // handshake would otherwise make a member current that has not heard from the leader.
        self.has_expired |= !is_within(self.current_at, limit);
        if !self.has_expired {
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
pub(crate) async fn run(
    serving: ServingState,
    reads: Arc<Reads>,
    timing: Arc<TimingModel>,
    snapshots: Arc<Snapshots>,
    mut fault: watch::Receiver<Option<StaleReason>>,
    mut repair: watch::Receiver<Option<RepairWait>>,
    ticker: Ticker,
) {
    let (started, mut rounds) = (Instant::now(), Rounds::default());
    let mut completed = std::pin::pin!(futures_util::stream::unfold(None, |previous: Option<Instant>| {
        let reads = &reads;
        async move {
            // Pause only after a fast round. The result of a slow round is already old, so the next round
            // then starts at once.
            if previous.is_some_and(|previous| previous.elapsed() < ROUND_PERIOD) {
                ticker.next(ROUND_PERIOD).await;
            }
            let started = Instant::now();
            Some(((started, reads.index().await), Some(started)))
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
            Ok(()) = reads.local.wait_applied(awaited.unwrap_or(0)), if awaited.is_some() => {}
            Ok(()) = fault.changed() => {}
            Ok(()) = repair.changed() => {}
            () = ticker.next(ROUND_PERIOD) => {}
        }
        rounds.apply(reads.local.progress_now().index);
        serving.current_at.send_replace(rounds.current_at);
        let now = Instant::now();
        // A late wakeup means that this process was paused. Give a new round time to complete before the member
        // disconnects its clients, but only once: a series of pauses must not keep it current.
        let was_paused = now - std::mem::replace(&mut last_wakeup, now) > 3 * ROUND_PERIOD;
        if was_paused && !rounds.has_expired {
            paused_until = now + ROUND_PERIOD + timing.of_quorum().without_pauses().network_delay();
        }
        let previous = *serving.state.borrow();
        let state = match is_removed(&reads, rounds.current_at.is_some())
            .then_some(StaleReason::Removed)
            .or(repair.borrow().map(|_| StaleReason::Repairing))
            .or(*fault.borrow())
        {
            Some(reason) => Serving::Stale(reason),
            None => match rounds.state(previous, now - started, timing.stale_after()) {
                Serving::Stale(_) if timing.disk_stall().is_some() => {
                    Serving::Stale(StaleReason::DiskStalled)
                }
                Serving::Stale(reason @ (StaleReason::Behind | StaleReason::NoQuorum)) => {
                    Serving::Stale(awaited_snapshot(&snapshots).unwrap_or(reason))
                }
                state => state,
            },
        };
        // A member can also catch up from the log of another leader.
        if state == Serving::Current {
            snapshots.forget_receipt_shortage();
        }
        if state == Serving::Current || now >= paused_until {
            serving.publish(state);
        }
    }
}

/// Returns the snapshot's part in why this member is not current, if it has any.
fn awaited_snapshot(snapshots: &Snapshots) -> Option<StaleReason> {
    let shortage = snapshots.receipt_shortage().map(|_| StaleReason::NoSpaceForSnapshot);
    shortage.or(snapshots.received_bytes().map(|_| StaleReason::ReceivingSnapshot))
}

/// Returns whether this member has been removed. A joining member replays memberships from before it was added, so
/// its absence means removal only if it `was_current` once.
fn is_removed(reads: &Reads, was_current: bool) -> bool {
    was_current && !reads.node.is_member(reads.node.member.0) || reads.is_removed.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(3);
    const SECOND: Duration = Duration::from_secs(1);

    fn state(rounds: &mut Rounds, previous: Serving) -> Serving {
        rounds.state(previous, Duration::MAX, LIMIT)
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_is_current_until_its_last_applied_round_is_too_old() {
        let mut rounds = Rounds::default();
        let starting = Serving::Stale(StaleReason::Starting);
        assert_eq!(rounds.state(starting, SECOND, LIMIT), starting);
        assert_eq!(state(&mut rounds, starting), Serving::Stale(StaleReason::NoQuorum));
        rounds.complete(Instant::now(), 5);
        rounds.apply(5);
        advance(LIMIT - SECOND / 2).await;
        assert_eq!(state(&mut rounds, Serving::Current), Serving::Current);
        advance(SECOND).await;
        assert_eq!(state(&mut rounds, Serving::Current), Serving::Stale(StaleReason::NoQuorum));
    }

    #[tokio::test(start_paused = true)]
    async fn a_longer_age_limit_does_not_end_staleness_without_a_new_round() {
        let mut rounds = Rounds::default();
        let stale = Serving::Stale(StaleReason::NoQuorum);
        rounds.complete(Instant::now(), 5);
        rounds.apply(5);
        advance(LIMIT + SECOND).await;
        assert_eq!(state(&mut rounds, Serving::Current), stale);
        assert_eq!(rounds.state(stale, Duration::MAX, 10 * LIMIT), stale);
        rounds.complete(Instant::now(), 5);
        rounds.apply(5);
        assert_eq!(state(&mut rounds, stale), Serving::Current);
    }

    #[tokio::test(start_paused = true)]
    async fn member_that_applies_late_is_stale_until_it_catches_up() {
        let (mut rounds, behind) = (Rounds::default(), Serving::Stale(StaleReason::Behind));
        for index in 1..=5 {
            advance(SECOND).await;
            rounds.complete(Instant::now(), index);
        }
        rounds.apply(2);
        assert_eq!(state(&mut rounds, Serving::Current), behind);
        rounds.apply(3);
        assert_eq!(
            state(&mut rounds, behind),
            behind,
            "a stale member must meet a stricter age limit to become current again"
        );
        rounds.apply(4);
        assert_eq!(state(&mut rounds, behind), Serving::Current);
    }
}
