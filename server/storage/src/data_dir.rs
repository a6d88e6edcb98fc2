//! The lock file `<data-dir>/LOCK`, which limits a data directory to one process at a time.
//!
//! `quorate_consensus::bootstrap` checks which member owns the directory and whether it may vote.
//! `quorate_consensus::startup` opens its contents.

use std::fs::{self, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::privacy;

/// The lock file's name.
pub const LOCK: &str = "LOCK";
/// The directory that mkfs creates on a new file system.
pub const LOST_AND_FOUND: &str = "lost+found";

/// An error while locking a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// An I/O operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The failed operation, as a verb such as "open".
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// Another process holds the lock.
    #[error(
        "{} is in use by {holder}: stop that process, or give this member its own data directory",
        path.display()
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process that holds the lock.
        holder: String,
    },
}

impl DataDirError {
    fn locked(path: &Path, lock: &fs::File) -> DataDirError {
        let holder = holder_of(lock).map_or("another process".into(), |id| format!("process {id}"));
        DataDirError::Locked { path: path.to_path_buf(), holder }
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
        let path = path.to_path_buf();
        move |source| DataDirError::Io { action, path, source }
    }
}

/// Returns the id of the process that has locked `file`, if the kernel shows it.
fn holder_of(file: &fs::File) -> Option<u32> {
    let inode = format!(":{}", file.metadata().ok()?.ino());
    // A line reads "1: FLOCK ADVISORY WRITE <process> <major>:<minor>:<inode> 0 EOF"; see proc_locks(5).
    fs::read_to_string("/proc/locks").ok()?.lines().find_map(|line| {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, "FLOCK", _, _, process, file, ..] if file.ends_with(&inode) => {
                process.parse().ok().filter(|id| *id > 0)
            }
            _ => None,
        }
    })
}

/// Adds to a denial who owns `path`, or its nearest ancestor that exists. A bind mount often belongs to root.
fn with_owner(error: io::Error, path: &Path) -> io::Error {
    let existing = path.ancestors().find_map(|path| Some((path.display(), path.metadata().ok()?)));
    let Some((path, file)) = existing.filter(|_| error.kind() == io::ErrorKind::PermissionDenied) else {
        return error;
    };
    let (owner, mode, user) = (file.uid(), file.mode() & 0o777, rustix::process::geteuid().as_raw());
    let text = format!(
        "{error}; {path} belongs to user {owner} with mode {mode:o}, and the member runs as user {user}"
    );
    io::Error::new(error.kind(), text)
}

/// A file's device and inode number.
type FileId = (u64, u64);

fn file_id(metadata: io::Result<fs::Metadata>, path: &Path) -> Result<FileId, DataDirError> {
    metadata.map(|file| (file.dev(), file.ino())).map_err(DataDirError::io("access", path))
}

/// Keeps other processes out of a data directory until dropped, or until the process ends.
#[derive(Debug)]
pub struct DataDirLock {
    path: PathBuf,
    file: fs::File,
    subdirectories: OnceLock<Vec<(PathBuf, FileId)>>,
}

impl DataDirLock {
    /// Has [`DataDirLock::verify`] check that these open subdirectories stay the same. A volume that is mounted over one
    /// hides the files that the member writes, and may have others of the same names.
    ///
    /// # Errors
    /// A directory is inaccessible.
    pub fn watch(&self, subdirectories: &[PathBuf]) -> Result<(), DataDirError> {
        let identify = |path: &PathBuf| Ok((path.clone(), file_id(path.metadata(), path)?));
        let identified = subdirectories.iter().map(identify).collect::<Result<_, DataDirError>>()?;
        self.subdirectories.get_or_init(|| identified);
        Ok(())
    }

    /// Checks that the data directory is still the one that was locked, and that all `files` exist.
    ///
    /// # Errors
    /// Names the first file that is missing, replaced or inaccessible.
    pub fn verify(&self, files: &[PathBuf]) -> Result<(), DataDirError> {
        let lock = (self.path.clone(), file_id(self.file.metadata(), &self.path)?);
        for (path, id) in [&lock].into_iter().chain(self.subdirectories.get().into_iter().flatten()) {
            if file_id(path.metadata(), path)? != *id {
                return Err(DataDirError::io("access", path)(io::Error::other(
                    "another file has replaced it",
                )));
            }
        }
        files.iter().try_for_each(|path| path.metadata().map(drop).map_err(DataDirError::io("access", path)))
    }
}

/// Locks the data directory for this process. Creates it if it does not exist, and keeps other users out of it. An
/// existing lock file is not written to.
pub fn lock_data_dir(path: &Path) -> Result<DataDirLock, DataDirError> {
    make(path).map_err(|error| with_owner(error, path)).map_err(DataDirError::io("create", path))?;
    let lock = path.join(LOCK);
    let file = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&lock)
        .map_err(|error| with_owner(error, &lock))
        .map_err(DataDirError::io("open", &lock))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(DataDirError::locked(path, &file)),
        Err(TryLockError::Error(source)) => return Err(DataDirError::io("lock", &lock)(source)),
    }
    privacy::protect(path).map_err(DataDirError::io("protect", path))?;
    Ok(DataDirLock { path: lock, file, subdirectories: OnceLock::new() })
}

/// Takes a shared lock on the lock file in `directory`, so that no member can start there while the returned
/// file is open. Returns `None` if there is no lock file, instead of creating one.
pub fn lock_shared(directory: &Path) -> Result<Option<fs::File>, DataDirError> {
    let path = directory.join(LOCK);
    let file = match fs::File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(DataDirError::io("open", &path))?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(DataDirError::locked(directory, &file)),
        Err(TryLockError::Error(source)) => Err(DataDirError::io("lock", &path)(source)),
    }
}

/// Creates the directory with mode 0700, because it will hold session passwords and ACL-protected data.
/// Parent directories get the default mode.
fn make(path: &Path) -> io::Result<()> {
    if let Some(above) = path.parent() {
        fs::create_dir_all(above)?;
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_was_replaced_fails_verification() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("data");
        let held = lock_data_dir(&path).expect("the directory is not locked");
        held.verify(&[]).expect("nothing has changed");
        fs::rename(&path, directory.path().join("moved")).expect("renamed");
        drop(lock_data_dir(&path).expect("the new directory is not locked"));
        held.verify(&[]).expect_err("it is another directory");
    }

    #[test]
    fn a_subdirectory_that_was_replaced_fails_verification() {
        let directory = tempfile::tempdir().expect("a directory");
        let held = lock_data_dir(directory.path()).expect("the directory is not locked");
        let log = directory.path().join("log");
        fs::create_dir(&log).expect("created");
        held.watch(std::slice::from_ref(&log)).expect("it exists");
        held.verify(&[]).expect("nothing has changed");
        fs::rename(&log, directory.path().join("hidden")).expect("renamed");
        fs::create_dir(&log).expect("created");
        held.verify(&[]).expect_err("it is another directory");
    }

    #[test]
    fn the_directory_lock_is_exclusive() {
        let directory = tempfile::tempdir().expect("a directory");
        let held = lock_data_dir(directory.path()).expect("the directory is not locked");
        let error = lock_data_dir(directory.path()).expect_err("the lock is held").to_string();
        assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
        drop(held);
        drop(lock_data_dir(directory.path()).expect("the directory is not locked"));
    }
}
