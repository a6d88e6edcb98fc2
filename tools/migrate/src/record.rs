//! The state of an unfinished migration. It is stored as JSON in a node of the cluster, so that the commands
//! of one migration can run on different machines.

use quorate_core::operations::bulk::NodeImage;
use serde::{Deserialize, Serialize};

use crate::ensemble::Ensemble;
use crate::replica::Position;

/// The path of the node that stores the migration's state, a [`Record`], in the Quorate cluster. The node
/// exists only while a migration is unfinished.
pub const RECORD_PATH: &str = "/quorate-migration";

/// The state of an unfinished migration, which is stored in the destination cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// What the migration was last doing.
    pub phase: Phase,
    /// The highest committed ZooKeeper zxid that the migration has started to copy. The changes up to this
    /// zxid may have been written to the cluster only in part.
    pub seen: u64,
    /// The number of transactions that had been received from ZooKeeper but not yet written to the cluster.
    pub lag: u64,
    /// When the record was written, in milliseconds since the Unix epoch.
    pub updated_ms: i64,
    /// The server id of the last ZooKeeper leader that the migration copied from, if it is known.
    pub leader: Option<u64>,
    /// The epoch of the last ZooKeeper leader that the migration copied from.
    pub epoch: u64,
    /// The point in ZooKeeper's history up to which every transaction has been copied to the cluster. Only
    /// later changes remain to be written. `None` if the cluster's contents are uncertain, and must be
    /// compared with ZooKeeper's in full.
    pub(crate) complete: Option<Position>,
    /// The ensemble that is being followed; `None` for an import of files.
    pub(crate) ensemble: Option<Ensemble>,
    /// The built-in nodes, such as `/` and `/zookeeper`, as they were before the migration. An abort restores
    /// them.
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
    /// The migration has lost its connection to the ZooKeeper leader, and is looking for the next leader.
    Searching,
    /// All servers of the ZooKeeper ensemble have stopped.
    Stopped,
    /// Removing the copy.
    Aborting,
}
