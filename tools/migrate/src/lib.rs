//! Migrates a ZooKeeper ensemble's nodes, sequence counters and sessions to Quorate (docs/migrate/migration.md).
//!
//! The cluster receives the data as [bulk writes](quorate_core::operations::bulk), from the command-line tool or
//! from a member that starts on ZooKeeper's directory.
//!
//! ```text
//! ZooKeeper's files --+
//!                     +--> in-memory replica --> Quorate cluster
//! ZooKeeper's leader -+
//! ```
//! - [`in_place`] chooses and imports the files of a stopped ensemble on its own hosts.
//! - [`back`] retires a cluster, and writes its state as ZooKeeper's files.
//! - [`import_files`] imports the files of a stopped ZooKeeper server.
//! - [`follow()`] joins a running ensemble as an observer and copies it. Once the ensemble has stopped,
//!   [`cut_over`] completes that copy from the servers' files.
//! - [`abort`] removes an unfinished copy, and [`status`] reports on it.
//! - [`mirror`] copies a subtree, without sessions, between running systems or from a restored state. It reaches
//!   an ensemble through the [`zookeeper`] client.
//!
//! Invariants of a migration:
//! - Nothing is written until ZooKeeper's data has been read and checked against the cluster's limits.
//! - From the migration's first write to its last, the cluster serves no clients.
//! - Only one command writes at a time, because every write is conditional on the version of the node that
//!   stores the migration's state (the [`Record`]).

mod input;
mod password;
mod replica;
mod transaction;
mod tree;

mod ensemble;
mod files;
mod observer;

mod loader;
mod record;
mod target;

mod differences;
mod finding;

pub mod back;
mod cutover;
mod follow;
mod import;
pub mod in_place;

pub mod mirror;
pub mod zookeeper;

pub mod parsers;
#[cfg(test)]
mod tests;

pub use cutover::{CutoverOptions, cut_over};
pub use files::ServerFiles;
pub use finding::Finding;
pub use follow::{FollowOptions, follow};
pub use import::{ImportOptions, Summary, abort, import_files, status};
pub use loader::{BulkApi, Loader};
pub use quorate_backup::{Cause, Error, Report, Result};
pub use record::{Phase, RECORD_PATH, Record};
pub use replica::DigestCheck;
