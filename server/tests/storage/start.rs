//! Tests member startup. An interrupted first startup can be retried, and a directory that has lost its
//! contents is never mistaken for a new one.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_config::{Config, Settings};
use quorate_consensus::snapshots::recover::survivor;
use quorate_consensus::snapshots::restore::{Target, restore};
use quorate_consensus::startup::{self, Disk, Opened, SegmentSizes, StorageError};
use quorate_core::state::State;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_storage::checkpoint::{Checkpointer, WorkMode};
use quorate_storage::files::{DiskFiles, File, Files, create_durable_directory};
use quorate_storage::log_store::{LogOptions, LogStore, OpenMode, WriterMode};
use quorate_storage::snapshot_store::SnapshotStore;
use quorate_testing::{Fault, MemoryCheckpoints, MemoryFiles};

use crate::support::{Rng, append, block_on, entry};
use crate::tree::TestTree;

fn config(directory: &Path) -> Config {
    let settings = Settings {
        member_id: Some(1),
        data_dir: Some(directory.into()),
        client_listen: Some("1:7400".into()),
        peer_listen: Some("1:7401".into()),
        http_listen: Some("1:7480".into()),
        ..Settings::default()
    };
    settings.into_config().expect("complete")
}

fn disk(files: impl Files) -> Disk {
    Disk {
        files: Arc::new(files),
        checkpoints: Arc::new(MemoryCheckpoints::new()),
        writer: WriterMode::Inline,
        work: WorkMode::Inline,
        // Make the preallocation large enough to take several writes.
        segments: Some(SegmentSizes { segment_bytes: 1 << 20, growth_bytes: 128 << 10 }),
    }
}

fn start(disk: &Disk, directory: &Path, is_new: bool) -> Result<Opened, StorageError> {
    startup::open(&config(directory).replica, disk, is_new, &Metrics::new(), 0)
}

/// A file system that simulates a process kill after a set number of operations.
#[derive(Clone)]
struct KillableFiles {
    files: MemoryFiles,
    left: Arc<AtomicU64>,
    /// Whether to simulate a file system on which a file's name can become durable before its contents. If
    /// set, creating, renaming or removing a file automatically syncs the parent directory.
    are_names_first: bool,
}

struct KillableFile(Arc<dyn File>, KillableFiles);

impl KillableFiles {
    fn live(&self) -> io::Result<()> {
        let left = self.left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        left.map(drop).map_err(|_| io::Error::other("killed"))
    }

    fn named(&self, path: &Path) -> io::Result<()> {
        match path.parent() {
            Some(directory) if self.are_names_first => self.files.sync_directory(directory),
            _ => Ok(()),
        }
    }
}

impl Files for KillableFiles {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.live()?;
        self.files.create_directory(path)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.files.list(directory)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.live()?;
        let file = self.files.create(path)?;
        self.named(path)?;
        Ok(Arc::new(KillableFile(file, self.clone())))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(KillableFile(self.files.open(path)?, self.clone())))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.live()?;
        self.files.rename(from, to)?;
        self.named(to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.live()?;
        self.files.remove(path)?;
        self.named(path)
    }

    fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.live()?;
        self.files.remove_directory(path)
    }

    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.live()?;
        self.files.sync_directory(path)
    }
}

