//! Tests that the server's panic hook aborts the process. The exception is a panic in sled, the embedded
//! database, while it reads a corrupt checkpoint. That panic unwinds, even in release builds, and the member
//! rebuilds the checkpoint. Each case runs in a child process, because the panic hook is global.

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;

use quorate_consensus::startup::Disk;
use quorate_storage::checkpoint::{Checkpointer, SledCheckpoints, WorkMode, abort_on_panic, load_state};
use quorate_storage::files::DiskFiles;
use quorate_storage::snapshot_store::SnapshotStore;

use crate::checkpoint::open_or_rebuild;
use crate::support::block_on;
use crate::tree::TestTree;

const DIRECTORY: &str = "QUORATE_PANIC_DIRECTORY";
const ABORTED: i32 = 6;
/// The sled segment size that checkpoints use, in bytes.
const SEGMENT: usize = 4 << 20;

fn run(child: &str, directory: &Path) -> ExitStatus {
    Command::new(std::env::current_exe().expect("this program"))
        .args(["--exact", &format!("panics::{child}"), "--ignored", "--nocapture", "--quiet"])
        .env(DIRECTORY, directory)
        .status()
        .expect("a child")
}

fn directory() -> PathBuf {
    PathBuf::from(std::env::var_os(DIRECTORY).expect("run by the parent"))
}

#[test]
#[ignore = "a child of `a_panic_ends_the_process_even_if_it_would_be_caught`"]
fn child_panics() {
    abort_on_panic();
    let thread = std::thread::spawn(|| panic!("deliberate panic"));
    assert!(thread.join().is_err());
}

#[test]
fn a_panic_ends_the_process_even_if_it_would_be_caught() {
    assert_eq!(run("child_panics", Path::new("")).signal(), Some(ABORTED));
}

#[test]
#[ignore = "a child of `a_checkpoint_that_makes_sled_panic_is_rebuilt`"]
fn child_rebuilds() {
    abort_on_panic();
    let home = directory().join("home");
    let error = SledCheckpoints::open(&home).and_then(|store| load_state(&store, &home, 0).map(drop));
    let error = error.expect_err("damaged").to_string();
    assert!(error.contains("sled panicked") && error.contains("quorate cluster replace"), "{error}");
    let none = SnapshotStore::open(Arc::new(DiskFiles), directory().join("snapshots")).expect("opened");
    let opened = open_or_rebuild(&*Disk::real().checkpoints, &home, &none, None, 0).expect("rebuilt");
    assert!(opened.loaded.is_none(), "the state must be rebuilt from the full log");
}

/// Duplicates every segment of sled's log, which violates an assertion in sled.
#[test]
fn a_checkpoint_that_makes_sled_panic_is_rebuilt() {
    let directory = tempfile::tempdir().expect("the directory is created");
    let home = directory.path().join("home");
    let tree = Arc::new(TestTree::new());
    tree.grow(12, 900_000);
    let store = Arc::new(SledCheckpoints::open(&home).expect("opened"));
    let checkpointer = Checkpointer::start(store, WorkMode::Inline).expect("no thread to start");
    block_on(checkpointer.checkpoint(tree)).expect("the write succeeds").expect("something to write");
    drop(checkpointer);
    let current = std::fs::read_to_string(home.join("CURRENT")).expect("readable");
    let log = home.join(current.split(' ').next().expect("a name")).join("db");
    let mut segments = std::fs::read(&log).expect("readable");
    segments.resize(segments.len().next_multiple_of(SEGMENT), 0);
    std::fs::write(&log, [&segments[..], &segments].concat()).expect("written");
    assert!(run("child_rebuilds", directory.path()).success());
    assert!(home.join("damaged-1").exists(), "the damaged checkpoint was moved aside");
}
