//! The part of a member's configuration that consensus needs.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::id::MemberId;
use quorate_storage::types::MemberAddress;

use crate::peers::table::AdvertisedAddress;

/// A replica's identity, initial membership and timing.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// This member's id.
    pub member: MemberId,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The members listed in `initial_cluster`. A joining member contacts them to find the cluster.
    pub initial_members: BTreeMap<u64, MemberAddress>,
    /// Whether a member with an empty data directory joins a running cluster instead of bootstrapping one.
    pub join: bool,
    /// The setting `peers`. If it is not empty, [`crate::bootstrap::assignment`] determines `member`,
    /// `initial_members` and `join`.
    pub peers: Vec<String>,
    /// The cluster's name.
    pub cluster_name: String,
    /// The addresses at which peers and clients reach this member.
    pub advertise: MemberAddress,
    /// The peer, client and ZooKeeper addresses that this member sends to its peers in handshakes. A peer or
    /// client address that is not configured defaults to this member's entry in `initial_cluster`, and then
    /// to the listen address.
    pub announced: AdvertisedAddress,
    /// Raft's heartbeat interval and election timeouts.
    pub timing: Timing,
    /// Whether this member leads only while no other voter can.
    pub avoids_leadership: bool,
    /// When checkpoints are written.
    pub checkpoints: Checkpoints,
    /// The disk space to keep free, in bytes.
    pub disk_reserve_bytes: u64,
}

/// Raft's heartbeat interval, and the floors of the election timeouts that [`crate::leadership::timing`] derives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// The minimum election timeout. After the leader's lease has expired, a follower waits at least this
    /// long before it starts an election.
    pub election_min: Duration,
    /// The maximum election timeout. It is also the length of the leader lease: how long followers reject
    /// other candidates after a heartbeat.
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
