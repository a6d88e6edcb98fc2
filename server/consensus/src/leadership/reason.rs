//! Why the leadership changed. A new leader sends its reason with each heartbeat, so that every member logs it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The cause of an election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Reason {
    // The order of the variants is part of the wire format: add new ones only at the end.
    /// The leader did not report a reason.
    #[default]
    Unknown,
    /// The candidate had started, and no leader contacted it.
    Startup,
    /// The leader's connection closed, as it does when the process ends.
    Disconnected,
    /// The leader's heartbeats stopped.
    TimedOut,
    /// The leader's heartbeats arrived, but it confirmed no reads.
    Unconfirmed,
    /// The leader reported that its entries reach no quorum.
    Stalled,
    /// The previous election had no result.
    ElectionFailed,
    /// An operator transferred the leadership, or has marked the leader to avoid it.
    Requested,
    /// The leader handed over before it stopped.
    Shutdown,
    /// The leader handed over because it was low on disk space or memory.
    Shortage,
    /// The leader handed over to a much faster majority.
    SlowNetwork,
    /// The leader handed over because it was being removed from the cluster.
    Removal,
    /// A follower asked to take over, because its writes reached a quorum but not the leader.
    LostWrites,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Unknown => "not reported by an older release",
            Reason::Startup => "there was no leader at startup",
            Reason::Disconnected => "the leader's connection closed",
            Reason::TimedOut => "the leader's heartbeats timed out",
            Reason::Unconfirmed => "the leader had no quorum, or accepted no connections",
            Reason::Stalled => "the leader's commits stalled",
            Reason::ElectionFailed => "the previous election failed",
            Reason::Requested => "a transfer was requested",
            Reason::Shutdown => "the leader was shutting down",
            Reason::Shortage => "the leader was low on disk space or memory",
            Reason::SlowNetwork => "the leader's network was slow",
            Reason::Removal => "the leader was being removed",
            Reason::LostWrites => "large messages did not reach the leader",
        })
    }
}
