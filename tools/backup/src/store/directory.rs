//! Stores a backup in a dedicated local directory.

use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::objects::{Archive, Object};
use crate::partial_file::PartialFile;
use crate::{Error, Result};

/// The directory that mkfs creates on a new file system. It does not count as content.
pub const LOST_AND_FOUND: &str = "lost+found";
/// The placeholder file name for a snapshot that is being downloaded. The final name depends on the
/// snapshot's contents, so it is not known until the download is complete.
pub const DOWNLOAD: &str = "snapshot";

/// A backup store in a local directory.
#[derive(Debug)]
pub struct Directory {
    path: PathBuf,
    /// The exclusive file lock on `archive.json` that keeps other processes from writing to the backup. It is
    /// taken only for writing, and is held until the store is dropped.
    lock: Option<File>,
}

impl Directory {
    pub fn new(path: PathBuf) -> Directory {
        Directory { path, lock: None }
    }

    pub fn create_all(&self) -> Result {
        std::fs::create_dir_all(&self.path).map_err(|error| self.failed("create", &error))
    }

    /// Takes an exclusive lock to keep out other writers, and removes what a killed writer has left unfinished.
    pub fn lock(&mut self) -> Result {
        let file = File::open(self.path(Archive::NAME)).map_err(|error| self.failed("read", &error))?;
        match file.try_lock() {
            Ok(()) => self.remove_unfinished()?,
            Err(TryLockError::WouldBlock) => {
                let what =
                    format!("another `quorate backup run` is already writing to {}", self.path.display());
                return Err(Error::conflict(what));
            }
            // Continue without a lock if the file system does not support locks. Two concurrent writers would
            // only store duplicate log entries, which is harmless.
            Err(TryLockError::Error(_)) => {}
        }
        self.lock = Some(file);
        Ok(())
    }

    fn remove_unfinished(&self) -> Result {
        let entries = std::fs::read_dir(&self.path).map_err(|error| self.failed("read", &error))?;
        let is_own = |target: &str| target == DOWNLOAD || Object::parse(target).is_some();
        entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|name| PartialFile::target_name(name).is_some_and(is_own))
            .try_for_each(|name| self.remove(&name))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Reads a file. Returns `None` if it does not exist.
    pub fn read(&self, name: &str) -> Result<Option<Vec<u8>>> {
        match std::fs::read(self.path(name)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(self.failed("read", &error)),
        }
    }

    /// Reads some bytes of a file.
    pub fn read_range(&self, name: &str, range: Range<u64>) -> Vec<u8> {
        let mut bytes = Vec::new();
        // An unreadable file must not keep the backup from adding intact ones.
        let _ = File::open(self.path(name)).and_then(|mut file| {
            file.seek(SeekFrom::Start(range.start))?;
            file.take(range.end - range.start).read_to_end(&mut bytes)
        });
        bytes
    }

    /// Returns the size of a file, or `None` if it does not exist.
    pub fn size(&self, name: &str) -> Result<Option<u64>> {
        match std::fs::metadata(self.path(name)) {
            Ok(metadata) => Ok(Some(metadata.len())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::in_file(&self.path(name), error)),
        }
    }

    pub fn names(&self) -> Result<Vec<(String, u64)>> {
        let entries = std::fs::read_dir(&self.path).map_err(|error| self.failed("read", &error))?;
        let named = entries.filter_map(|entry| {
            let entry = entry.ok()?;
            // Skip files that were removed concurrently.
            Some((entry.file_name().into_string().ok()?, entry.metadata().ok()?.len()))
        });
        Ok(named.filter(|(name, _)| !name.ends_with(".partial") && name != LOST_AND_FOUND).collect())
    }

    /// Creates a file unless it exists. Returns the bytes that are stored under `name`.
    pub fn put(&self, name: &str, bytes: Bytes) -> Result<Bytes> {
        let target = self.path(name);
        let mut partial = PartialFile::create(&target)?;
        partial.append(&bytes)?;
        if partial.finish_new(&target)? {
            return Ok(bytes);
        }
        std::fs::read(&target).map(Bytes::from).map_err(|error| Error::in_file(&target, error))
    }

    pub fn remove(&self, name: &str) -> Result {
        match std::fs::remove_file(self.path(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(self.failed("remove from", &error)),
            _ => Ok(()),
        }
    }

    pub fn location(&self) -> String {
        let whole = std::path::absolute(&self.path);
        whole.as_deref().unwrap_or(Path::new("")).display().to_string()
    }

    fn failed(&self, action: &str, error: &std::io::Error) -> Error {
        Error::other(format!("cannot {action} {}: {error}", self.path.display()))
    }
}
