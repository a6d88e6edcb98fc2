//! Durable file operations for the steps of a move, and a way to try them beforehand.
//!
//! Root runs most of these steps, but ZooKeeper and the member do not run as root. So whatever root creates goes to
//! the owner of the directory that it is created in.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

use crate::{Error, Result};

/// The name of a temporary file. ZooKeeper would read one whose name starts like a log's, and a member ignores names
/// with this ending.
const TEMPORARY: &str = "quorate.tmp";

/// Reads a JSON file, if it exists.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| Error::in_file(path, error)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(Error::in_file(path, error)),
    }
}

/// Returns whether both paths lead to one file, through whichever links or mounts.
pub fn is_same(first: &Path, second: &Path) -> bool {
    let identify = |path: &Path| path.metadata().map(|file| (file.dev(), file.ino())).ok();
    identify(first).is_some_and(|first| Some(first) == identify(second))
}

/// Returns the paths of a directory's entries.
pub fn list(directory: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
}

/// Creates a file with these permission bits, and makes its contents durable.
pub fn create(path: &Path, mode: u32, fill: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    // A member's umask must not hide its records from ZooKeeper's tools.
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode))?;
    fill(&file)?;
    give_to_owner(path)?;
    file.sync_all()
}

/// Creates a directory, unless it exists.
pub fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir(path)?;
    give_to_owner(path)?;
    sync_directory(&path.with_file_name("."))
}

/// Replaces a file atomically.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_with_mode(path, 0o644, bytes)
}

/// Replaces a file atomically, with these permission bits.
pub fn replace_with_mode(path: &Path, mode: u32, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_file_name(TEMPORARY);
    remove_if_present(&temporary)?;
    create(&temporary, mode, |mut file| file.write_all(bytes))?;
    rename(&temporary, path)
}

fn give_to_owner(path: &Path) -> io::Result<()> {
    copy_owner(&path.with_file_name("."), path)
}

/// Gives `path` to the owner of `model`, if it belongs to root.
pub fn copy_owner(model: &Path, path: &Path) -> io::Result<()> {
    let owner = model.metadata()?;
    if path.metadata()?.uid() == 0 {
        lchown(path, Some(owner.uid()), Some(owner.gid()))?;
    }
    Ok(())
}

/// Moves `paths` into `directory`, durably.
pub fn move_into(directory: &Path, paths: &[PathBuf]) -> io::Result<()> {
    for path in paths {
        fs::rename(path, directory.join(path.file_name().unwrap_or_default()))?;
    }
    sync_directory(directory)?;
    paths.first().map_or(Ok(()), |path| sync_directory(&path.with_file_name(".")))
}

/// Tries whether entries can be created in `directory`, and those of `files` that exist can be moved there. It leaves
/// everything as it was.
pub fn try_moving(directory: &Path, files: &[PathBuf]) -> Result {
    let probe = directory.join(format!("quorate-{}.tmp", std::process::id()));
    let failed = |error| Error::in_file(directory, error).with_hint("let this user write to that directory");
    fs::create_dir_all(&probe).map_err(failed)?;
    let mut files = files.iter().filter(|file| file.symlink_metadata().is_ok_and(|found| !found.is_dir()));
    let tried = files.try_for_each(|file| {
        try_rename(file, &probe).map_err(|error| {
            Error::in_file(file, format_args!("cannot be renamed: {error}"))
                .with_hint("check its owner and attributes, and that it is no mount point")
        })
    });
    fs::remove_dir_all(&probe).map_err(failed)?;
    tried
}

fn try_rename(file: &Path, probe: &Path) -> io::Result<()> {
    // A file cannot replace a directory, but the kernel checks the mounts, permissions and attributes first.
    if let Err(error) = fs::rename(file, probe)
        && error.kind() != ErrorKind::IsADirectory
    {
        return Err(error);
    }
    // Only a link reveals that the file itself is a mount point. It may fail for other, harmless reasons.
    let link = probe.join("link");
    match fs::hard_link(file, &link) {
        Ok(()) => fs::remove_file(link),
        Err(error) if error.kind() == ErrorKind::CrossesDevices => Err(ErrorKind::ResourceBusy.into()),
        Err(_) => Ok(()),
    }
}

/// Renames `path`, if it exists, to an unused name that ends in `.old-N`. Returns the new path.
pub fn set_aside(path: &Path) -> io::Result<Option<PathBuf>> {
    let unused = unused_name(path);
    path.exists().then(|| rename(path, &unused).map(|()| unused)).transpose()
}

/// Returns `path` with the first suffix `.old-N` that no file has.
pub fn unused_name(path: &Path) -> PathBuf {
    let mut names = (1..u64::MAX).map(|number| path.with_added_extension(format!("old-{number}")));
    names.find(|name| name.symlink_metadata().is_err()).expect("a directory has fewer entries")
}

pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| path.parent().map_or(Ok(()), sync_directory)),
    }
}

/// Renames durably within one directory.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent().map_or(Ok(()), sync_directory)
}

/// Makes the entries of a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