impl File for KillableFile {
    fn length(&self) -> io::Result<u64> {
        self.0.length()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.1.live()?;
        self.0.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.1.live()?;
        self.0.sync()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Killed,
    PowerLost,
    PowerLostButNames,
}

#[test]
fn a_first_startup_interrupted_at_any_point_can_be_retried() {
    let directory = Path::new("/data");
    let mut rng = Rng(1);
    for end in [End::Killed, End::PowerLost, End::PowerLostButNames] {
        for operations in 0.. {
            let files = MemoryFiles::new();
            let left = Arc::new(AtomicU64::new(operations));
            let are_names_first = end == End::PowerLostButNames;
            let killable = KillableFiles { files: files.clone(), left, are_names_first };
            let is_whole = start(&disk(killable), directory, true).is_ok();
            if end != End::Killed {
                files.crash(|| rng.below(2) == 0);
            }
            // The crash may have come before or after the bootstrap was recorded, so startup must succeed
            // both as a new member and as an existing one.
            for is_new in [true, true, false] {
                start(&disk(files.clone()), directory, is_new)
                    .unwrap_or_else(|error| panic!("{end:?} after {operations} operations: {error}"));
            }
            if is_whole {
                assert!(operations > 8, "creating a log must take more than {operations} operations");
                break;
            }
        }
    }
}

#[test]
fn the_name_of_a_relative_directory_is_synced() {
    let files = MemoryFiles::new();
    files.inject(Fault::SyncFails);
    let error = create_durable_directory(&files, Path::new("data")).expect_err("the sync fails");
    assert!(error.to_string().contains("not synced"), "{error}");
}

#[test]
fn a_first_startup_rejects_an_emptied_first_segment() {
    let directory = Path::new("/data");
    let files = MemoryFiles::new();
    start(&disk(files.clone()), directory, true).map(drop).expect("fresh");
    let segment = directory.join("log/log-0000000000000001.seg");
    let length = files.contents(&segment).expect("the segment exists").len();
    for bytes in [Vec::new(), vec![0; 64], vec![0; length]] {
        files.overwrite(&segment, bytes);
        assert!(start(&disk(files.clone()), directory, true).is_err());
    }
}

#[test]
fn a_member_with_a_shortened_log_does_not_start_but_can_be_recovered() {
    let scratch = tempfile::tempdir().expect("the directory is created");
    let home = scratch.path().join("home");
    let replica = config(&home).replica;
    let target = Target::open(&replica, scratch.path()).expect("the directory is created");
    target.write(&Environment::system(), State::new(), 7).expect("the write succeeds");
    let options = LogOptions { writer: WriterMode::Inline, ..LogOptions::new(home.join("log")) };
    let (mut log, _) = LogStore::open(options, OpenMode::Existing).expect("the log is valid");
    append(&mut log, [entry(1, 2, 10_000)]).expect("the write succeeds");
    drop(log);
    let segment = std::fs::File::options().write(true).open(home.join("log/log-0000000000000001.seg"));
    segment.and_then(|file| file.set_len(4096)).expect("truncated");

    let error = start(&Disk::real(), &home, false).map(drop).expect_err("a synced entry is lost").to_string();
    assert!(error.contains("quorate cluster replace") && error.contains("quorated recover"), "{error}");
    assert_eq!(survivor(&home, None).expect("the rest is valid").log_end.index, 1);
}

#[test]
fn a_restore_that_fails_after_its_checkpoint_can_be_repeated() {
    let scratch = tempfile::tempdir().expect("the directory is created");
    let home = scratch.path().join("home");
    let (replica, environment) = (config(&home).replica, Environment::system());
    let open = || Target::open(&replica, scratch.path()).expect("the directory is empty");
    let obstructed = open();
    // A file takes the place of the log's directory, which is created after the checkpoint.
    std::fs::write(home.join("log"), "").expect("written");
    obstructed.write(&environment, State::new(), 7).expect_err("the log cannot be created");
    assert!(!home.join("checkpoint").exists(), "the failed restore has left its files");
    open().write(&environment, State::new(), 7).expect("the write succeeds");
}

#[test]
fn a_restored_member_whose_checkpoint_is_damaged_does_not_start_empty() {
    let scratch = tempfile::tempdir().expect("the directory is created");
    let tree = Arc::new(TestTree::new());
    tree.change(300);
    let store = MemoryCheckpoints::new();
    let checkpointer = Checkpointer::start(Arc::new(store.clone()), WorkMode::Inline).expect("no thread");
    block_on(checkpointer.checkpoint(tree.clone())).expect("the write succeeds");
    let files = SnapshotStore::open(Arc::new(DiskFiles), scratch.path().join("snapshots")).expect("opened");
    let snapshot = files.build(&store, 0, 0).expect("built").path;

    let home = scratch.path().join("home");
    let restored =
        restore(&config(&home).replica, &snapshot, &Environment::system()).expect("the data is valid");
    let opened = start(&Disk::real(), &home, false).expect("the data is valid");
    assert_eq!((opened.state.counts().znodes, opened.applied_index), (restored.znodes, 1));
    drop(opened);

    let checkpoints = std::fs::read_dir(home.join("checkpoint")).expect("a directory");
    let databases = checkpoints.map(|entry| entry.expect("readable").path().join("db"));
    let databases: Vec<_> = databases.filter(|path| path.exists()).collect();
    assert_eq!(databases.len(), 1, "{databases:?}");
    std::fs::write(&databases[0], "").expect("written");
    let Err(error) = start(&Disk::real(), &home, false) else {
        panic!("the member started with an empty state")
    };
    assert!(error.to_string().contains("home"), "{error}");
}
