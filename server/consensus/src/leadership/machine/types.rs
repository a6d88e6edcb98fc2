//! The inputs and outputs of the [state machine](super::Machine).

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::id::MemberId;
use serde::{Deserialize, Serialize};

use crate::leadership::Reason;
use crate::leadership::timeouts::Timeouts;
use crate::membership::voters::Voters;

/// The time since this member started.
pub(crate) type Time = Duration;

/// The interval between two [`Sample`]s. Durations are measured by counting them, so that a paused process does not
/// mistake its own pause for a stall.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The last entry of a log. A greater position is a more recent log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LogPosition {
    pub term: u64,
    pub leader: MemberId,
    pub index: u64,
}

/// A member's candidacy or leadership in a term. It is ordered like the Raft vote that it represents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ballot {
    pub term: u64,
    pub member: MemberId,
    /// Whether the member has won the election.
    pub is_won: bool,
}

/// What a leader reports with each heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct LeaderStatus {
    // The fields are part of the wire format.
    /// Whether the leader's entries reach no quorum.
    pub is_stalled: bool,
    /// Why the leader was elected.
    pub reason: Reason,
    /// Whether the leader is building or sending a snapshot for the heartbeat's recipient.
    pub sends_snapshot: bool,
}

/// The current state of Raft and of the timing model. The state machine gets it with each call, so that no
/// campaign offers an outdated log or polls outdated voters.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub last_log: Option<LogPosition>,
    pub voters: Voters<MemberId>,
    /// Whether this member is a voter, or its removal is not committed yet. It may be needed to commit that.
    pub is_voter: bool,
    pub is_disk_stalled: bool,
    /// The timeouts for a quorum with the current leader or candidate.
    pub with_leader: Timeouts,
    /// The timeouts for the quorum that would replace it.
    pub without_leader: Timeouts,
}

/// A request for a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PreVote {
    pub ballot: Ballot,
    pub last_log: Option<LogPosition>,
}

/// A voter's response to a [`PreVote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PreVoteResponse {
    pub is_granted: bool,
    pub term: u64,
}

/// A leader's decision to hand over to another voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Transfer {
    pub from: Ballot,
    pub to: MemberId,
    pub reason: Reason,
}

/// A leader's periodic measurement of its replication.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    /// All other members, observers too.
    pub followers: BTreeMap<MemberId, FollowerSample>,
    pub committed_index: u64,
    /// The time without progress after which replication to the responding voters counts as stalled.
    pub stall_timeout: Duration,
    /// How long the current write to this member's log has taken.
    pub write_in_progress: Duration,
    /// Whether the entries that wait for that write exceed the log's cache.
    pub is_log_overfull: bool,
}

impl Sample {
    pub fn is_disk_stalled(&self) -> bool {
        self.write_in_progress >= self.stall_timeout
    }
}

/// One follower's part of a [`Sample`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct FollowerSample {
    /// Whether it acknowledges heartbeats. It does so only while its disk works.
    pub responds: bool,
    pub matched_index: u64,
    /// The bytes of entries and snapshots that it has received so far.
    pub received_bytes: u64,
    pub has_entries_in_flight: bool,
}

/// The state of a snapshot that this leader owes a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum SnapshotPhase {
    /// It is being built, sent or stored. A change of leader would discard that work.
    Running,
    /// The follower could not store it, and the leader waits before the next attempt.
    Rejected,
}

/// What a voter must show before the leader yields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Test {
    /// Its large messages reach a quorum without the leader.
    Reach,
    /// They do so at this many bytes per second.
    Bandwidth(u64),
    /// It can lead, does not avoid that, and exchanges large messages with the leader.
    Preferred,
}

/// Where a follower's large messages arrive, while its small ones reach the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Reach {
    Leader,
    QuorumWithoutLeader,
    NoQuorum,
}

/// Something that happened to this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// Raft has stored a vote, or a leader's entries or snapshot have arrived.
    Observed(Ballot),
    /// A leader's heartbeat has arrived.
    Heartbeat(Ballot, LeaderStatus),
    /// This member has responded to that heartbeat, which may have waited for its disk.
    HeartbeatHandled(Ballot),
    /// A request for this member's vote has arrived.
    VoteStarted,
    /// Raft has stored or rejected that vote, or the vote of an [`Action::Elect`].
    VoteFinished,
    /// A part of an append has arrived (`true`), or that append has ended (`false`).
    Receiving(bool),
    /// A leader's append stream broke.
    Disconnected(Ballot),
    /// A read index round has completed.
    Confirmed { leader: MemberId },
    /// An [`Action::RequestPreVote`] has completed, with a response or without.
    Polled { voter: MemberId, sent_at: Time, response: Option<PreVoteResponse> },
    /// A voter has responded to this leader. `alternative` is the round trip that it would have to a quorum.
    Measured { voter: MemberId, round_trip: Duration, alternative: Option<Duration> },
    /// A hand-over begins, and may take this long. The leader is either this member or the one that it follows.
    HandOver(Transfer, Duration),
    /// The successor is unreachable, or has declined.
    TransferFailed(Transfer),
    /// An [`Action::RequestTransfer`] has completed.
    TransferRequestEnded { leader: MemberId },
    /// A snapshot for a follower has entered a phase.
    SnapshotBegan(MemberId, SnapshotPhase),
    /// It has left that phase.
    SnapshotEnded(MemberId, SnapshotPhase),
    /// An [`Action::Test`] has completed.
    Tested { sent_at: Time, has_passed: bool },
    /// Writes to `leader` have stalled, and test messages have shown how far large messages get.
    Forwarding { leader: MemberId, reach: Reach },
    /// An [`Action::Probe`] has completed.
    Probed { has_arrived: bool },
    /// The operator wants this member to lead only while no other voter can.
    AvoidLeadership,
    /// This member may lack entries that it has acknowledged (`true`), or has them again (`false`).
    Repairing(bool),
    /// This member is about to stop.
    Retire,
}

/// Something that the driver must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    SendHeartbeats,
    /// Run a read index round. It renews the leader lease if only the heartbeats' connection is stuck.
    CheckLeader,
    RequestPreVote {
        voter: MemberId,
        request: PreVote,
        sent_at: Time,
    },
    /// Start Raft's election, and report [`Event::VoteFinished`] when the vote is stored.
    Elect(Reason),
    /// Send the transfer to all voters.
    Transfer(Transfer),
    /// Ask the leader to hand over to this member.
    RequestTransfer {
        leader: MemberId,
        reason: Reason,
    },
    /// Leave Raft's leader state, because this member has been removed.
    StepDown(Ballot),
    /// Test whether large messages reach a quorum.
    Probe,
    /// Ask a voter to show that it would do better than this leader.
    Test {
        voter: MemberId,
        test: Test,
        sent_at: Time,
    },
    /// Log a new leader.
    Announce(Ballot, Reason),
}
