//! What the steps of a move see of a member's data directory, and how they end its use.
//!
//! A directory whose data is outdated gets a *tombstone*, a file that stops every start. Removing the directory would
//! not do: a service that is still enabled would bootstrap an empty cluster there after the next reboot.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::disk::{create_directory, list, move_into, replace, unused_name};
use crate::{Error, Result};

const BOOTSTRAP_FILE: &str = "founding";
/// The bootstrap file in a copy that `migrate finish` has not released yet.
pub const PENDING: &str = "founding.pending";
/// The bootstrap file in the directory that `migrate finish` has moved the member out of.
pub const MOVED: &str = "founding.moved";
/// The subdirectory for the data of former members, which every release ignores.
pub const REMOVED: &str = "removed";
const LOCK: &str = "LOCK";

/// Why a member's data is outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tombstone {
    /// By `migrate reset`.
    Discarded,
    /// By `migrate back`.
    Returned,
}

impl Tombstone {
    const ALL: [Tombstone; 2] = [Tombstone::Discarded, Tombstone::Returned];

    pub fn find(directory: &Path) -> Option<Tombstone> {
        Tombstone::ALL.into_iter().find(|tombstone| directory.join(tombstone.name()).exists())
    }

    /// Adds this tombstone, unless the directory has no data that could start.
    pub(crate) fn write(self, directory: &Path) -> Result {
        if !is_used(directory) {
            return Ok(());
        }
        let text = "This data is outdated, because ZooKeeper may have run since. This file keeps quorated from serving it.\n";
        replace(&directory.join(self.name()), text.as_bytes())
            .map_err(|error| Error::in_file(directory, error))
    }

    fn name(self) -> &'static str {
        match self {
            Tombstone::Discarded => "discarded-by-reset",
            Tombstone::Returned => "returned-to-zookeeper",
        }
    }
}

/// Returns whether the directory belongs to a member that was admitted to a cluster, even if its files are damaged.
pub fn has_data(directory: &Path) -> bool {
    match fs::read_to_string(directory.join(BOOTSTRAP_FILE)) {
        Ok(text) => !text.lines().any(|line| line == "member false"),
        Err(_) => directory.join("log").exists() && !directory.join("unfinished-restore").exists(),
    }
}

/// Returns whether the directory is known to have no data. That of another user may only be unreadable.
pub(super) fn is_gone(directory: &Path) -> bool {
    directory.join(BOOTSTRAP_FILE).try_exists().is_ok() && !has_data(directory)
}

/// Returns whether the data in `directory` is an outdated copy of a member that now has another directory.
pub fn has_left(directory: &Path) -> bool {
    directory.join(MOVED).exists()
}

/// Returns whether the directory has a copy that `migrate finish` has not released yet.
pub fn is_pending(directory: &Path) -> bool {
    directory.join(PENDING).exists()
}

/// Returns whether a member has started in this directory. Nothing else may be marked or cleared.
pub(super) fn is_used(directory: &Path) -> bool {
    let has_identity =
        [BOOTSTRAP_FILE, PENDING, MOVED, "log.synced"].iter().any(|name| directory.join(name).exists());
    has_identity || Tombstone::find(directory).is_some()
}

/// Keeps a member from starting in `directory` until the result is dropped. Fails if one is running.
pub(super) fn lock(directory: &Path) -> Result<Option<File>> {
    let file = match File::open(directory.join(LOCK)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Error::in_file(directory, error).with_hint("run the command as root")),
    };
    if file.try_lock_shared().is_err() {
        return Err(Error::conflict(format!("the member on {} is running", directory.display())).with_hint(
            "stop all members first, or use `quorate migrate back --retire`, which loses nothing",
        ));
    }
    Ok(Some(file))
}

/// Returns the admin socket, unless this user cannot reach it or the member runs without one.
pub(crate) fn socket(directory: &Path) -> Option<PathBuf> {
    let socket = std::path::absolute(directory.join("admin.sock")).ok()?;
    (has_data(directory) && (socket.exists() || lock(directory).is_ok())).then_some(socket)
}

/// Makes a directory with a tombstone usable for a new member, without renaming it: it may be a mount point. Returns
/// the subdirectory that has the old data. The entries named in `spared` stay.
pub fn clear(directory: &Path, spared: &[&str]) -> io::Result<PathBuf> {
    let kept = unused_name(&directory.join(REMOVED).join("quorate"));
    create_directory(&directory.join(REMOVED))?;
    create_directory(&kept)?;
    let mut paths = list(directory)?;
    paths.retain(|path| ![LOCK, REMOVED, "lost+found"].iter().chain(spared).any(|name| path.ends_with(name)));
    let is_tombstone =
        |path: &PathBuf| Tombstone::ALL.iter().any(|tombstone| path.ends_with(tombstone.name()));
    let (tombstones, data): (Vec<_>, Vec<_>) = paths.into_iter().partition(is_tombstone);
    // The tombstones go last, so that no member starts from a part of the data.
    move_into(&kept, &data)?;
    move_into(&kept, &tombstones)?;
    Ok(kept)
}
