//! Keeps other users from reading a data directory, which holds all values, whatever their ACLs say.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::Mode;

/// The bits that Kubernetes sets on a volume with an `fsGroup`: set-group-ID, and write access for the group.
const SHARED_WITH_GROUP: u32 = 0o2020;
/// How deep a member's own files lie.
const DEPTH_MAX: usize = 4;

/// Removes other users' access from everything in `directory`, and from all files that this process creates later.
pub(crate) fn protect(directory: &Path) -> io::Result<()> {
    // The next pod may run as another user, which has only the group in common with this one.
    let keeps_group = directory.metadata()?.mode() & SHARED_WITH_GROUP == SHARED_WITH_GROUP;
    let denied = if keeps_group { 0o007 } else { 0o077 };
    rustix::process::umask(Mode::from_raw_mode(denied));
    restrict(directory, denied, 0);
    Ok(())
}

/// A failure does not stop the member. It is usual for a mount point that belongs to root, whose contents are still
/// protected, and for damaged files, which the member reports when it opens them.
fn restrict(path: &Path, denied: u32, depth: usize) {
    let Ok(found) = path.metadata() else { return };
    if found.mode() & denied != 0
        && let Err(error) = fs::set_permissions(path, Permissions::from_mode(found.mode() & 0o7777 & !denied))
        && found.is_file()
    {
        tracing::warn!(%error, "cannot keep other users from reading {}", path.display());
    }
    if !found.is_dir() || depth == DEPTH_MAX {
        return;
    }
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        // The log and the checkpoint may be links to other disks. Any other link may lead to files that are not ours.
        let is_own_link =
            depth == 0 && ["log", "checkpoint", "snapshots"].iter().any(|name| entry.file_name() == *name);
        if is_own_link || !entry.path().is_symlink() {
            restrict(&entry.path(), denied, depth + 1);
        }
    }
}
