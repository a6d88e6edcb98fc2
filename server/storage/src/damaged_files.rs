//! Damaged files that have been set aside.
//!
//! They go into a subdirectory `damaged-<number>` of their own directory, which may be a mount point.

use std::io;
use std::path::{Path, PathBuf};

use crate::files::{Files, ignore_missing};

const PREFIX: &str = "damaged-";

/// Returns the path of a subdirectory.
pub fn path(directory: &Path, number: u32) -> PathBuf {
    directory.join(format!("{PREFIX}{number}"))
}

/// Returns the numbers of the subdirectories.
fn numbers(files: &dyn Files, directory: &Path) -> io::Result<Vec<u32>> {
    let names = ignore_missing(files.list(directory))?;
    Ok(names.iter().filter_map(|name| name.strip_prefix(PREFIX)?.parse().ok()).collect())
}

/// Returns the subdirectories that can be listed, beginning with the latest.
pub fn newest_first(files: &dyn Files, directory: &Path) -> Vec<PathBuf> {
    let mut numbers = numbers(files, directory).unwrap_or_default();
    numbers.sort_unstable();
    numbers.into_iter().rev().map(|number| path(directory, number)).collect()
}

/// Returns a number above those in use.
pub fn next_number(files: &dyn Files, directory: &Path) -> io::Result<u32> {
    Ok(numbers(files, directory)?.into_iter().max().unwrap_or(0) + 1)
}

/// Deletes all subdirectories. Call this only while the member has an intact copy of the data.
pub fn remove_all(files: &dyn Files, directory: &Path) -> io::Result<()> {
    for path in numbers(files, directory)?.into_iter().map(|number| path(directory, number)) {
        files.remove_directory(&path)?;
        tracing::info!(path = %path.display(), "removed damaged files that a repair has replaced");
    }
    Ok(())
}

/// Durably moves the selected entries of `directory` to `target`, which is created if necessary.
pub fn move_files(
    files: &dyn Files,
    directory: &Path,
    target: &Path,
    is_selected: impl Fn(&str) -> bool,
) -> io::Result<()> {
    files.create_directory(target)?;
    for name in files.list(directory)?.iter().filter(|name| is_selected(name)) {
        files.rename(&directory.join(name), &target.join(name))?;
    }
    files.sync_directory(target)?;
    files.sync_directory(directory)
}
