//! Snapshots and continuous backups with point-in-time restore (docs/backup.md).
//!
//! - [`objects`] and [`snapshot_file`] define the files of a backup, and [`store`] keeps them in a directory or
//!   an S3 bucket. [`ranges`] works out which times those files can restore.
//! - [`download`] fetches a snapshot from a [`Cluster`], and the [`archiver`] adds snapshots and the log
//!   between them to a store.
//! - [`replay`] rebuilds the state at a [`restore_point`], and [`verify`] replays everything.

pub mod objects;
mod partial_file;
pub mod ranges;
pub mod snapshot_file;
pub mod store;

pub mod archiver;
mod cluster;
pub mod destination;
pub mod download;

#[cfg(test)]
mod damage_tests;
mod load;
pub mod replay;
pub mod restore_point;
pub mod verify;

pub use cluster::{AdminClient, Cluster};
