//! Snapshots: complete copies of the state, for peers that are too far behind to catch up from the log.
//!
//! A snapshot file holds the sorted records of a checkpoint (the state stored on disk) in checksummed chunks;
//! see [`quorate_core::record::file`]. The thread that writes checkpoints builds the file
//! ([`SnapshotStore::build`]). The sender reads its header, chunks and footer one piece at a time
//! ([`SnapshotReader`]), and `quorate_consensus::raft::network` transfers these pieces. The receiver writes them to
//! a new checkpoint ([`SnapshotReceiver`]), which atomically replaces its current one.
//!
//! # Invariants
//!
//! - A file with its final name is complete: it was synced, read back and verified before the rename.
//! - The newest complete file is kept until a newer one is complete, the log after it is purged, or disk space is
//!   low. Incomplete files are removed on open.
//! - A receiver that fails or is dropped leaves the old checkpoint as it was.

mod reader;
mod rebuild;
mod receiver;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use reader::SnapshotReader;
pub use rebuild::{OpenedCheckpoint, UsableCheckpoint};
pub use receiver::{ReceivedSnapshot, SnapshotReceiver};

use crate::checkpoint::{CheckpointError, CheckpointMeta, CheckpointStore, DiskBudget};
use crate::files::{self, Files, TEMPORARY_ENDING};
use quorate_core::record::file::{self as record_file, ChunkWriter, Kind};

/// Approximate chunk size in bytes.
const CHUNK: usize = 1 << 20;
pub(crate) const ENDING: &str = ".qsnap";

/// The snapshot files of one member.
#[derive(Clone)]
pub struct SnapshotStore {
    directory: PathBuf,
    files: Arc<dyn Files>,
}

/// A complete, verified snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The metadata of the checkpoint that the file contains.
    pub meta: CheckpointMeta,
}

impl SnapshotStore {
    /// Returns the store in `directory`, without accessing it.
    pub fn new(files: Arc<dyn Files>, directory: impl Into<PathBuf>) -> SnapshotStore {
        SnapshotStore { directory: directory.into(), files }
    }

    /// Opens or creates the directory, and removes incomplete files.
    pub fn open(
        files: Arc<dyn Files>,
        directory: impl Into<PathBuf>,
    ) -> Result<SnapshotStore, CheckpointError> {
        let store = SnapshotStore::new(files, directory);
        store.create_directory()?;
        for name in store.names()? {
            if name.ends_with(TEMPORARY_ENDING) {
                store.remove(&store.directory.join(name))?;
            }
        }
        Ok(store)
    }

    /// Writes the current checkpoint to a snapshot file, unless that file already exists. Removes older
    /// snapshot files once the new one is verified. Call this only on the thread that writes checkpoints,
    /// because the checkpoint must not change during the call.
    ///
    /// Leaves at least `free_min` bytes of the disk free, and writes nothing unless `expected_bytes` fit. Free space
    /// is measured again before each chunk, because it is hard to predict: the log keeps growing, and a deleted
    /// snapshot occupies space while it is still being sent.
    ///
    /// # Errors
    /// Fails with [`CheckpointError::LowDisk`] if the file does not fit, even after older snapshot files are
    /// removed.
    pub fn build(
        &self,
        checkpoints: &dyn CheckpointStore,
        expected_bytes: u64,
        free_min: u64,
    ) -> Result<SnapshotFile, CheckpointError> {
        let meta = checkpoints.meta()?.ok_or(CheckpointError::Empty)?;
        let path = self.directory.join(file_name(meta.applied.index));
        if self.has(&path)? {
            match self.verify(&path) {
                Ok(found) if found == meta => return Ok(SnapshotFile { path, meta }),
                // The existing file is different or corrupt, so replace it.
                Ok(_) => {}
                Err(error) => {
                    let damage = error.damage().ok_or(error)?;
                    tracing::warn!("building a snapshot file again: {damage}");
                }
            }
        }
        self.create_directory()?;
        self.ensure_free(free_min, expected_bytes)?;
        let temporary = files::temporary_name(&path);
        if let Err(error) = self.write_whole(checkpoints, &meta, &temporary, free_min) {
            // Remove the incomplete file now. The next attempt may use a different file name and would not
            // replace it.
            if let Err(remove_error) = self.remove_if_exists(&temporary) {
                tracing::warn!("failed to remove an incomplete snapshot: {remove_error}");
            }
            return Err(error);
        }
        self.files.rename(&temporary, &path).map_err(CheckpointError::io("rename", &temporary))?;
        self.files.sync_directory(&self.directory).map_err(CheckpointError::io("sync", &self.directory))?;
        self.remove_complete(Some(&path))?;
        Ok(SnapshotFile { path, meta })
    }

    /// Removes the snapshot files that end before log entry `index`. Readers that already have a file open are
    /// not affected.
    pub fn remove_before(&self, index: u64) -> Result<(), CheckpointError> {
        let (names, first_kept) = (self.names()?, file_name(index));
        let mut older = names.iter().filter(|name| name.ends_with(ENDING) && **name < first_kept);
        older.try_for_each(|name| self.remove(&self.directory.join(name)))
    }

