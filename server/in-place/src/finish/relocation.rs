//! Moves a stopped member's data directory, also to another disk, so that never two copies can start.
//!
//! A directory that has files but no bootstrap file cannot start. That file changes sides in three steps:
//!
//! ```text
//!            old directory       new directory
//! copy       founding            founding.pending, then the data      a second run copies again
//! commit     founding.moved      founding.pending                     a second run completes
//! complete   founding.moved      founding
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use quorate_migrate::in_place::member_dir::{self, MOVED, PENDING, REMOVED, Tombstone, has_left};
use quorate_migrate::in_place::rename;
use quorate_migrate::{Error, Result};
use quorate_storage::bootstrap_file::{self, IncarnationId, NAME};
use quorate_storage::data_dir::{DataDirLock, LOCK, LOST_AND_FOUND, lock_data_dir};
use quorate_storage::files::{DiskFiles, TEMPORARY_ENDING, replace_whole};

use super::owner::Owner;
use crate::preflight::{check_space, check_writable};

/// The entries of a data directory that are neither copied nor removed as data.
const SPECIAL: [&str; 5] = [NAME, PENDING, LOCK, LOST_AND_FOUND, REMOVED];

pub struct Relocation {
    from: PathBuf,
    pub to: PathBuf,
}

impl Relocation {
    /// Checks that the data can move, or that an earlier run has moved it to the same directory.
    pub fn new(from: PathBuf, to: PathBuf, reserve_bytes: u64) -> Result<Relocation> {
        let relocation = Relocation { from, to };
        let Relocation { from, to } = &relocation;
        let (old, new) = (from.display(), to.display());
        let Some(own) = incarnation(from, if has_left(from) { MOVED } else { NAME }) else {
            let error = Error::conflict(format!("{old} has no member's data"));
            return Err(error.with_hint("start the member, and wait until it serves clients"));
        };
        if has_left(from) {
            if [NAME, PENDING].iter().all(|name| incarnation(to, name) != Some(own)) {
                let error = Error::conflict(format!("the data in {old} has moved already, but not to {new}"));
                return Err(error.with_hint(format!(
                    "pass the same --data-dir as before. If that data is lost, remove {old}"
                )));
            }
            return Ok(relocation);
        }
        check_writable(from)?;
        if from != to {
            let is_resumed = incarnation(to, PENDING) == Some(own);
            let is_empty = data_in(to).map_err(|error| Error::in_file(to, error))?.is_empty()
                && to.join(PENDING).metadata().ok().is_none_or(|file| file.len() == 0);
            let is_unused = !to.join(NAME).exists() && (is_resumed || is_empty);
            // The outdated data of an earlier move makes way.
            if to.starts_with(from) || !is_unused && Tombstone::find(to).is_none() {
                let error = Error::conflict(format!("{new} is not an empty directory outside {old}"));
                return Err(
                    error.with_hint("pass another --data-dir, or empty this one if its data is outdated")
                );
            }
            check_writable(to)?;
            let bytes = size_of(from);
            let freed = if is_resumed { size_of(to) } else { 0 };
            check_space(to, reserve_bytes, 0, bytes.saturating_sub(freed))?;
        }
        Ok(relocation)
    }

    /// Copies the data. No member can start in either directory until the result is dropped.
    pub fn copy(&self, owner: &Owner) -> Result<Vec<DataDirLock>> {
        let Relocation { from, to } = self;
        let lock = |directory: &Path| {
            lock_data_dir(directory).map_err(|error| {
                Error::conflict(error.to_string())
                    .with_hint("stop one member at a time, when `quorate cluster can-stop` agrees")
            })
        };
        let failed = |error: io::Error| {
            Error::other(format!("cannot copy {} to {}: {error}", from.display(), to.display()))
        };
        let mut locks = vec![lock(from)?];
        if from != to {
            owner.create_directory(to).map_err(failed)?;
            locks.push(lock(to)?);
            let copy = || {
                // This comes first, so that an earlier move's unit never finds the directory empty.
                replace_whole(&DiskFiles, &to.join(PENDING), &fs::read(from.join(NAME))?)?;
                if Tombstone::find(to).is_some() {
                    member_dir::clear(to, &[PENDING])?;
                }
                for path in data_in(to)? {
                    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
                }
                let mut paths = data_in(from)?.into_iter();
                paths.try_for_each(|path| owner.copy(&path, &to.join(path.file_name().unwrap_or_default())))
            };
            copy().map_err(failed)?;
        }
        owner.give(to).map_err(failed)?;
        Ok(locks)
    }

    /// Keeps the old directory from starting. This is the first step that a second run does not undo.
    pub fn commit(&self) -> Result {
        if self.from == self.to {
            return Ok(());
        }
        rename(&self.from.join(NAME), &self.from.join(MOVED))
            .map_err(|error| Error::in_file(&self.from, error))
    }
}

/// Lets the new directory start.
pub fn complete(to: &Path) -> Result {
    if to.join(NAME).exists() {
        return Ok(());
    }
    rename(&to.join(PENDING), &to.join(NAME)).map_err(|error| Error::in_file(to, error))
}

/// Returns the incarnation id in a copy of a member's bootstrap file.
fn incarnation(directory: &Path, name: &str) -> Option<IncarnationId> {
    let record = bootstrap_file::parse(&fs::read_to_string(directory.join(name)).ok()?).ok()?;
    record.is_member.then_some(record.incarnation_id)
}

fn data_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    if !directory.exists() {
        return Ok(Vec::new());
    }
    let mut paths =
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !SPECIAL.iter().any(|name| path.ends_with(name)));
    paths.retain(|path| !path.to_string_lossy().ends_with(TEMPORARY_ENDING));
    Ok(paths)
}

/// Estimates the size of a directory tree, in which a running member may be deleting files.
fn size_of(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size_of(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}
