//! Measures how long commits, replication and this member's own writes have made no progress.
//!
//! Work is stalled if it is outstanding and its progress counter does not change. Slow work that advances is
//! not stalled.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_consensus::LeaderProgress;
use tokio::time::{Instant, timeout};

use super::Monitor;

/// How often progress is sampled, in addition to the sample taken for each report.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Once this member's writes have stalled for this long, the monitor periodically sends a test write, so that
/// it notices a recovery even if the clients have stopped writing.
const RETEST_AFTER: Duration = Duration::from_millis(900);
/// The threshold for reporting a write backlog in this member's health report. There is a backlog if the
/// proposal queue has been non-empty for this long. There is also one if entries are uncommitted and the
/// commit index has not advanced for this long.
const BACKLOG: Duration = Duration::from_millis(1_500);
/// The minimum interval between two timestamped samples of the leader's last log index. The leader computes
/// replication lag from these samples, so the lag is accurate only to within this interval.
const HISTORY_STEP: Duration = Duration::from_millis(500);
/// Maximum number of log positions kept for measuring replication lag. If a member is behind the oldest of
/// them, its lag is underestimated.
const HISTORY_MAX: usize = 128;

/// A sample of the progress counters.
#[derive(Clone, Debug, Default)]
struct Sample {
    /// The replication progress, if this member is the leader.
    leader: Option<LeaderProgress>,
    /// Whether this member is serving and the leader is not rejecting all writes. Pending writes count as
    /// stalled only while this is true.
    is_writable: bool,
    has_pending_writes: bool,
    completed_writes: u64,
    has_queued_proposals: bool,
}

/// How long each kind of work has stalled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stalls {
    pub commit: Duration,
    pub writes: Duration,
    pub has_backlog: bool,
    /// Replication progress by member id. Empty unless this member is the leader.
    pub replication: BTreeMap<u64, Replication>,
}

/// The progress of replication to one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Replication {
    pub matched_index: u64,
    pub stalled: Duration,
    /// The age of the oldest log entry that the member lacks.
    pub lag: Duration,
}

/// Turns samples into [`Stalls`].
#[derive(Debug, Default)]
pub(super) struct ProgressTracker {
    writes: Stall<u64>,
    queue: Stall<()>,
    leader: LeaderTracker,
}

#[derive(Debug, Default)]
struct LeaderTracker {
    term: u64,
    commit_index: Stall<u64>,
    commit_or_transfer: Stall<(u64, u64)>,
    replication: BTreeMap<u64, Stall<(u64, u64)>>,
    /// Log indexes, each with the time at which the log was first seen to reach it.
    history: VecDeque<(Instant, u64)>,
}

/// The time at which a stall began, and the value at which the progress counter is stuck. `None` if no work
/// is outstanding.
#[derive(Debug, Default)]
struct Stall<C>(Option<(Instant, C)>);

impl Monitor {
    /// Samples progress for as long as the member runs.
    pub(super) async fn track_progress(&self) {
        loop {
            // A stall counts as over only when a write completes. The clients may have stopped writing, so
            // send a test write.
            if self.sample_progress().writes >= RETEST_AFTER {
                let _ = timeout(SAMPLE_INTERVAL, self.test_write()).await;
            }
            self.coordinator.replica().ticker().next(SAMPLE_INTERVAL).await;
        }
    }

    /// Takes a sample, and returns the stalls as of now.
    pub(super) fn sample_progress(&self) -> Stalls {
        let sizes = self.coordinator.local().sizes();
        let sample = Sample {
            leader: self.coordinator.replica().leader_progress(),
            is_writable: self.is_writable(),
            has_pending_writes: sizes.in_flight + sizes.calls > 0,
            completed_writes: sizes.completed_writes,
            has_queued_proposals: self.coordinator.replica().proposal_queue_depth() > 0,
        };
        self.observed().progress.update(Instant::now(), &sample)
    }

    /// Returns whether writes through this member should succeed: it is serving, and the leader is not
    /// rejecting all writes.
    pub(super) fn is_writable(&self) -> bool {
        self.is_serving() && self.coordinator.replica().write_rejection().is_none()
    }
}

impl ProgressTracker {
    fn update(&mut self, now: Instant, sample: &Sample) -> Stalls {
        let is_waiting = sample.has_pending_writes || self.writes.is_at(&sample.completed_writes);
        let mut stalls = match &sample.leader {
            Some(progress) => self.leader.update(
                now,
                progress,
                sample.is_writable && (is_waiting || sample.has_queued_proposals),
            ),
            None => {
                self.leader = LeaderTracker::default();
                Stalls::default()
            }
        };
        stalls.writes = self.writes.update(now, sample.is_writable && is_waiting, sample.completed_writes);
        stalls.has_backlog |= self.queue.update(now, sample.has_queued_proposals, ()) >= BACKLOG;
        stalls
    }
}

