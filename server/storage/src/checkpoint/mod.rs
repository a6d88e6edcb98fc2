//! Checkpoints: the state as of one log index, persisted on the member's disk.
//!
//! A member serves from memory. The [`checkpointer`] periodically persists the changed records, so that a
//! restart need not replay the whole log. Only then may older log entries be purged. The store is sled
//! ([`SledCheckpoints`]); the simulator uses `quorate_testing::MemoryCheckpoints`. Records are opaque here:
//! `quorate_core` defines them. See [`crate::snapshot_store`] for sending a checkpoint to a lagging peer, and
//! [`crate::log_store`] for the log.
//!
//! # Invariants
//!
//! - Readers, and startup after a crash, see one complete checkpoint: either the last one for which
//!   [`CheckpointStore::commit`] returned, or the one that was being committed.
//! - Once `commit` or [`Replacement::finish`] returns, the checkpoint survives a power loss.
//! - A checkpoint is loaded only if its records match the digest stored with it.

mod apply;
mod blocks;
mod budget;
mod checkpointer;
mod compaction;
mod database;
mod error;
mod full_writer;
mod inspection;
mod layout;
mod load;
mod manifest;
mod meta;
mod panics;
mod runs;
mod sled_store;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::record::RecordWrite;

pub use budget::{DiskBudget, Pressure};
pub use checkpointer::{Checkpointer, FrozenSource, WorkMode};
pub use compaction::FullSource;
pub use error::CheckpointError;
pub use inspection::{InspectedCheckpoint, OpenStore, ReadOnlySled};
pub use layout::has_database;
pub(crate) use load::check_state;
pub use load::{check_covers_purged, load_state, store_state};
pub use manifest::Manifest;
pub use meta::{CheckpointMeta, MetaError};
pub use panics::abort_on_panic;
pub(crate) use runs::{ENDING as RUN_ENDING, piece_error};
pub use sled_store::SledCheckpoints;

/// Identifies the checkpoint that is being written. A ticket becomes invalid when a snapshot is installed or
/// another checkpoint begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket(pub u64);

/// A callback that receives each record in key order. Its first error ends the visit, which returns it.
pub type RecordVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), CheckpointError>;

/// Storage for checkpoints. Only one thread writes, but any thread may call `meta`, `disk_bytes` and `paths`,
/// which do not block.
///
/// # Implementation requirements
///
/// Implementations must uphold this module's invariants. After a write error the contents of the disk are
/// unknown, and the caller stops the member.
pub trait CheckpointStore: Send + Sync + 'static {
    /// Returns the durable checkpoint's metadata, or `None` if there is no checkpoint yet.
    fn meta(&self) -> Result<Option<CheckpointMeta>, CheckpointError>;

    /// Begins a checkpoint, discarding any uncommitted one.
    fn begin(&self) -> Result<Ticket, CheckpointError>;

    /// Stages changed records, in any order. They are not visible until the commit.
    fn stage(&self, ticket: Ticket, writes: Vec<RecordWrite>) -> Result<(), CheckpointError>;

    /// Commits the staged records atomically and durably.
    fn commit(&self, ticket: Ticket, meta: &CheckpointMeta) -> Result<(), CheckpointError>;

    /// Visits the durable checkpoint's records in the order of their keys.
    fn visit(&self, visitor: RecordVisitor<'_>) -> Result<(), CheckpointError>;

    /// Reads the durable checkpoint from the disk, and fails if it is damaged.
    fn verify(&self) -> Result<(), CheckpointError> {
        self.visit(&mut |_, _| Ok(()))
    }

    /// Returns the disk space that the durable checkpoint takes, including overwritten and deleted records.
    fn disk_bytes(&self) -> u64 {
        0
    }

    /// Returns the files of the durable checkpoint.
    fn paths(&self) -> Vec<PathBuf> {
        Vec::new()
    }

    /// Frees memory and closes files while the store is idle. The store reacquires them on its next use.
    fn release_resources(&self) {}

    /// Begins a complete new checkpoint next to the current one, for example to receive a snapshot from a
    /// peer.
    fn begin_replacement(&self) -> Result<Box<dyn Replacement>, CheckpointError>;
}

/// A kind of [`CheckpointStore`].
pub trait CheckpointBackend: Send + Sync {
    /// Opens or creates the store in `directory`.
    fn open(&self, directory: &Path) -> Result<Arc<dyn CheckpointStore>, CheckpointError>;

    /// Loads and validates the checkpoint in `directory`, and changes no file. The default suits a store whose
    /// opening only reads.
    fn inspect(&self, directory: &Path, index_seed: u64) -> Result<InspectedCheckpoint, CheckpointError> {
        InspectedCheckpoint::of_open_store(self.open(directory)?, directory, index_seed)
    }

    /// Empties the closed store in `directory`, and returns where its files are kept.
    fn set_aside(&self, directory: &Path) -> Result<PathBuf, CheckpointError>;
}

/// The backend of [`SledCheckpoints`].
#[derive(Clone, Copy, Debug)]
pub struct Sled;

impl CheckpointBackend for Sled {
    fn open(&self, directory: &Path) -> Result<Arc<dyn CheckpointStore>, CheckpointError> {
        Ok(Arc::new(SledCheckpoints::open(directory)?))
    }

    fn inspect(&self, directory: &Path, index_seed: u64) -> Result<InspectedCheckpoint, CheckpointError> {
        inspection::inspect_at_start(directory, index_seed)
    }

    fn set_aside(&self, directory: &Path) -> Result<PathBuf, CheckpointError> {
        layout::set_aside(directory).map_err(CheckpointError::io("set aside the files in", directory))
    }
}

/// A complete new checkpoint under construction. The current checkpoint is unaffected until
/// [`Replacement::finish`]. Dropping an unfinished replacement removes its data.
pub trait Replacement: Send + Sync {
    /// Adds a record with a new key. Keys should ascend, because each exception can cost a file.
    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), CheckpointError>;

    /// Makes all added records durable. Syncing is slow, and doing it here keeps [`Replacement::finish`]
    /// fast.
    fn seal(&mut self, meta: &CheckpointMeta) -> Result<(), CheckpointError>;

    /// Atomically and durably makes the sealed replacement the current checkpoint, then removes the old one.
    fn finish(self: Box<Self>) -> Result<(), CheckpointError>;
}
