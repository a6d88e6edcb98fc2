//! Consensus: replicates commands with Raft (openraft) and applies the committed ones to the local state.
//!
//! [`Replica`] is the handle that the layers above use. It wires together these parts, which each own their state:
//!
//! - `raft`: the openraft node, its network in both directions, and its state machine.
//! - [`peers`]: the messages between members, their handshakes, and the client that sends them.
//! - [`leadership`]: heartbeats, elections and hand-overs, and the timeouts that follow from measured delays.
//! - [`proposals`]: the path of a write from the queue to the leader's log.
//! - [`reads`]: the read barrier, session heartbeats, and whether this member is current.
//! - [`membership`]: adding, removing and replacing members.
//! - [`snapshots`]: checkpoints, their transfer and export, and restores.
//! - [`repair`]: finding damaged files, and replacing them from memory or from the peers.
//!
//! Before that, [`bootstrap`] decides whether a member with an empty disk may take part, and [`startup`] opens the
//! data directory.

pub mod bootstrap;
pub mod config;
pub mod leadership;
pub mod membership;
pub mod peers;
mod platform;
pub mod proposals;
mod raft;
pub mod reads;
pub mod repair;
mod replica;
pub mod snapshots;
pub mod startup;

pub use leadership::Leadership;
pub use peers::handshake::MemberVersion;
pub use platform::Platform;
pub use proposals::Capacity;
pub use reads::session_touches::SessionTouches;
pub use replica::{LeaderProgress, MemberProgress, Replica, Wiring};

/// The log filter for openraft, which lets only fatal errors through. Without it, openraft would log an
/// unreachable member several times per second, and an error on every clean shutdown.
/// [`quorate_runtime::log_throttle`] reports persistent conditions instead.
pub const LOG_FILTER: &str = "openraft=error,openraft::raft=off,openraft::core::heartbeat=off";
