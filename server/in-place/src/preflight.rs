//! The checks that a new member makes before it agrees to a move, and so before any server is fenced.
//! `quorate migrate check` calls the same functions.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_config::Config;
use quorate_consensus::bootstrap;
use quorate_core::text::human::size;
use quorate_migrate::in_place::{Directory, Loaded};
use quorate_migrate::{Error, Result};
use quorate_runtime::memory;
use quorate_storage::checkpoint::DiskBudget;
use quorate_storage::files::DiskFiles;
use rustix::fs::{Access, access};

/// Returns why the member could not use its own directory, or fence ZooKeeper's.
pub fn directory_problems(config: &Config, directory: &Directory) -> Vec<Error> {
    let (own, mut problems) = (resolve(&config.replica.data_dir), Vec::new());
    let theirs = || directory.log_dir.iter().chain([&directory.data_dir]).map(|path| resolve(path));
    let unusable = |problem: String| {
        Error::conflict(problem).with_hint("pass a new directory, such as DIRECTORY/quorate, as --data-dir")
    };
    if theirs().any(|path| path.starts_with(&own))
        || directory.fenced_directories().any(|path| own.starts_with(resolve(&path)))
    {
        problems.push(unusable(format!("data_dir {} is shared with ZooKeeper's files", own.display())));
    } else if let Err(error) = bootstrap::check_directory(&config.replica) {
        problems.push(unusable(error.to_string()));
    }
    if config.audit_log.as_ref().is_some_and(|(path, _)| resolve(path).starts_with(&own)) {
        let problem =
            format!("audit_log is in data_dir {}, which must be empty at the first start", own.display());
        problems.push(Error::conflict(problem).with_hint("pass another --audit-log"));
    }
    let written = directory.fenced_directories().chain([directory.data_dir.clone(), own]);
    problems.extend(written.filter_map(|path| check_writable(&path).err()));
    problems
}

/// Checks that the leader would accept the whole import if this member led. The data is stored twice, in the log and
/// in a checkpoint.
pub fn check_disk(config: &Config, loaded: Option<&Loaded>) -> Result {
    let bytes = loaded.map_or(0, Loaded::bytes);
    check_space(&config.replica.data_dir, config.replica.disk_reserve_bytes, bytes, 2 * bytes)
}

/// Checks that a member with `live` bytes of data keeps its reserve after `written` more bytes in `directory`.
pub fn check_space(directory: &Path, reserve_bytes: u64, live: u64, written: u64) -> Result {
    let budget = DiskBudget::new(Arc::new(DiskFiles), nearest(directory), reserve_bytes);
    let needed = budget.reserve(live).saturating_add(written);
    if budget.free() >= needed {
        return Ok(());
    }
    let (path, free, needed) = (directory.display(), size(budget.free()), size(needed));
    Err(Error::conflict(format!(
        "the disk of {path} has {free} free, but the data and disk_reserve_mb need {needed}"
    ))
    .with_hint("free some space, use another disk, or lower disk_reserve_mb"))
}

/// Checks that the leader would not reject writes for lack of memory. Call this while the data is loaded.
pub fn check_memory() -> Result {
    let Some(memory) = memory::available().filter(|memory| memory.is_low()) else { return Ok(()) };
    Err(Error::conflict(format!(
        "only {} of memory are free, so the import would be rejected",
        size(memory.free)
    ))
    .with_hint("give the member more memory"))
}

/// Checks that this user can create files in `directory`, or create it.
pub fn check_writable(directory: &Path) -> Result {
    // With a trailing dot, a file in place of the directory fails too.
    access(nearest(directory).join("."), Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
        Error::other(format!("cannot write to {}: {error}", directory.display()))
            .with_hint("give that directory to the user that runs this command")
    })
}

/// Returns `path` or its closest ancestor that exists.
pub fn nearest(path: &Path) -> PathBuf {
    path.ancestors().find(|path| path.exists()).unwrap_or(Path::new(".")).into()
}

/// Returns the absolute form of `path` without symbolic links. It need not exist.
pub fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let resolved = |ancestor: &Path| {
        let existing = ancestor.canonicalize().ok()?;
        let rest = path.strip_prefix(ancestor).ok()?;
        Some(existing.components().chain(rest.components()).collect())
    };
    path.ancestors().find_map(resolved).unwrap_or_else(|| path.clone())
}
