//! The lock file `<data-dir>/LOCK`, which limits a data directory to one process at a time.
//!
//! `quorate_consensus::bootstrap` checks which member owns the directory and whether it may vote.
//! `quorate_consensus::startup` opens its contents.

use std::fs::{self, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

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
        /// The process that holds the lock, as recorded in the lock file.
        holder: String,
    },
}

impl DataDirError {
    pub(crate) fn locked(path: &Path, mut lock: &fs::File) -> DataDirError {
        let mut holder = String::new();
        // The file's contents are only used in the error message. The kernel enforces the lock.
        let known = lock.read_to_string(&mut holder).is_ok() && !holder.trim().is_empty();
        let holder = if known { holder.trim().to_string() } else { "another process".to_string() };
        DataDirError::Locked { path: path.to_path_buf(), holder }
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
        let path = path.to_path_buf();
        move |source| DataDirError::Io { action, path, source }
    }
}

/// Keeps other processes out of a data directory until dropped, or until the process ends.
#[derive(Debug)]
pub struct DataDirLock {
    path: PathBuf,
    file: fs::File,
}

impl DataDirLock {
    /// Checks that the data directory is still the one that was locked, and that all `files` exist.
    ///
    /// # Errors
    /// Names the first file that is missing, replaced or inaccessible.
    pub fn verify(&self, files: &[PathBuf]) -> Result<(), DataDirError> {
        let identity = |file: io::Result<fs::Metadata>| {
            file.map(|file| (file.dev(), file.ino())).map_err(DataDirError::io("access", &self.path))
        };
        if identity(self.path.metadata())? != identity(self.file.metadata())? {
            return Err(DataDirError::io("access", &self.path)(io::Error::other(
                "another file has replaced it",
            )));
        }
        files.iter().try_for_each(|path| path.metadata().map(drop).map_err(DataDirError::io("access", path)))
    }
}

/// Locks the data directory for this process. Creates it with mode 0700 if it does not exist.
pub fn lock_data_dir(path: &Path) -> Result<DataDirLock, DataDirError> {
    make(path).map_err(DataDirError::io("create", path))?;
    let lock = path.join(LOCK);
    let mut file = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&lock)
        .map_err(DataDirError::io("open", &lock))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Err(DataDirError::locked(path, &file)),
        Err(TryLockError::Error(source)) => return Err(DataDirError::io("lock", &lock)(source)),
    }
    file.set_len(0)
        .and_then(|()| write!(file, "process {}", std::process::id()))
        .map_err(DataDirError::io("write", &lock))?;
    Ok(DataDirLock { path: lock, file })
}

/// Creates the directory with mode 0700, because it will hold session passwords and ACL-protected data. An
/// existing directory keeps its mode, and parent directories get the default mode.
pub(crate) fn make(path: &Path) -> io::Result<()> {
    if let Some(above) = path.parent() {
        fs::create_dir_all(above)?;
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_new_directory_is_private_and_an_existing_one_keeps_its_mode() {
        let mode =
            |path: &Path| fs::metadata(path).expect("the directory exists").permissions().mode() & 0o777;
        let directory = tempfile::tempdir().expect("a directory");
        let (above, existing) = (directory.path().join("above"), directory.path().join("standing"));
        let new = above.join("data");
        drop(lock_data_dir(&new).expect("the directory is not locked"));
        assert_eq!(mode(&new), 0o700);
        assert_ne!(mode(&above), 0o700);
        fs::create_dir(&existing).expect("the directory is created");
        fs::set_permissions(&existing, fs::Permissions::from_mode(0o750)).expect("set");
        drop(lock_data_dir(&existing).expect("the directory is not locked"));
        assert_eq!(mode(&existing), 0o750);
    }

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
    fn the_directory_lock_is_exclusive() {
        let directory = tempfile::tempdir().expect("a directory");
        let held = lock_data_dir(directory.path()).expect("the directory is not locked");
        let error = lock_data_dir(directory.path()).expect_err("the lock is held").to_string();
        assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
        drop(held);
        drop(lock_data_dir(directory.path()).expect("the directory is not locked"));
    }
}
