//! Migrates a ZooKeeper ensemble's nodes, sequence counters and sessions to Quorate (docs/migration.md).
//!
//! Only the command-line tool uses this crate. Quorate servers never parse ZooKeeper's files or speak its
//! replication protocol: they receive the data as [bulk writes](quorate_core::operations::bulk).
//!
//! ```text
//! ZooKeeper's files --+
//!                     +--> in-memory replica --> Quorate cluster
//! ZooKeeper's leader -+
//! ```
//! - [`import_files`] imports the files of a stopped ZooKeeper server.
//! - [`follow()`] joins a running ensemble as an observer and copies it. Once the ensemble has stopped,
//!   [`cut_over`] completes that copy from the servers' files.
//! - [`abort`] removes an unfinished copy, and [`status`] reports on it.
//!
//! Invariants:
//! - Nothing is written until ZooKeeper's data has been read and checked against the cluster's limits.
//! - From the migration's first write to its last, the cluster serves no clients.
//! - Only one command writes at a time, because every write is conditional on the version of the node that
//!   stores the migration's state (the [`Record`]).

mod error;
mod input;
mod password;
mod replica;
mod transaction;
mod tree;

mod ensemble;
mod files;
mod observer;

mod cluster;
mod record;
mod target;

mod cutover;
mod follow;
mod import;

pub mod parsers;
#[cfg(test)]
mod tests;

pub use cluster::Cluster;
pub use cutover::{CutoverOptions, cut_over};
pub use error::{Error, ErrorKind};
pub use files::ServerFiles;
pub use follow::{FollowOptions, follow};
pub use import::{ImportOptions, Summary, abort, import_files, status};
pub use record::{Phase, RECORD_PATH, Record};
pub use replica::DigestCheck;

/// Receives a migration's progress and messages for the operator.
pub trait Report: Send + Sync {
    /// Reports how many items a stage has processed.
    fn progress(&self, stage: Stage, count: u64);
    /// Reports an expected event.
    fn note(&self, text: &str);
    /// Reports something that may need the operator's attention.
    fn warn(&self, text: &str);
}

/// A part of a migration that can take long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Reading the nodes of a snapshot.
    Reading,
    /// Replaying the transactions of the logs.
    Replaying,
    /// Comparing the nodes in the Quorate cluster with ZooKeeper's nodes.
    Comparing,
    /// Writing nodes to the cluster.
    Writing,
    /// Copying transactions as the ZooKeeper ensemble commits them. In this stage, the reported progress
    /// count is the number of transactions received but not yet written.
    Following,
}
