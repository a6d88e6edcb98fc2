//! The inputs and outputs of the [state machine](super::Machine).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::leadership::Reason;
use crate::leadership::timeouts::Timeouts;
use crate::membership::voters::Voters;
use crate::reads::serving::StaleReason;

/// The time since this member started.
pub(crate) type Time = Duration;

/// The term, leader and index of the last log entry. A greater position is a more recent log.
pub(crate) type LogPosition = Option<(u64, u64, u64)>;

/// A member's claim to the leadership of a term. It is ordered like the Raft vote that it represents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Ballot {
    pub term: u64,
    pub member: u64,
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
}

/// The current state of Raft and of the timing model. The state machine gets it with each call, so that no
/// campaign offers an outdated log or polls outdated voters.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub last_log: LogPosition,
    pub voters: Voters,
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
    pub last_log: LogPosition,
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
    pub to: u64,
    pub reason: Reason,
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
    Confirmed { leader: u64 },
    /// An [`Action::RequestPreVote`] has completed, with a response or without.
    Polled { voter: u64, sent_at: Time, response: Option<PreVoteResponse> },
    /// A voter has responded to this leader. `alternative` is the round trip that it would have to a quorum.
    Measured { voter: u64, round_trip: Duration, alternative: Option<Duration> },
    /// A hand-over begins, and may take this long. The leader is either this member or the one that it follows.
    HandOver(Transfer, Duration),
    /// The successor is unreachable, or has declined.
    TransferFailed(Transfer),
    /// The watchdog reports whether this leader's commits have stalled.
    Stalled(bool),
    /// The watchdog has found that this member blocks writes. It stays suspended for at least this long.
    Fault(StaleReason, Duration),
    /// The watchdog has found that large messages reach a quorum, but not the leader.
    WritesLost { leader: u64 },
    /// An [`Action::Probe`] has succeeded.
    Recovered,
    /// This member may lack entries that it has acknowledged (`true`), or has them again (`false`).
    Repairing(bool),
    /// This member is under repair, but knows which candidates have every entry that it has acknowledged. It votes for
    /// those, and still does not campaign.
    Resuming,
    /// This member is about to stop.
    Retire,
}

/// Something that the driver must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    SendHeartbeats,
    /// Run a read index round. It renews the lease if only the heartbeats' connection is stuck.
    CheckLeader,
    RequestPreVote {
        voter: u64,
        request: PreVote,
        sent_at: Time,
    },
    /// Start Raft's election, and report [`Event::VoteFinished`] when the vote is stored.
    Elect(Reason),
    /// Send the transfer to all voters.
    Transfer(Transfer),
    /// Ask the leader to hand over to this member.
    RequestTransfer {
        leader: u64,
        reason: Reason,
    },
    /// Leave Raft's leader state, because this member has been removed.
    StepDown(Ballot),
    /// Test whether large messages reach a quorum.
    Probe,
    /// Log a new leader.
    Announce(Ballot, Reason),
}
