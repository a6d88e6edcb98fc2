//! Moves a ZooKeeper ensemble to Quorate, with its nodes, counters and sessions (docs/migration.md).
//!
//! Only the command-line tool uses this crate. Members never parse ZooKeeper's files or speak its replication
//! protocol: they receive [bulk writes](quorate_core::bulk).
//!
//! ```text
//! files ----+
//!           +--> replica (tree, digest) --> target --> the cluster
//! observer -+
//! ```
//! - [`import_files`] imports the files of a stopped server.
//! - [`follow()`] copies a running ensemble as its observer, and [`cut_over`] completes that copy from the files.
//! - [`abort`] removes an unfinished copy, and [`status`] reports on it.
//!
//! Invariants:
//! - nothing is written until the source has been read and fits the cluster's limits;
//! - from the first write to the last, `/` is marked as being imported, so the cluster serves no client;
//! - every write is conditional on the version of the [`Record`], so one command writes at a time.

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
    /// Comparing the cluster's nodes with the source's.
    Comparing,
    /// Writing nodes to the cluster.
    Writing,
    /// Copying new transactions. The count is the number received but not yet written.
    Following,
}
