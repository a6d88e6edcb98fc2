//! The part of a member's configuration that consensus needs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::id::MemberId;
use quorate_storage::types::MemberAddress;

use crate::peer_table::AdvertisedAddress;

/// A replica's identity, initial membership and timing.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// This member's id.
    pub member: MemberId,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The initial members, including this one. Empty for a member that joins.
    pub initial_members: BTreeMap<u64, MemberAddress>,
    /// Whether a member with an empty data directory joins a running cluster instead of bootstrapping one.
    pub join: bool,
    /// The cluster's name.
    pub cluster_name: String,
    /// The addresses at which others reach this member.
    pub advertise: MemberAddress,
    /// The addresses that the settings state explicitly, which this member announces to its peers.
    pub announced: AdvertisedAddress,
    /// Raft's timing.
    pub timing: Timing,
    /// When checkpoints are written.
    pub checkpoints: Checkpoints,
}

/// Raft's timing. docs/decisions/0003-timeouts.md explains the defaults.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The shortest random time that a follower waits before an election, after the lease.
    pub election_min: Duration,
    /// The maximum of that random time. It is also the leader lease: how long followers reject other
    /// candidates after a heartbeat.
    pub election_max: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(250),
        }
    }
}

/// The conditions that trigger a checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct Checkpoints {
    /// Write a checkpoint after this many bytes have been appended to the log.
    pub log_bytes: u64,
    /// Write a checkpoint after this interval, if the state has changed.
    pub interval: Duration,
}

impl Default for Checkpoints {
    fn default() -> Checkpoints {
        Checkpoints { log_bytes: 64 << 20, interval: Duration::from_secs(60) }
    }
}
