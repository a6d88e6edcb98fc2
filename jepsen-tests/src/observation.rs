//! What the probes observe during a fault, and what the harness knows about that fault.
//!
//! [`crate::workloads::probes`] records these in the history, and [`crate::checkers::during_fault`] checks them.
//! All times are microseconds on the history's monotonic clock.

use serde::{Deserialize, Serialize};

/// One observation of a probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "probe", rename_all = "kebab-case")]
pub enum Observation {
    /// The process considered itself the holder of a lock during this interval.
    Held {
        /// The lock's path.
        lock: String,
        /// The start of the interval.
        from_us: u64,
        /// The end of the interval.
        until_us: u64,
    },
    /// A change that every stream must deliver. Numbers grow in the order of invocation.
    Write {
        /// The member that the client first connected to.
        member: u64,
        /// Whether the client knows only that member.
        is_pinned: bool,
        /// The change's number.
        number: u64,
    },
    /// The process opened a stream.
    Opened {
        /// The kind of stream and its member.
        stream: String,
    },
    /// The process's stream delivered a change.
    Delivered {
        /// The change's number.
        number: u64,
    },
    /// The process's stream ended.
    Closed {
        /// The error, or `None` if the probe closed it.
        reason: Option<String>,
    },
    /// An SDK session lost its connection.
    Disconnected {
        /// The member that the client first connected to.
        member: u64,
    },
    /// What a member reports about itself. No response counts as `false`.
    Member {
        /// The member's id.
        member: u64,
        /// When the requests were sent.
        from_us: u64,
        /// Whether /readyz returned 200.
        is_ready: bool,
        /// Whether `quorate_is_leader` was 1.
        leads_in_metrics: bool,
        /// Whether `srvr` returned `Mode: leader`.
        leads_in_srvr: bool,
    },
    /// The result of `quorate cluster check`.
    Check {
        /// When the command was started.
        from_us: u64,
        /// Whether the exit code was 0.
        succeeded: bool,
        /// `is_healthy` of its JSON, or `None` if it printed none.
        is_healthy: Option<bool>,
        /// The member and the cause of each warning or critical finding about a member.
        findings: Vec<(u64, String)>,
    },
}

/// The effect of the current fault on one member. The other members form a connected, working majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impairment {
    /// The member's id.
    pub member: u64,
    /// Whether it was the leader when the fault began.
    pub was_leader: bool,
    /// Whether the member can still serve.
    pub impact: Impact,
    /// The time needed to transfer the data in flight, in milliseconds. It is added to every bound.
    pub in_flight_ms: u64,
}

/// What a member can still do under a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Impact {
    /// The member cannot serve until the fault is healed, and `cluster check` must name it.
    Disabled,
    /// The member has been removed from the cluster, and must not serve.
    Removed,
    /// The member must recover while the fault is still active.
    Recoverable,
}
