//! A temporary copy of a stopped member's data directory, for reading its data without writing to the original.

use std::fs::{self, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use crate::bootstrap_file;
use crate::data_dir::{DataDirError, LOCK};

/// The files and subdirectories that hold a member's state.
const NAMES: [&str; 5] = ["log", "log.synced", "checkpoint", "snapshots", bootstrap_file::NAME];

/// A copy of a data directory, which is deleted on drop.
#[derive(Debug)]
pub struct DataDirCopy {
    path: PathBuf,
}

impl DataDirCopy {
    /// Copies the member's data in `original`, which may be read-only, to a new directory in `scratch`.
    /// Returns `None` if `original` is not a data directory.
    ///
    /// # Errors
    /// Fails if a running member is using `original`, or if a file cannot be copied.
    pub fn create(original: &Path, scratch: &Path) -> Result<Option<DataDirCopy>, DataDirError> {
        let bootstrap = original.join(bootstrap_file::NAME);
        if !bootstrap.try_exists().map_err(DataDirError::io("read", &bootstrap))? {
            return Ok(None);
        }
        let _lock = lock_shared(original)?;
        let path = scratch.join(format!("quorate-recovery-{}", std::process::id()));
        let created = crate::data_dir::make(scratch).and_then(|()| private_directory(&path));
        created.map_err(DataDirError::io("create", &path))?;
        let copy = DataDirCopy { path };
        for name in NAMES {
            let (from, to) = (original.join(name), copy.path.join(name));
            if from.exists() {
                copy_all(&from, &to)?;
            }
        }
        Ok(Some(copy))
    }

    /// Returns the directory that holds the copy.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for DataDirCopy {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(%error, directory = %self.path.display(), "failed to remove a temporary directory");
        }
    }
}

/// Takes a shared lock on the lock file in `directory`, so that no member can start there while the returned
/// file is open. Returns `None` if there is no lock file, instead of creating one.
fn lock_shared(directory: &Path) -> Result<Option<fs::File>, DataDirError> {
    let path = directory.join(LOCK);
    let file = match fs::File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(DataDirError::io("open", &path))?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(DataDirError::locked(directory, &file)),
        Err(TryLockError::Error(source)) => Err(DataDirError::io("lock", &path)(source)),
    }
}

fn private_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(path)
}

/// Copies a file or a directory tree. The copies are writable, whatever the permissions of the originals.
fn copy_all(from: &Path, to: &Path) -> Result<(), DataDirError> {
    if !from.is_dir() {
        let mut source = fs::File::open(from).map_err(DataDirError::io("read", from))?;
        let copied = fs::File::create_new(to).and_then(|mut target| io::copy(&mut source, &mut target));
        return copied.map(drop).map_err(DataDirError::io("write the temporary copy", to));
    }
    private_directory(to).map_err(DataDirError::io("create", to))?;
    for entry in fs::read_dir(from).map_err(DataDirError::io("list", from))? {
        let name = entry.map_err(DataDirError::io("list", from))?.file_name();
        if name != crate::data_dir::LOST_AND_FOUND {
            copy_all(&from.join(&name), &to.join(&name))?;
        }
    }
    Ok(())
}
