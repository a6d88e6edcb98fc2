//! Mounts a small tmpfs on each member's data directory, so that a test can fill it without filling the
//! host's disk. A tmpfs cannot reproduce a power failure; the deterministic simulation covers that.
//!
//! A killed test can leave mounts behind, which a later test removes. To identify them, each mount is named
//! after the range of TCP ports that its test cluster has reserved. If that range is no longer reserved, the
//! mount is stale.

use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

use super::{ClusterError, ports};

const PREFIX: &str = "quorate-jepsen-";
/// The name of the file that [`fill`] writes to use up all free space.
const BALLAST: &str = "ballast";

/// Mounts a tmpfs of `megabytes` MiB on a member's data directory.
pub(super) fn mount(block: u16, id: u64, dir: &Path, megabytes: u64) -> Result<(), ClusterError> {
    std::fs::create_dir_all(dir).map_err(|source| ClusterError::Files { path: dir.into(), source })?;
    let output = Command::new("mount")
        .args(["-t", "tmpfs", "-o"])
        .arg(format!("size={megabytes}m"))
        .arg(format!("{PREFIX}{block}-{id}"))
        .arg(dir)
        .output()
        .map_err(|source| ClusterError::Spawn { program: "mount".into(), source })?;
    match output.status.success() {
        true => Ok(()),
        false => Err(ClusterError::Unsupported(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

/// Unmounts the file systems that killed test runs left behind.
///
/// Each mount is named after the first port of the range that its test cluster has reserved. A mount is stale
/// if that range is no longer reserved. Mounts named after `own` are stale too, because the caller has only
/// just reserved that range.
pub(super) fn sweep(own: u16) {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    for line in mounts.lines() {
        let mut words = line.split(' ');
        let (Some(name), Some(dir)) = (words.next(), words.next()) else { continue };
        let block = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next()?.parse().ok());
        let Some(block) = block else { continue };
        let lock = if block == own { None } else { ports::try_lock(block) };
        if block == own || lock.is_some() {
            let unmounted = Command::new("umount").args(["-l", dir]).status();
            if !unmounted.is_ok_and(|status| status.success()) {
                eprintln!("failed to unmount {dir}");
            }
        }
    }
}

/// Fills the file system that contains `dir` until no space is left.
///
/// # Errors
/// Returns any I/O error other than "no space left".
pub fn fill(dir: &Path) -> io::Result<()> {
    let mut file = std::fs::File::create(dir.join(BALLAST))?;
    // Write large chunks first and then smaller ones, so that no free space remains.
    for piece in [1 << 20, 4096, 64] {
        let bytes = vec![0x5a; piece];
        loop {
            match file.write_all(&bytes) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Frees the space that [`fill`] used.
///
/// # Errors
/// Fails if the ballast file cannot be removed.
pub fn remove_ballast(dir: &Path) -> io::Result<()> {
    std::fs::remove_file(dir.join(BALLAST))
}

/// Removes a directory and its contents, if it exists. A mount point is only emptied.
pub(super) fn empty(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if matches!(error.kind(), io::ErrorKind::ResourceBusy | io::ErrorKind::NotFound) => Ok(()),
        other => other,
    }
}
