//! Consensus: replicates commands with Raft (openraft) and applies the committed ones to the local state.
//!
//! [`Replica`] is the handle that the layers above use. Its methods are in the module for their topic.
//!
//! - Startup: [`bootstrap`] decides whether a member with an empty disk may take part, and [`startup`] opens the data
//!   directory. [`restore`] creates one from a snapshot, and [`recover`] reads one after the loss of a majority.
//! - Writes: [`proposer`] batches commands into log entries or forwards them to the leader, [`fair_queue`] orders them
//!   by tenant, `admission` enforces rate quotas and reserves, [`cluster_clock`] timestamps them, and
//!   [`state_machine`] applies them.
//! - Reads and sessions: [`read_barrier`] shares one quorum round among all waiting reads, and `session_touches`
//!   forwards session heartbeats to the leader.
//! - Peers: [`messages`] defines the protocol, [`network`] and `peer_client` send requests, and [`peer_service`] handles
//!   them. [`peer_table`] holds the result of each [`handshake`].
//! - Membership: [`membership`] validates changes, [`quorum_check`] checks that they keep a quorum, and
//!   [`reconfiguration`] executes them. [`reconcile`] derives them from a list of addresses and each [`occupant`].
//! - Failures: [`timing`] derives all timeouts from measured delays. [`serving`] tracks whether this member is current,
//!   `election` replaces a leader whose [`lease`] has expired, and `watchdog` suspends one that blocks writes.
//! - Checkpoints: [`snapshots`] writes them, transfers them and purges the log. `snapshot_export` serves backups.
//! - Monitoring: `status`, `digests`, `configuration_conflicts`, [`health_report`], [`session_details`] and
//!   [`link_lags`].

mod admission;
pub mod bootstrap;
pub mod cluster_clock;
pub mod cluster_id;
pub mod config;
mod configuration_conflicts;
mod digests;
pub mod discovery_calls;
mod election;
pub mod fair_queue;
pub mod handshake;
pub mod health_report;
mod leadership;
mod leadership_check;
pub mod lease;
pub mod link_lags;
mod log_retention;
pub mod membership;
pub mod messages;
pub mod network;
pub mod occupant;
mod peer_client;
pub mod peer_service;
pub mod peer_table;
mod proposal_queue;
mod proposals;
pub mod proposer;
pub mod quorum_check;
pub mod read_barrier;
pub mod reconcile;
pub mod reconfiguration;
pub mod recover;
mod replica;
pub mod restore;
pub mod serving;
pub mod session_details;
mod session_touches;
mod snapshot_export;
pub mod snapshots;
pub mod startup;
pub mod state_machine;
mod status;
mod throttle;
pub mod timing;
mod voters;
mod watchdog;
mod window;

pub use digests::MemberDigest;
pub use leadership::Leadership;
pub use peer_client::MemberVersion;
pub use proposer::Capacity;
pub use replica::{QuorateRaft, Replica, Wiring};
pub use session_touches::SessionTouches;

use replica::Inner;

/// The log filter for openraft, which lets only fatal errors through. Without it, openraft would log an
/// unreachable member several times per second, and an error on every clean shutdown.
/// [`quorate_runtime::log_throttle`] reports persistent conditions instead.
pub const LOG_FILTER: &str = "openraft=error,openraft::raft=off,openraft::core::heartbeat=off";
