//! Takes periodic snapshots and archives the Raft log between them.
//!
//! The archiver streams the log from one member, and fails over to another if that member stops or loses its
//! quorum. Members retain their log for only a few minutes. A longer interruption therefore leaves a gap, and the
//! backup continues with a new snapshot.
//!
//! A pure state machine, the [`job`], makes every decision. The [`driver`] only sends its requests to the [`member`]s
//! and to the store, and returns the answers.

mod continuity;
mod driver;
mod inventory;
mod job;
mod member;
mod pruning;
#[cfg(test)]
mod simulation;
mod survey;
mod verification;

use std::time::Duration;

use serde::Serialize;

pub use driver::Archiver;

/// What to back up, how often, and for how long.
#[derive(Debug)]
pub struct Options {
    /// The name under which the cluster monitors the backup.
    pub name: String,
    /// How long new log entries may stay buffered.
    pub every: Duration,
    pub snapshot_every: Duration,
    /// The period that must stay restorable. If `None`, nothing is deleted.
    pub keep: Option<Duration>,
    /// Whether to stop once the current state is backed up.
    pub once: bool,
    /// Whether to start with a snapshot even if none is due.
    pub new_snapshot: bool,
    /// Whether to continue a backup that cannot be verified to belong to this cluster.
    pub adopt: bool,
}

/// A change to the backup. Its JSON form is the released output of `quorate backup run`.
#[derive(Debug, Serialize)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum Event {
    /// A snapshot was stored.
    Snapshot { time_ms: i64, zxid: u64, bytes: u64 },
    /// The members have purged entries that the backup lacks.
    Gap { detail: String },
    /// Expired files were deleted.
    Deleted { files: usize, bytes: u64 },
    /// The archiver has stopped, and this is the latest restorable point.
    Reaches { time_ms: i64, zxid: u64 },
}