    /// Creates the budget for the disk of the data directory that contains this store.
    pub fn disk_budget(&self, reserve_bytes: u64) -> DiskBudget {
        let data_dir = self.directory.parent().unwrap_or(&self.directory);
        DiskBudget::new(self.files.clone(), data_dir.into(), reserve_bytes)
    }

    /// Returns the newest valid snapshot file. Corrupt files are logged and skipped.
    pub fn newest(&self) -> Result<Option<SnapshotFile>, CheckpointError> {
        for name in self.names()?.iter().rev().filter(|name| name.ends_with(ENDING)) {
            let path = self.directory.join(name);
            match self.verify(&path) {
                Ok(meta) => return Ok(Some(SnapshotFile { path, meta })),
                Err(error) if error.damage().is_some() => {
                    tracing::warn!("skipping a corrupt snapshot: {error}")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Opens the snapshot file at `path` for reading.
    pub fn reader(&self, path: &Path) -> Result<SnapshotReader, CheckpointError> {
        SnapshotReader::open(self.files.as_ref(), path)
    }

    /// Reads a whole snapshot file, verifying each piece, and returns its metadata.
    fn verify(&self, path: &Path) -> Result<CheckpointMeta, CheckpointError> {
        let mut reader = self.reader(path)?;
        while reader.next_piece()?.is_some() {}
        Ok(reader.meta().clone())
    }

    /// Ensures that `free_min` bytes of the disk remain free after `bytes` more are written. If space is
    /// short, removes all complete snapshot files, and fails if that is still not enough.
    fn ensure_free(&self, free_min: u64, bytes: u64) -> Result<(), CheckpointError> {
        let needed = free_min.saturating_add(bytes);
        let missing = || needed.saturating_sub(self.files.free_bytes(&self.directory).unwrap_or(0));
        if missing() == 0 {
            return Ok(());
        }
        self.remove_complete(None)?;
        match missing() {
            0 => Ok(()),
            missing => Err(CheckpointError::LowDisk { missing, free_min }),
        }
    }

    fn remove_complete(&self, except: Option<&Path>) -> Result<(), CheckpointError> {
        for name in self.names()?.iter().filter(|name| name.ends_with(ENDING)) {
            let path = self.directory.join(name);
            if except != Some(path.as_path()) {
                self.remove(&path)?;
            }
        }
        Ok(())
    }

    fn has(&self, path: &Path) -> Result<bool, CheckpointError> {
        let requested = path.file_name().and_then(|name| name.to_str());
        Ok(self.names()?.iter().any(|name| Some(name.as_str()) == requested))
    }

    fn remove_if_exists(&self, path: &Path) -> Result<(), CheckpointError> {
        if self.has(path)? { self.remove(path) } else { Ok(()) }
    }

    /// Writes the checkpoint to `path` and verifies the file by reading it back, so that an unreadable
    /// snapshot never replaces a valid one.
    fn write_whole(
        &self,
        checkpoints: &dyn CheckpointStore,
        meta: &CheckpointMeta,
        path: &Path,
        free_min: u64,
    ) -> Result<(), CheckpointError> {
        self.write(checkpoints, meta, path, free_min)?;
        if checkpoints.meta()?.as_ref() != Some(meta) {
            return Err(CheckpointError::Superseded);
        }
        self.verify(path).map(drop)
    }

    fn write(
        &self,
        checkpoints: &dyn CheckpointStore,
        meta: &CheckpointMeta,
        path: &Path,
        free_min: u64,
    ) -> Result<(), CheckpointError> {
        self.remove_if_exists(path)?;
        let file = self.files.create(path).map_err(CheckpointError::io("create", path))?;
        let mut offset = 0;
        let mut put = |bytes: &[u8]| {
            self.ensure_free(free_min, bytes.len() as u64)?;
            // Syncing the whole file at once would delay syncs of the Raft log on the same disk.
            file.write_at(offset, bytes)
                .and_then(|()| file.sync())
                .map_err(CheckpointError::io("write", path))?;
            offset += bytes.len() as u64;
            Ok::<(), CheckpointError>(())
        };
        put(&record_file::encode_header(Kind::Snapshot, &meta.encode()))?;
        let mut writer = ChunkWriter::new(CHUNK);
        checkpoints.visit(&mut |key, value| match writer.push(key, Some(value)) {
            Some(chunk) => put(&chunk),
            None => Ok(()),
        })?;
        let (last, footer) = writer.finish();
        last.map_or(Ok(()), |chunk| put(&chunk))?;
        put(&footer)
    }

    fn create_directory(&self) -> Result<(), CheckpointError> {
        self.files.create_directory(&self.directory).map_err(CheckpointError::io("create", &self.directory))
    }

    fn names(&self) -> Result<Vec<String>, CheckpointError> {
        // Snapshot files can be built again, so the loss of their directory need not stop anything.
        files::ignore_missing(self.files.list(&self.directory))
            .map_err(CheckpointError::io("list", &self.directory))
    }

    fn remove(&self, path: &Path) -> Result<(), CheckpointError> {
        self.files.remove(path).map_err(CheckpointError::io("remove", path))
    }
}

fn file_name(index: u64) -> String {
    format!("snapshot-{index:020}{ENDING}")
}
