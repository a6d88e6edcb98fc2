//! The state of an unfinished migration. It is stored as JSON in a node of the cluster, so that the commands
//! of one migration can run on different machines.

use quorate_core::bulk::NodeImage;
use serde::{Deserialize, Serialize};

use crate::ensemble::Ensemble;
use crate::replica::Position;

/// The node that holds the [`Record`]. It exists only while `/` is marked as being imported.
pub const RECORD_PATH: &str = "/quorate-migration";

/// An unfinished migration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// What the migration was last doing.
    pub phase: Phase,
    /// The highest zxid that the cluster may contain a part of. ZooKeeper has committed it.
    pub seen: u64,
    /// The number of transactions that the observer had received after `seen`.
    pub lag: u64,
    /// When the record was written, in milliseconds since the Unix epoch.
    pub updated_ms: i64,
    /// The id of the last leader that the observer followed, if it is known.
    pub leader: Option<u64>,
    /// That leader's epoch.
    pub epoch: u64,
    /// The cluster contains every transaction up to this position, and nothing from another history.
    pub(crate) complete: Option<Position>,
    /// The ensemble that is being followed; `None` for an import of files.
    pub(crate) ensemble: Option<Ensemble>,
    /// The reserved nodes as they were before the migration, for an abort.
    pub(crate) originals: Vec<NodeImage>,
}

/// What a migration is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Copying the whole tree.
    #[default]
    Copying,
    /// Copying each transaction that the ensemble commits.
    Following,
    /// The observer has lost the leader, and is looking for the next one.
    Searching,
    /// The observer has seen every server stop.
    Stopped,
    /// Removing the copy.
    Aborting,
}