impl LeaderTracker {
    /// Records a sample. `has_writes` says whether writes are waiting, even if they have not reached the log.
    fn update(&mut self, now: Instant, progress: &LeaderProgress, has_writes: bool) -> Stalls {
        let LeaderProgress { term, last_index, committed_index, ref members } = *progress;
        if self.term != term {
            *self = LeaderTracker { term, ..LeaderTracker::default() };
        }
        if self.history.back().is_none_or(|(at, index)| *index < last_index && now - *at >= HISTORY_STEP) {
            if self.history.len() == HISTORY_MAX {
                self.history.pop_front();
            }
            self.history.push_back((now, last_index));
        }
        self.replication.retain(|id, _| members.contains_key(id));
        let replication = members.iter().map(|(id, member)| {
            let matched_index = member.matched_index;
            let counter = (matched_index, member.bytes_acknowledged);
            let stalled =
                self.replication.entry(*id).or_default().update(now, matched_index < last_index, counter);
            let oldest_missing = self.history.iter().find(|(_, index)| *index > matched_index);
            let lag = oldest_missing.map_or(Duration::ZERO, |(at, _)| now - *at);
            (*id, Replication { matched_index, stalled, lag })
        });
        let replication = replication.collect();
        // Bytes acknowledged by voters also count as progress, because a large entry may take long to
        // transfer before it can commit.
        let voters = members.values().filter(|member| member.is_voter);
        let transferred = voters.fold(0_u64, |sum, member| sum.wrapping_add(member.bytes_acknowledged));
        let is_outstanding = has_writes || committed_index < last_index;
        Stalls {
            commit: self.commit_or_transfer.update(now, is_outstanding, (committed_index, transferred)),
            has_backlog: self.commit_index.update(now, is_outstanding, committed_index) >= BACKLOG,
            replication,
            writes: Duration::ZERO,
        }
    }
}

impl<C: PartialEq> Stall<C> {
    /// Records a sample, and returns how long work has been outstanding without a change of `counter`.
    fn update(&mut self, now: Instant, is_outstanding: bool, counter: C) -> Duration {
        if !is_outstanding || !self.is_at(&counter) {
            self.0 = is_outstanding.then_some((now, counter));
        }
        self.0.as_ref().map_or(Duration::ZERO, |(since, _)| now - *since)
    }

    fn is_at(&self, counter: &C) -> bool {
        self.0.as_ref().is_some_and(|(_, stalled_at)| stalled_at == counter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_consensus::MemberProgress;

    /// Returns the stalls after samples at seconds 0 to 9.
    fn after_nine_seconds(sample: impl Fn(u64) -> Sample) -> Stalls {
        let (start, mut tracker) = (Instant::now(), ProgressTracker::default());
        let mut stalls = Stalls::default();
        for second in 0..10 {
            stalls = tracker.update(start + Duration::from_secs(second), &sample(second));
        }
        stalls
    }

    /// Builds a progress sample of a leader with one follower, whose id is 2. The leader has committed every
    /// entry up to the follower's `matched_index`.
    fn leading(last_index: u64, matched_index: u64, bytes_acknowledged: u64) -> Sample {
        let members = [(2, MemberProgress { is_voter: true, matched_index, bytes_acknowledged })].into();
        let leader = LeaderProgress { term: 1, last_index, committed_index: matched_index, members };
        Sample { leader: Some(leader), ..Sample::default() }
    }

    fn seconds(stalls: &Stalls) -> [u64; 3] {
        [stalls.commit, stalls.replication[&2].stalled, stalls.replication[&2].lag].map(|time| time.as_secs())
    }

    #[test]
    fn only_outstanding_work_without_progress_is_a_stall() {
        assert_eq!(seconds(&after_nine_seconds(|_| leading(5, 5, 0))), [0, 0, 0], "idle");
        assert_eq!(seconds(&after_nine_seconds(|_| leading(6, 5, 0))), [9, 9, 9], "stuck");
        assert_eq!(seconds(&after_nine_seconds(|second| leading(6, 5, second))), [0, 0, 9], "a large entry");
        assert_eq!(seconds(&after_nine_seconds(|second| leading(second + 2, second, 0))), [0, 0, 1], "busy");
    }

    #[test]
    fn writes_that_never_reach_the_log_are_a_commit_stall() {
        let queued = |_| Sample { is_writable: true, has_queued_proposals: true, ..leading(5, 5, 0) };
        assert_eq!(seconds(&after_nine_seconds(queued)), [9, 0, 0]);
    }

    #[test]
    fn stalled_writes_end_with_a_completed_write_and_not_when_the_client_gives_up() {
        let writing = |has_pending_writes, completed_writes| Sample {
            is_writable: true,
            has_pending_writes,
            completed_writes,
            ..Sample::default()
        };
        assert_eq!(after_nine_seconds(|second| writing(second == 2, 0)).writes.as_secs(), 7);
        assert_eq!(after_nine_seconds(|second| writing(second == 2, second / 8)).writes.as_secs(), 0);
        assert_eq!(after_nine_seconds(|second| writing(true, second)).writes.as_secs(), 0);
    }
}
