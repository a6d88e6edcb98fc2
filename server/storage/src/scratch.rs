//! A private temporary directory that does not outlive a killed process for long.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::files::{DiskFiles, Files, TEMPORARY_ENDING};

const PREFIX: &str = "quorate-scratch-";
/// How many names are tried. A name is taken if another directory of this process id still exists.
const NAMES_MAX: u32 = 1000;

/// A directory with mode 0700, which is deleted on drop.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    /// The lock shows other processes that the directory is in use.
    _lock: fs::File,
}

impl Scratch {
    /// Creates a directory in `parent`, after deleting those that killed processes have left there.
    pub fn create(parent: &Path) -> io::Result<Scratch> {
        Scratch::remove_abandoned(parent);
        for number in 0..NAMES_MAX {
            let path = parent.join(format!("{PREFIX}{}-{number}{TEMPORARY_ENDING}", std::process::id()));
            match fs::DirBuilder::new().mode(0o700).create(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => continue,
                created => created?,
            }
            // Until the directory is locked, another process may take it for abandoned.
            if let Some(lock) = lock(&path) {
                return Ok(Scratch { path, _lock: lock });
            }
            let _ = fs::remove_dir(&path);
        }
        Err(io::Error::other("cannot lock a temporary directory"))
    }

    /// Deletes this user's scratch directories in `parent` that no process uses.
    pub fn remove_abandoned(parent: &Path) {
        let names = DiskFiles.list(parent).unwrap_or_default();
        for path in names.iter().filter(|name| name.starts_with(PREFIX)).map(|name| parent.join(name)) {
            if let Some(_lock) = lock(&path) {
                remove(&path);
            }
        }
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

/// Locks the directory at `path`, if it is this user's and is not in use.
fn lock(path: &Path) -> Option<fs::File> {
    let found = fs::symlink_metadata(path).ok()?;
    if !found.is_dir() || found.uid() != rustix::process::geteuid().as_raw() {
        return None;
    }
    let directory = fs::File::open(path).ok()?;
    directory.try_lock().ok()?;
    // The previous holder of the lock may have deleted the directory.
    let is_same = fs::symlink_metadata(path).ok()?.ino() == directory.metadata().ok()?.ino();
    is_same.then_some(directory)
}

fn remove(path: &Path) {
    if let Err(error) = fs::remove_dir_all(path) {
        tracing::warn!(%error, directory = %path.display(), "failed to remove a temporary directory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directories_of_killed_processes_are_removed() {
        let parent = tempfile::tempdir().expect("a directory");
        let in_use = Scratch::create(parent.path()).expect("created");
        let [abandoned, foreign] =
            [format!("{PREFIX}0-0"), "other".into()].map(|name| parent.path().join(name));
        for directory in [&abandoned, &foreign] {
            fs::create_dir(directory).expect("created");
        }

        let second = Scratch::create(parent.path()).expect("created").path().to_owned();
        assert!(in_use.path().exists() && foreign.exists());
        assert!(!abandoned.exists() && !second.exists());
    }
}
