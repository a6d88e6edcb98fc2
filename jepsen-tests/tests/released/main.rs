//! What a release stored, answered and offered, today's build stores, answers and offers still.
//!
//! jepsen-tests/released has each release's own word on it, and the exceptions; its README.md says how they are made.

mod api;
mod dialogue;
mod exceptions;
mod face;
mod stored;

use std::path::{Path, PathBuf};

/// The releases whose promises are kept.
const RELEASES: [&str; 2] = ["b77a135", "1ebe57d"];

/// A file that a release left.
fn released(release: &str, file: &str) -> PathBuf {
    folder().join(release).join(file)
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released")
}

fn read(release: &str, file: &str) -> String {
    let path = released(release, file);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
