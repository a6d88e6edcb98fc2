//! The bytes of released builds are read, and written the same: logs, snapshot files, messages between members.
//!
//! What a release left is in jepsen-tests/released, with its own word on what it means.

mod logs;
mod peers;
mod snapshot;

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

const RELEASES: [&str; 2] = ["b77a135", "1ebe57d"];

/// A file that a release left.
fn released(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../jepsen-tests/released").join(release).join(file)
}

/// Unpacks what is below `folder` of an archive that a release left.
fn unpack(release: &str, archive: &str, folder: &str) -> TempDir {
    let place = tempfile::tempdir().expect("a temporary folder");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(released(release, archive)).arg("-C").arg(place.path()).arg(folder);
    assert!(tar.status().expect("tar runs").success(), "{tar:?}");
    place
}
