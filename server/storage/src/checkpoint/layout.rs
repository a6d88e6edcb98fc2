//! The files of the checkpoint directory, and the CURRENT file, which names the sled directory in use.
//!
//! ```text
//! <directory>/CURRENT                     the name of the current checkpoint, with a checksum
//! <directory>/checkpoint-<number>/        a sled directory: blocks (database.rs)
//! <directory>/checkpoint-run-<n>.qrun     sorted changes over the blocks (runs.rs)
//! <directory>/MANIFEST                    the live runs and the checkpoint's metadata (manifest.rs)
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::database::{Database, sync_directory};
use super::error::CheckpointError;
use super::{manifest, runs};
use crate::damaged_files;
use crate::files::{self, DiskFiles, Files};

pub(super) const CURRENT: &str = "CURRENT";

pub(super) fn remove_unfinished(path: &Path) {
    if let Err(error) = DiskFiles.remove_directory(path) {
        // A warning is enough, because the directory is removed when the store is next opened.
        tracing::warn!(path = %path.display(), %error, "failed to remove an incomplete checkpoint");
    }
}

/// Moves the store's files to a new subdirectory, and returns its path.
pub(super) fn set_aside(directory: &Path) -> io::Result<PathBuf> {
    let is_ours = |name: &str| name == CURRENT || name == manifest::NAME || name.starts_with("checkpoint-");
    let target = damaged_files::path(directory, damaged_files::next_number(&DiskFiles, directory)?);
    damaged_files::move_files(&DiskFiles, directory, &target, is_ours).map(|()| target)
}

pub(super) fn name_of(number: u64) -> String {
    format!("checkpoint-{number:010}")
}

pub(super) fn parse_name(name: &str) -> Option<u64> {
    name.strip_prefix("checkpoint-").filter(|digits| digits.len() == 10)?.parse().ok()
}

/// Returns whether `directory` has a database, which each inspection copies.
pub fn has_database(files: &dyn Files, directory: &Path) -> bool {
    files.list(directory).is_ok_and(|names| names.iter().any(|name| parse_name(name).is_some()))
}

pub(super) fn checkpoints_in(directory: &Path) -> Result<BTreeMap<u64, PathBuf>, CheckpointError> {
    let names = DiskFiles.list(directory).map_err(CheckpointError::io("list", directory))?;
    let found = names.iter().filter_map(|name| Some((parse_name(name)?, directory.join(name))));
    Ok(found.collect())
}

pub(super) fn make_directory(directory: &Path) -> Result<(), CheckpointError> {
    files::create_durable_directory(&DiskFiles, directory).map_err(CheckpointError::io("create", directory))
}

/// Initializes a directory that has no CURRENT file, the file that names the checkpoint database in use.
/// Creates an empty database, writes its name to CURRENT, and returns the database's number. Fails if the
/// directory already holds a committed checkpoint, which means that its CURRENT file was lost.
pub(super) fn begin_first(directory: &Path) -> Result<u64, CheckpointError> {
    for path in checkpoints_in(directory)?.values() {
        // A database without metadata holds no checkpoint and is safe to remove. It is left over from a first
        // startup that crashed before writing the CURRENT file.
        if Database::exists(path) && Database::open(path)?.meta()?.is_some() {
            let what = format!("a checkpoint exists, but the {CURRENT} file is missing");
            return Err(CheckpointError::missing(path, what));
        }
        DiskFiles.remove_directory(path).map_err(CheckpointError::io("remove", path))?;
    }
    Database::open(&directory.join(name_of(1)))?.sync()?;
    sync_directory(directory)?;
    write_current(directory, 1)?;
    Ok(1)
}

pub(super) fn remove_others(directory: &Path, current: u64) -> Result<(), CheckpointError> {
    for (number, path) in checkpoints_in(directory)? {
        if number != current {
            DiskFiles.remove_directory(&path).map_err(CheckpointError::io("remove", &path))?;
        }
    }
    Ok(())
}

/// Moves the runs and the manifest of a full checkpoint out of its sled directory, if they are still there. They
/// overwrite files of the previous checkpoint, so call this only once CURRENT names checkpoint `number`.
pub(super) fn publish_runs(directory: &Path, number: u64) -> Result<(), CheckpointError> {
    let own = directory.join(name_of(number));
    let names = DiskFiles.list(&own).map_err(CheckpointError::io("list", &own))?;
    let runs = names.iter().filter(|name| name.ends_with(runs::ENDING));
    for name in runs.chain(names.iter().filter(|name| *name == manifest::NAME)) {
        let (from, to) = (own.join(name), directory.join(name));
        // Dropping the handle frees the replaced file's space gradually.
        let _replaced = DiskFiles.open(&to);
        DiskFiles.rename(&from, &to).map_err(CheckpointError::io("rename", &from))?;
        sync_directory(directory)?;
        sync_directory(&own)?;
    }
    Ok(())
}

pub(super) fn read_current(files: &dyn Files, directory: &Path) -> Result<Option<u64>, CheckpointError> {
    let path = directory.join(CURRENT);
    let bytes = match files::read_whole(files, &path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(CheckpointError::io("read", &path)(error)),
    };
    let damaged = || CheckpointError::damaged_file(&path, 0, "invalid checkpoint name or checksum");
    let text = String::from_utf8(bytes).map_err(|_| damaged())?;
    let (name, sum) = text.trim_end().split_once(' ').ok_or_else(damaged)?;
    if sum != format!("{:08x}", crc32fast::hash(name.as_bytes())) {
        return Err(damaged());
    }
    parse_name(name).ok_or_else(damaged).map(Some)
}

pub(super) fn write_current(directory: &Path, number: u64) -> Result<(), CheckpointError> {
    let path = directory.join(CURRENT);
    let name = name_of(number);
    let text = format!("{name} {:08x}\n", crc32fast::hash(name.as_bytes()));
    files::replace_whole(&DiskFiles, &path, text.as_bytes()).map_err(CheckpointError::io("write", &path))
}
