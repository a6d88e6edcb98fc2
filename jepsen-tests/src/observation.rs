//! Entries of a test's history that describe the cluster during a fault. Some record what monitoring clients
//! (probes) observe. Others record how the test expects the fault to affect a member.
//!
//! [`crate::workloads::probes`] records these in the history, and [`crate::checkers::during_fault`] checks
//! them. All times are microseconds on the history's monotonic clock.

use serde::{Deserialize, Serialize};

/// One observation of a probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "probe", rename_all = "kebab-case")]
pub enum Observation {
    /// A probe (a monitoring client) considered itself the holder of a lock from `from_us` to `until_us`.
    Held {
        /// The lock's path.
        lock: String,
        /// When the process began to consider itself the lock holder.
        from_us: u64,
        /// When the process stopped considering itself the lock holder.
        until_us: u64,
    },
    /// An instance of the `shards` workload considered itself the owner of a shard.
    Owned {
        /// The shard's number.
        shard: u32,
        /// The lease's token, or `None` if the instance relied on `may_own`.
        token: Option<u64>,
        /// A time after the first check that confirmed the ownership.
        from_us: u64,
        /// A time before the last such check, but not before `from_us`.
        until_us: u64,
    },
    /// The state of the `shards` workload after all faults were healed.
    Unowned {
        /// The shards that no instance owned.
        shards: Vec<u32>,
    },
    /// A probe (a monitoring client) issued a write. Every watch stream that a probe has open must deliver
    /// the resulting change. Writes are numbered in the order in which they were issued.
    Write {
        /// The member that the client first connected to.
        member: u64,
        /// Whether the client is configured with only one member, and therefore cannot fail over.
        is_pinned: bool,
        /// The write's sequence number.
        number: u64,
    },
    /// A probe (a monitoring client) opened a stream of changes, such as a watch or an xDS subscription.
    Opened {
        /// The stream's name, made of the API that it uses (such as `Znodes.Watch` or `xDS`) and the member
        /// that serves it.
        stream: String,
    },
    /// A probe (a monitoring client) received the change caused by a write on its watch stream.
    Delivered {
        /// The sequence number of the delivered write.
        number: u64,
    },
    /// The stream of changes that a probe (a monitoring client) had opened has ended.
    Closed {
        /// The error that ended the stream, or `None` if the probe closed the stream itself.
        reason: Option<String>,
    },
    /// An SDK session lost its connection.
    Disconnected {
        /// The member that the client first connected to.
        member: u64,
    },
    /// The readiness and leadership that a member reports about itself. Each boolean field is `false` if the
    /// member did not respond to the corresponding request.
    Member {
        /// The member's id.
        member: u64,
        /// When the health requests were sent to the member.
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
        /// The `is_healthy` field of the command's JSON output, or `None` if it printed no JSON.
        is_healthy: Option<bool>,
        /// The warnings and critical problems that the command reported about individual members, as (member
        /// id, cause).
        findings: Vec<(u64, String)>,
    },
}

/// The effect of the current fault on one member. The other members form a connected, working majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impairment {
    /// The member's id.
    pub member: u64,
    /// Whether the member was the leader when the fault began.
    pub was_leader: bool,
    /// Whether the member can still serve.
    pub impact: Impact,
    /// Extra time that the checkers add to their time limits for this fault, in milliseconds. For the
    /// low-bandwidth fault, it is the time needed to transfer the large write that the fault sends. For other
    /// faults, it is 0.
    pub in_flight_ms: u64,
}

/// What a member can still do under a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Impact {
    /// The member cannot serve until the fault is healed, and `quorate cluster check` must report a problem
    /// with it.
    Disabled,
    /// The member has been removed from the cluster, and must not serve.
    Removed,
    /// The member must recover while the fault is still active.
    Recoverable,
}
