//! The record of the log's synced end, which tells a log that has lost its end from one with a torn write.
//!
//! The record is a file next to the log's directory, with the sequence number of a batch. Unlike a log index,
//! that number never falls when Raft truncates the log, and it covers votes too.
//!
//! The record is overwritten after each batch has been synced, but is itself synced only in the background. It
//! is thus a lower bound, which lags after a power loss or after a release that does not know the file. It
//! fits in one sector, so an overwrite cannot be torn.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::error::LogError;
use crate::files::{self, File, Files};

const MAGIC: &[u8] = b"QUORSYN1";

/// Returns the path of the file that records the synced end of the log in `directory`.
pub fn synced_end_path(directory: &Path) -> PathBuf {
    directory.with_extension("synced")
}

/// The open record.
pub struct SyncedEnd {
    path: PathBuf,
    file: Arc<dyn File>,
    is_dirty: AtomicBool,
}

impl SyncedEnd {
    /// Returns the recorded batch of the log in `directory`, or `None` if there is no record.
    pub fn read(files: &dyn Files, directory: &Path) -> Result<Option<u64>, LogError> {
        let path = synced_end_path(directory);
        let bytes = match files::read_whole(files, &path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(LogError::io("read", &path))?,
        };
        match bytes.strip_prefix(MAGIC).and_then(<[u8]>::first_chunk).copied().map(u64::from_le_bytes) {
            Some(sequence) if bytes == encode(sequence) => Ok(Some(sequence)),
            _ => Err(LogError::damaged(&path, 0, "the record of the log's synced end is invalid")),
        }
    }

    /// Durably records batch `sequence` for the log in `directory`, and opens the record.
    pub fn create(files: &dyn Files, directory: &Path, sequence: u64) -> Result<SyncedEnd, LogError> {
        let path = synced_end_path(directory);
        files::replace_whole(files, &path, &encode(sequence)).map_err(LogError::io("write", &path))?;
        let file = files.open(&path).map_err(LogError::io("open", &path))?;
        Ok(SyncedEnd { path, file, is_dirty: AtomicBool::new(false) })
    }

    /// Records batch `sequence`, which must be durable. Does not sync the record.
    pub fn advance(&self, sequence: u64) -> Result<(), LogError> {
        self.file.write_at(0, &encode(sequence)).map_err(|error| LogError::io("write", &self.path)(error))?;
        self.is_dirty.store(true, Ordering::Release);
        Ok(())
    }

    /// Syncs the record if it has advanced.
    pub fn sync(&self) -> Result<(), LogError> {
        if self.is_dirty.swap(false, Ordering::Acquire) {
            self.file.sync().map_err(LogError::io("sync", &self.path))?;
        }
        Ok(())
    }
}

fn encode(sequence: u64) -> [u8; 20] {
    let mut bytes = [0; 20];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..16].copy_from_slice(&sequence.to_le_bytes());
    let crc = crc32fast::hash(&bytes[..16]);
    bytes[16..].copy_from_slice(&crc.to_le_bytes());
    bytes
}
