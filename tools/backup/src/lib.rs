//! Snapshots and continuous backups with point-in-time restore (docs/operate/backup.md).
//!
//! - [`objects`] and [`snapshot_file`] define the files of a backup, and [`store`] keeps them in a directory or
//!   an S3 bucket. [`ranges`] works out which times those files can restore. [`encryption`] protects them.
//! - [`download`] fetches a snapshot from a cluster, and the [`archiver`] adds snapshots and the log
//!   between them to a store.
//! - [`replay`] rebuilds the state at a [`restore_point`], and [`verify`] replays everything.
//!
//! The library prints nothing and chooses no exit code. It returns an [`Error`] with a remedy, and sends its
//! progress to a [`Report`].

mod error;
mod report;

pub mod encryption;
pub mod objects;
mod partial_file;
pub mod protection;
pub mod ranges;
pub mod snapshot_file;
pub mod store;

pub mod archiver;
mod cluster;
pub mod destination;
pub mod download;
mod summarizer;

#[cfg(test)]
mod damage_tests;
mod forks;
mod load;
pub mod replay;
pub mod restore_point;
pub mod verify;

use std::time::{SystemTime, UNIX_EPOCH};

pub use error::{Cause, Error, Result};
pub use report::{Report, Silent};

/// Returns the local time in milliseconds since the Unix epoch.
pub fn now_ms() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
}
