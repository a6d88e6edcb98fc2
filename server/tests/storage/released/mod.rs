//! Tests that logs, snapshots and peer messages from released builds decode and re-encode unchanged.
//!
//! The fixtures and their expected values are in jepsen-tests/released.

mod logs;
mod peers;
mod snapshot;

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

/// The release whose members can form a cluster with this build.
const LAST: &str = "0.9.1";
/// The releases whose files this build must read.
const RELEASES: [&str; 10] =
    ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", LAST];

/// Returns the path of a release's fixture file.
fn released(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../jepsen-tests/released").join(release).join(file)
}

/// Extracts the directory `directory` from a release's fixture archive.
fn unpack(release: &str, archive: &str, directory: &str) -> TempDir {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(released(release, archive)).arg("-C").arg(temporary.path()).arg(directory);
    assert!(tar.status().expect("tar runs").success(), "{tar:?}");
    temporary
}
