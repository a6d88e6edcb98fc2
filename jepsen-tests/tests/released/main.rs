//! Backward compatibility: the current build still reads each release's data, and keeps the last release's
//! interfaces and output.
//!
//! jepsen-tests/released holds the fixtures recorded from each release, and the exceptions. Its README.md
//! explains how they are generated.

mod api;
mod exceptions;
mod interface;
mod recording;
mod stored;

use std::path::{Path, PathBuf};

use jepsen_tests::cluster::Released;

/// The release whose interfaces this build must keep.
const LAST: &str = Released::VERSION;
/// The releases whose data this build must open.
const RELEASES: [&str; 10] =
    ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0", LAST];

/// Returns the path of one of a release's fixtures.
fn released(release: &str, file: &str) -> PathBuf {
    directory().join(release).join(file)
}

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released")
}

fn read(release: &str, file: &str) -> String {
    let path = released(release, file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
