//! The state of an unfinished migration. It is stored as JSON in a node of the cluster, so that the commands
//! of one migration can run on different machines.

use quorate_core::bulk::NodeImage;
use serde::{Deserialize, Serialize};

use crate::ensemble::Ensemble;
use crate::replica::Position;

/// The path of the node that holds the [`Record`]. The node exists only during a migration, while the cluster
/// has an unfinished import of `/`.
pub const RECORD_PATH: &str = "/quorate-migration";

/// The state of an unfinished migration, which is stored in the destination cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// What the migration was last doing.
    pub phase: Phase,
    /// The highest ZooKeeper zxid whose changes may have been written to the cluster, even partly. ZooKeeper
    /// has committed this zxid.
    pub seen: u64,
    /// The number of transactions that had been received from ZooKeeper but not yet written to the cluster.
    pub lag: u64,
    /// When the record was written, in milliseconds since the Unix epoch.
    pub updated_ms: i64,
    /// The id of the last leader that the observer followed, if it is known.
    pub leader: Option<u64>,
    /// The epoch of the last leader that the observer followed.
    pub epoch: u64,
    /// The position in ZooKeeper's history up to which every transaction has been copied. If it is set, the
    /// cluster holds no data from a different history.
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
    /// The observer has lost the leader, and is looking for the next one.
    Searching,
    /// The observer has seen every server stop.
    Stopped,
    /// Removing the copy.
    Aborting,
}
