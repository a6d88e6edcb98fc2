//! Tests checkpoints and snapshots. Loading one must either return exactly the state that was saved, or fail
//! with an error that gives the problem, its location and the remedy.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_consensus::startup::Disk;
use quorate_storage::checkpoint::{
    CheckpointError, CheckpointMeta, CheckpointStore, Checkpointer, FrozenSource, SledCheckpoints, WorkMode,
    check_covers_purged, load_state,
};
use quorate_storage::files::DiskFiles;
use quorate_storage::snapshot_store::{
    OpenedCheckpoint, ReceivedSnapshot, SnapshotReceiver, SnapshotStore, UsableCheckpoint,
};
use quorate_testing::{Fault, MemoryCheckpoints, MemoryFiles};

use crate::support::{Rng, block_on, id};
use crate::tree::{Compacting, TestTree, stored};
use bytes::Bytes;

fn label() -> &'static Path {
    Path::new("the store under test")
}

pub fn checkpoint(
    store: Arc<dyn CheckpointStore>,
    tree: &Arc<impl FrozenSource>,
) -> Result<CheckpointMeta, CheckpointError> {
    let checkpointer = Checkpointer::start(store, WorkMode::Inline).expect("no thread to start");
    block_on(checkpointer.checkpoint(tree.clone())).map(|done| done.expect("something to write"))
}

/// Writes small and large checkpoints of a changing tree, and verifies each by loading it.
fn check_round_trips(open: impl Fn() -> Arc<dyn CheckpointStore>) {
    let tree = Arc::new(TestTree::new());
    for commands in [0, 1, 200, 3, 1500, 20, 400] {
        tree.change(commands);
        let expected = (tree.meta(), tree.records());
        let store = open();
        let done = checkpoint(store.clone(), &tree).expect("the write succeeds");
        assert_eq!(done, expected.0);
        drop(store);

        let store = open();
        assert!(stored(store.as_ref()) == expected.1, "the stored records match the frozen state");
        let (state, meta) =
            load_state(store.as_ref(), label(), 0).expect("the data is valid").expect("it exists");
        assert_eq!((state.digest(), meta), (expected.0.digest, expected.0.clone()));
        assert!(state.all_records().eq(expected.1));
        assert_eq!(state.recompute_digest(), state.digest());
    }
}

/// Opens a checkpoint as a start does.
pub fn open_or_rebuild(
    checkpoints: &dyn quorate_storage::checkpoint::CheckpointBackend,
    directory: &Path,
    snapshots: &SnapshotStore,
    log_purged: Option<quorate_storage::types::LogId>,
    index_seed: u64,
) -> Result<OpenedCheckpoint, CheckpointError> {
    UsableCheckpoint::inspect(checkpoints, directory, snapshots, log_purged, index_seed)?
        .open(checkpoints, snapshots)
}

#[test]
fn checkpoints_in_sled_round_trip() {
    let directory = tempfile::tempdir().expect("a directory");
    check_round_trips(|| Arc::new(SledCheckpoints::open(directory.path()).expect("opened")));
}

#[test]
fn checkpoints_too_large_for_one_batch_round_trip() {
    let directory = tempfile::tempdir().expect("a directory");
    let open = || SledCheckpoints::open_sized(directory.path(), 64 << 10, 64 << 10).expect("opened");
    check_round_trips(|| Arc::new(open()));
    let left = std::fs::read_dir(directory.path()).expect("a directory").count();
    assert_eq!(left, open().paths().len(), "only the checkpoint's files remain");
}

#[test]
fn compactions_and_ordinary_checkpoints_can_alternate_while_writes_continue() {
    let directory = tempfile::tempdir().expect("a directory");
    let tree = Arc::new(TestTree::new());
    tree.grow(12, 500_000);
    let store = sled_with(&tree, directory.path());
    let current = || std::fs::read(directory.path().join("CURRENT")).expect("readable");
    // With the largest reserve, the compaction finds no space.
    for reserve in [Some(0), None, Some(u64::MAX), None, Some(u64::MAX), Some(0), Some(0), None] {
        tree.change(100);
        let (expected, before) = (tree.records(), current());
        let done = match reserve {
            Some(reserve) => checkpoint(store.clone(), &Compacting::new(&tree, reserve)),
            None => checkpoint(store.clone(), &tree),
        };
        assert_eq!(current() != before, reserve == Some(0));
        if reserve == Some(u64::MAX) {
            assert!(matches!(done, Err(CheckpointError::Postponed)), "{done:?}");
            continue;
        }
        assert_eq!(store.meta().expect("readable"), Some(done.expect("the write succeeds")));
        assert!(stored(store.as_ref()) == expected);
    }
}

#[test]
fn a_compaction_that_writes_old_values_early_stores_the_frozen_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let tree = Arc::new(TestTree::new());
    tree.grow(600, 40_000);
    let (expected, store) = (tree.records(), SledCheckpoints::open(directory.path()).expect("opens"));
    checkpoint(Arc::new(store), &Compacting::under_load(&tree, 0, 8)).expect("the write succeeds");
    assert!(directory.path().join("checkpoint-run-0001.qrun").exists(), "no record was out of order");
    assert!(stored(&SledCheckpoints::open(directory.path()).expect("opens")) == expected);
}

#[test]
fn checkpoints_in_memory_round_trip() {
    let store = MemoryCheckpoints::new();
    check_round_trips(|| Arc::new(store.clone()));
}

#[test]
fn large_values_stay_in_the_synced_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let tree = Arc::new(TestTree::new());
    tree.grow(60, 900_000);
    let store = Arc::new(SledCheckpoints::open(directory.path()).expect("opened"));
    checkpoint(store, &Compacting::new(&tree, 0)).expect("the write succeeds");
    let current = std::fs::read_to_string(directory.path().join("CURRENT")).expect("readable");
    let blobs = directory.path().join(current.split(' ').next().expect("a name")).join("blobs");
    assert_eq!(std::fs::read_dir(blobs).expect("a directory").count(), 0, "sled never syncs blobs");
}

#[test]
fn a_failed_checkpoint_leaves_the_old_one() {
    let store = MemoryCheckpoints::new();
    let tree = Arc::new(TestTree::new());
    tree.change(50);
    let first = checkpoint(Arc::new(store.clone()), &tree).expect("the write succeeds");
    let before = stored(&store);
    tree.change(100);
    store.fail_next_commit();
    assert!(checkpoint(Arc::new(store.clone()), &tree).is_err());
    assert_eq!(store.meta().expect("the read succeeds"), Some(first));
    assert!(stored(&store) == before);
}

#[test]
fn a_crash_invalidates_uncommitted_checkpoints() {
    let store = MemoryCheckpoints::new();
    let ticket = store.begin().expect("the checkpoint begins");
    let meta = TestTree::new().meta();
    let mut replacement = store.begin_replacement().expect("the checkpoint begins");
    replacement.seal(&meta).expect("the data is valid");
    store.crash();
    assert!(matches!(store.stage(ticket, Vec::new()), Err(CheckpointError::Superseded)));
    assert!(matches!(store.commit(ticket, &meta), Err(CheckpointError::Superseded)));
    assert!(matches!(replacement.finish(), Err(CheckpointError::Superseded)));
    assert_eq!(store.meta().expect("the read succeeds"), None);
}

#[test]
fn a_checkpoint_older_than_the_purged_log_is_rejected() {
    let meta = TestTree::new().meta();
    check_covers_purged(None, None, label()).expect("nothing was purged");
    check_covers_purged(Some(&meta), Some(meta.applied), label())
        .expect("the log continues right after the checkpoint");
    let later = Some(id(1, meta.applied.index + 1));
    for found in [None, Some(&meta)] {
        let error = check_covers_purged(found, later, label()).expect_err("a gap").to_string();
        assert!(error.contains("purged") && error.contains("quorate cluster replace"), "{error}");
    }
}

fn sled_with(tree: &Arc<TestTree>, directory: &Path) -> Arc<SledCheckpoints> {
    let store = Arc::new(SledCheckpoints::open(directory).expect("opened"));
    checkpoint(store.clone(), tree).expect("the write succeeds");
    store
}

fn snapshots(directory: &Path) -> SnapshotStore {
    SnapshotStore::open(Arc::new(DiskFiles), directory.join("snapshots")).expect("opened")
}

/// Builds a snapshot of `tree` and returns it as the chunks that a leader would send to a follower.
fn pieces_of(tree: &Arc<TestTree>) -> Vec<Bytes> {
    let store = MemoryCheckpoints::new();
    checkpoint(Arc::new(store.clone()), tree).expect("the write succeeds");
    let files = SnapshotStore::open(Arc::new(MemoryFiles::new()), "/snapshots").expect("opened");
    let file = files.build(&store, 0, 0).expect("built");
    let mut reader = files.reader(&file.path).expect("the data is valid");
    std::iter::from_fn(|| reader.next_piece().expect("the data is valid")).collect()
}

fn receive(store: &dyn CheckpointStore, pieces: &[Bytes]) -> Result<ReceivedSnapshot, CheckpointError> {
    let mut receiver = SnapshotReceiver::begin(store, &pieces[0], Path::new("a peer"), 0)?;
    for piece in &pieces[1..] {
        receiver.piece(piece.clone())?;
    }
    receiver.finish()
}

#[test]
fn a_snapshot_brings_a_peer_to_the_same_state() {
    let (ours, theirs) = (
        tempfile::tempdir().expect("the directory is created"),
        tempfile::tempdir().expect("the directory is created"),
    );
    let tree = Arc::new(TestTree::new());
    tree.change(3000);
    tree.grow(2, 1_000_000);
    let expected = (tree.meta(), tree.records());
    let store = sled_with(&tree, ours.path());
    let files = snapshots(ours.path());
    let file = files.build(store.as_ref(), 0, 0).expect("built");
    assert_eq!(file.meta, expected.0);
    assert_eq!(files.build(store.as_ref(), 0, 0).expect("the file is reused"), file);
    assert_eq!(files.newest().expect("readable"), Some(file.clone()));

    // The peer has a different state, which the snapshot replaces.
    let other = Arc::new(TestTree::new());
    other.change(700);
    let peer = sled_with(&other, theirs.path());
    let ticket = peer.begin().expect("the checkpoint begins");
    let mut reader = files.reader(&file.path).expect("the data is valid");
    let pieces: Vec<Bytes> = std::iter::from_fn(|| reader.next_piece().expect("the data is valid")).collect();
    assert!(pieces.len() > 3, "{} pieces", pieces.len());
    let received = receive(peer.as_ref(), &pieces).expect("the data is valid");
    let (state, meta) = received.install().expect("the checkpoint is installed");
    assert_eq!((state.digest(), &meta), (expected.0.digest, &expected.0));
    assert!(state.all_records().eq(expected.1.iter().cloned()));
    assert!(stored(peer.as_ref()) == expected.1);
    // A checkpoint begun before the installation belongs to the replaced state, so it cannot commit.
    assert!(matches!(peer.commit(ticket, &other.meta()), Err(CheckpointError::Superseded)));
    drop(peer);
    let peer = SledCheckpoints::open(theirs.path()).expect("opened");
    assert_eq!(peer.meta().expect("the read succeeds"), Some(expected.0));
    assert!(stored(&peer) == expected.1);
    assert!(!theirs.path().join("checkpoint-0000000001").exists(), "the old checkpoint is removed");
}

#[test]
fn older_and_incomplete_snapshot_files_are_removed() {
    let directory = tempfile::tempdir().expect("the directory is created");
    let tree = Arc::new(TestTree::new());
    tree.change(100);
    let store = sled_with(&tree, directory.path());
    let files = snapshots(directory.path());
    let first = files.build(store.as_ref(), 0, 0).expect("built");
    tree.change(100);
    checkpoint(store.clone(), &tree).expect("the write succeeds");
    let second = files.build(store.as_ref(), 0, 0).expect("built");
    assert!(!first.path.exists() && second.path.exists());

    let leftover = directory.path().join("snapshots/snapshot-9.qsnap.tmp");
    std::fs::write(&leftover, b"half").expect("written");
    let files = snapshots(directory.path());
    assert!(!leftover.exists());
    assert_eq!(files.newest().expect("readable"), Some(second.clone()));
    for (purged, is_kept) in [(0, true), (1, false)] {
        files.remove_before(second.meta.applied.index + purged).expect("removed");
        assert_eq!(second.path.exists(), is_kept);
    }
    std::fs::remove_dir(directory.path().join("snapshots")).expect("removed");
    files.build(store.as_ref(), 0, 0).expect("the directory is created again");
    let empty = MemoryCheckpoints::new();
    assert!(matches!(files.build(&empty, 0, 0), Err(CheckpointError::Empty)));
}

#[test]
fn a_snapshot_file_that_would_not_fit_is_not_begun_and_the_missing_space_is_named() {
    let (files, store, tree) = (MemoryFiles::new(), MemoryCheckpoints::new(), Arc::new(TestTree::new()));
    tree.change(100);
    checkpoint(Arc::new(store.clone()), &tree).expect("the write succeeds");
    let snapshots = SnapshotStore::open(Arc::new(files.clone()), "/snapshots").expect("opened");
    files.set_free_bytes(100 << 20);
    let error = snapshots.build(&store, 80 << 20, 32 << 20).expect_err("too large").to_string();
    assert!(error.contains("free up at least 12 MiB"), "{error}");
    files.set_free_bytes(112 << 20);
    let built = snapshots.build(&store, 80 << 20, 32 << 20).expect("the remedy works");
    files.set_free_bytes(0);
    assert_eq!(snapshots.build(&store, 80 << 20, 32 << 20).expect("the file is reused"), built);
}

#[test]
fn a_failed_write_of_a_snapshot_file_leaves_the_old_one() {
    let (files, store) = (MemoryFiles::new(), MemoryCheckpoints::new());
    let tree = Arc::new(TestTree::new());
    tree.change(100);
    checkpoint(Arc::new(store.clone()), &tree).expect("the write succeeds");
    let snapshots = SnapshotStore::open(Arc::new(files.clone()), "/snapshots").expect("opened");
    let first = snapshots.build(&store, 0, 0).expect("built");
    tree.change(100);
    checkpoint(Arc::new(store.clone()), &tree).expect("the write succeeds");
    for fault in [Fault::WriteFails, Fault::SyncFails] {
        files.inject(fault);
        assert!(snapshots.build(&store, 0, 0).is_err(), "{fault:?}");
        assert_eq!(snapshots.newest().expect("readable"), Some(first.clone()));
        let again = SnapshotStore::open(Arc::new(files.clone()), "/snapshots").expect("opened");
        assert_eq!(again.newest().expect("readable"), Some(first.clone()));
    }
    let second = snapshots.build(&store, 0, 0).expect("built");
    files.crash(|| false);
    let again = SnapshotStore::open(Arc::new(files), "/snapshots").expect("opened");
    assert_eq!(again.newest().expect("readable"), Some(second), "the new snapshot survives a crash");
}

/// Truncates a small snapshot file at every length, and flips each of its bits. The reader must reject every
/// such file with an error that gives the file name and offset.
#[test]
fn every_truncation_and_flipped_bit_of_a_snapshot_is_rejected() {
    let (files, store) = (MemoryFiles::new(), MemoryCheckpoints::new());
    let tree = Arc::new(TestTree::new());
    tree.grow(10, 20);
    checkpoint(Arc::new(store.clone()), &tree).expect("the write succeeds");
    let snapshots = SnapshotStore::open(Arc::new(files.clone()), "/snapshots").expect("opened");
    let path = snapshots.build(&store, 0, 0).expect("built").path;
    let good = files.contents(&path).expect("a file");
    let read = |bytes: Vec<u8>, what: &str| {
        files.overwrite(&path, bytes);
        let read = snapshots.reader(&path).and_then(|mut reader| {
            while reader.next_piece()?.is_some() {}
            Ok(())
        });
        let error = read.expect_err(what);
        let text = error.to_string();
        assert!(text.contains(".qsnap"), "{what}: {text}");
        assert!(
            text.contains("offset") || matches!(error, CheckpointError::UnknownFormat { .. }),
            "{what}: {text}"
        );
        assert_eq!(snapshots.newest().expect("corrupt files are skipped"), None, "{what}");
    };
    for length in 0..good.len() {
        read(good[..length].to_vec(), &format!("truncated to {length}"));
    }
    for bit in 0..good.len() * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        read(bad, &format!("bit {bit}"));
    }
    let mut longer = good.clone();
    longer.push(0);
    read(longer, "one trailing byte");
}

#[test]
fn a_corrupt_snapshot_leaves_the_receiver_unchanged() {
    let tree = Arc::new(TestTree::new());
    tree.change(2000);
    tree.grow(3, 900_000);
    let pieces = pieces_of(&tree);
    let directory = tempfile::tempdir().expect("the directory is created");
    let own = Arc::new(TestTree::new());
    own.change(50);
    let expected = (own.meta(), own.records());
    let store = sled_with(&own, directory.path());
    let mut rng = Rng(3);
    for round in 0..30 {
        let mut bad = pieces.clone();
        let which = rng.below(bad.len() as u64) as usize;
        match round % 3 {
            0 => drop(bad.remove(which.max(1))),
            1 => bad.truncate(which.max(1)),
            _ => {
                let mut bytes = bad[which].to_vec();
                let bit = rng.below(bytes.len() as u64 * 8) as usize;
                bytes[bit / 8] ^= 1 << (bit % 8);
                bad[which] = bytes.into();
            }
        }
        assert!(receive(store.as_ref(), &bad).is_err(), "round {round}");
    }
    assert_eq!(store.meta().expect("the read succeeds"), Some(expected.0));
    assert!(stored(store.as_ref()) == expected.1);
    drop(store);
    let left: Vec<_> = std::fs::read_dir(directory.path()).expect("a directory").collect();
    assert_eq!(left.len(), 2, "rejected snapshots leave no files: {left:?}");
}

/// Checks that receiving a snapshot and then discarding it does not affect the member's checkpoint. Raft
/// discards a snapshot if, for example, a former leader sent it and this member is already further ahead.
#[test]
fn a_snapshot_that_is_not_installed_leaves_the_checkpoint_as_it_was() {
    let (past, tree) = (Arc::new(TestTree::new()), Arc::new(TestTree::new()));
    past.change(300);
    let late = pieces_of(&past);
    let directory = tempfile::tempdir().expect("the directory is created");
    tree.change(800);
    let store = sled_with(&tree, directory.path());
    let before = (store.meta().expect("the read succeeds"), stored(store.as_ref()));
    let received = receive(store.as_ref(), &late).expect("the data is valid");
    assert!(
        (store.meta().expect("the read succeeds"), stored(store.as_ref())) == before,
        "the snapshot is not installed yet"
    );
    // Writes continue, and the next checkpoint contains only the changes since the previous one.
    tree.change(10);
    let expected = checkpoint(store.clone(), &tree).expect("not superseded");
    drop(received);
    drop(store);
    let store = SledCheckpoints::open(directory.path()).expect("opened");
    let (_, meta) = load_state(&store, label(), 0).expect("the data is valid").expect("it exists");
    assert_eq!(meta, expected);
    let left = std::fs::read_dir(directory.path()).expect("a directory").count();
    assert_eq!(left, 2, "only the checkpoint and CURRENT remain");
}

/// Two leaders may send snapshots concurrently. The one installed last wins, regardless of which began first.
#[test]
fn concurrent_snapshots_do_not_interfere() {
    let (past, tree) = (Arc::new(TestTree::new()), Arc::new(TestTree::new()));
    past.change(100);
    tree.change(200);
    let (older, newer) = (pieces_of(&past), pieces_of(&tree));
    let directory = tempfile::tempdir().expect("the directory is created");
    let store = sled_with(&Arc::new(TestTree::new()), directory.path());
    let last = receive(store.as_ref(), &newer).expect("the data is valid");
    receive(store.as_ref(), &older).and_then(ReceivedSnapshot::install).expect("the checkpoint is installed");
    let (_, meta) = last.install().expect("the checkpoint is installed");
    drop(store);
    let store = SledCheckpoints::open(directory.path()).expect("opened");
    assert_eq!(store.meta().expect("the read succeeds"), Some(meta));
    load_state(&store, label(), 0).expect("the data is valid").expect("it exists");
}

/// Checks that a checkpoint still opens if sled's own snapshot file (not a Raft snapshot) is incomplete. sled
/// writes that file on every open, and a crash or a full disk can interrupt the write.
#[test]
fn an_incomplete_sled_snapshot_file_is_not_corruption() {
    let tree = Arc::new(TestTree::new());
    tree.change(300);
    let directory = tempfile::tempdir().expect("the directory is created");
    let expected = (tree.meta(), tree.records());
    drop(sled_with(&tree, directory.path()));
    for half in [&b""[..], &[7; 100]] {
        let leftover = directory.path().join("checkpoint-0000000001/snap.7FFFFFFFFFFFFFFF.generating");
        std::fs::write(&leftover, half).expect("written");
        let store = SledCheckpoints::open(directory.path()).expect("opened");
        assert!(!leftover.exists());
        assert_eq!(store.meta().expect("the read succeeds"), Some(expected.0.clone()));
        assert!(stored(&store) == expected.1);
    }
}

fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("the directory is created");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let path = entry.expect("readable").path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_tree(&path, &target);
        } else {
            std::fs::copy(&path, target).expect("copied");
        }
    }
}

/// Simulates a crash at each step of a snapshot installation by copying the directory at that step.
#[test]
fn snapshot_installation_is_atomic_across_crashes() {
    let (old_tree, new_tree) = (Arc::new(TestTree::new()), Arc::new(TestTree::new()));
    old_tree.change(300);
    new_tree.change(900);
    let pieces = pieces_of(&new_tree);
    let directory = tempfile::tempdir().expect("the directory is created");
    let home = directory.path().join("home");
    let old = (Some(old_tree.meta()), old_tree.records());
    let store = sled_with(&old_tree, &home);
    let image = |name: &str| {
        let copy = directory.path().join(name);
        copy_tree(&home, &copy);
        copy
    };
    let mut receiver =
        SnapshotReceiver::begin(store.as_ref(), &pieces[0], label(), 0).expect("the checkpoint begins");
    let begun = image("begun");
    for piece in &pieces[1..] {
        receiver.piece(piece.clone()).expect("the data is valid");
    }
    let filled = image("filled");
    let received = receiver.finish().expect("the data is valid");
    let sealed = image("sealed");
    let (state, meta) = received.install().expect("the checkpoint is installed");
    let new = (Some(meta), state.all_records().collect::<Vec<_>>());
    let finished = image("finished");
    drop(store);

    // Crash point: the `CURRENT` file was written under its temporary name, but not yet renamed.
    let named = image("named");
    copy_tree(&sealed, &named);
    std::fs::rename(finished.join("CURRENT"), named.join("CURRENT.tmp")).expect("renamed");
    // Crash point: the `CURRENT` file names the new checkpoint, but the old checkpoint has not been removed
    // yet.
    let switched = directory.path().join("switched");
    copy_tree(&sealed, &switched);
    copy_tree(&home, &switched);
    std::fs::copy(home.join("CURRENT"), finished.join("CURRENT")).expect("copied");

    let found = |path: &PathBuf| {
        let store = SledCheckpoints::open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        (store.meta().expect("the read succeeds"), stored(&store))
    };
    for path in [&begun, &filled, &sealed, &named] {
        assert!(found(path) == old, "{} holds the old checkpoint", path.display());
        assert!(!path.join("checkpoint-0000000002").exists(), "the incomplete checkpoint is removed");
    }
    for path in [&switched, &finished, &home] {
        assert!(found(path) == new, "{} holds the new checkpoint", path.display());
        assert!(!path.join("checkpoint-0000000001").exists(), "the old checkpoint is removed");
    }
}

#[test]
fn a_lost_or_corrupt_store_is_never_opened_as_empty() {
    let tree = Arc::new(TestTree::new());
    tree.change(400);
    let directory = tempfile::tempdir().expect("the directory is created");
    let home = directory.path().join("home");
    drop(sled_with(&tree, &home));
    let rejected = |name: &str, damage: &dyn Fn(&Path)| {
        let copy = directory.path().join(name);
        copy_tree(&home, &copy);
        damage(&copy);
        let opened = SledCheckpoints::open(&copy).and_then(|store| load_state(&store, &copy, 0));
        let Err(error) = opened else { panic!("{name}: the damaged store was opened") };
        assert!(error.to_string().contains(name), "{error}");
    };
    let database = "checkpoint-0000000001/db";
    rejected("no-current", &|at| std::fs::remove_file(at.join("CURRENT")).expect("removed"));
    rejected("bad-current", &|at| {
        std::fs::write(at.join("CURRENT"), "checkpoint-0000000001 0\n").expect("written")
    });
    rejected("no-db", &|at| std::fs::remove_file(at.join(database)).expect("removed"));
    rejected("empty-db", &|at| std::fs::write(at.join(database), "").expect("written"));
    rejected("no-directory", &|at| {
        std::fs::remove_dir_all(at.join("checkpoint-0000000001")).expect("removed")
    });

    // After `set_aside`, the store is empty and the old files are preserved.
    let copy = directory.path().join("aside");
    copy_tree(&home, &copy);
    let kept = Disk::real().checkpoints.set_aside(&copy).expect("moved");
    assert_eq!(SledCheckpoints::open(&copy).expect("fresh").meta().expect("the read succeeds"), None);
    assert!(kept.join("checkpoint-0000000001/db").exists() && kept.join("CURRENT").exists());
}

/// Checks that a corrupt checkpoint is rebuilt from the latest snapshot and the Raft log, but only if those
/// two together cover the whole state.
#[test]
fn a_damaged_checkpoint_is_rebuilt_only_if_nothing_is_lost() {
    let tree = Arc::new(TestTree::new());
    tree.change(300);
    let expected = (tree.meta(), tree.records());
    let directory = tempfile::tempdir().expect("the directory is created");
    let home = directory.path().join("home");
    let store = sled_with(&tree, &home);
    let purged = Some(expected.0.applied);
    let beyond = Some(id(1, expected.0.applied.index + 1));
    let files = snapshots(directory.path());
    files.build(store.as_ref(), 0, 0).expect("built");
    drop(store);
    let none = snapshots(&directory.path().join("none"));
    let on_disk = Disk::real().checkpoints;

    let opened = open_or_rebuild(&*on_disk, &home, &none, purged, 0).expect("the data is valid");
    assert_eq!(opened.loaded.map(|(_, meta)| meta), Some(expected.0.clone()));
    drop(opened.store);
    assert!(
        open_or_rebuild(&*on_disk, &home, &files, beyond, 0).is_err(),
        "the log was purged beyond the checkpoint and the snapshot"
    );

    let damage = || std::fs::write(home.join("checkpoint-0000000001/db"), "").expect("written");
    damage();
    let error = open_or_rebuild(&*on_disk, &home, &none, purged, 0)
        .err()
        .expect("there is no snapshot to rebuild from")
        .to_string();
    assert!(error.contains("home") && error.contains("quorate cluster replace"), "{error}");

    let opened = open_or_rebuild(&*on_disk, &home, &files, purged, 0).expect("rebuilt from the file");
    assert!(opened.loaded.expect("a state").0.all_records().eq(expected.1.iter().cloned()));
    drop(opened.store);
    let again = open_or_rebuild(&*on_disk, &home, &none, purged, 0).expect("the write succeeds");
    assert_eq!(again.loaded.map(|(_, meta)| meta), Some(expected.0));
    drop(again.store);

    std::fs::remove_file(home.join("CURRENT")).expect("removed");
    let opened = open_or_rebuild(&*on_disk, &home, &none, None, 0).expect("the log was never purged");
    assert!(opened.loaded.is_none());
}

/// Flips bits in sled's file. Loading must either return the original state or fail.
#[test]
fn flipped_bits_of_the_store_never_give_another_state() {
    let tree = Arc::new(TestTree::new());
    tree.change(300);
    let directory = tempfile::tempdir().expect("the directory is created");
    let home = directory.path().join("home");
    let expected = (tree.meta(), tree.records());
    drop(sled_with(&tree, &home));
    let file = home.join("checkpoint-0000000001/db");
    let good = std::fs::read(&file).expect("readable");
    let used = good.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1) as u64;
    let mut rng = Rng(11);
    let (mut whole, mut rejected) = (0, 0);
    for round in 0..60 {
        let copy = directory.path().join(format!("copy-{round}"));
        copy_tree(&home, &copy);
        let mut bad = good.clone();
        let bit = rng.below(used * 8) as usize;
        bad[bit / 8] ^= 1 << (bit % 8);
        std::fs::write(copy.join("checkpoint-0000000001/db"), bad).expect("written");
        match SledCheckpoints::open(&copy).and_then(|store| load_state(&store, &copy, 0)) {
            Ok(Some((state, meta))) => {
                assert_eq!((&meta, state.digest()), (&expected.0, expected.0.digest), "bit {bit}");
                assert!(state.all_records().eq(expected.1.iter().cloned()), "bit {bit}");
                whole += 1;
            }
            // sled may have truncated its own log at the corruption, leaving no checkpoint. Startup must then
            // fail, because the purged Raft log cannot rebuild the state.
            Ok(None) => {
                check_covers_purged(None, Some(id(1, 1)), &copy).expect_err("the log was purged");
                rejected += 1;
            }
            Err(error) => {
                assert!(error.to_string().contains("copy-"), "{error}");
                rejected += 1;
            }
        }
        std::fs::remove_dir_all(copy).expect("removed");
    }
    println!("{whole} intact, {rejected} rejected");
    assert!(rejected > 0);
}

#[test]
fn the_checkpoint_thread_writes_checkpoints_and_snapshots() {
    let directory = tempfile::tempdir().expect("the directory is created");
    let tree = Arc::new(TestTree::new());
    tree.change(500);
    let store = Arc::new(SledCheckpoints::open(directory.path()).expect("opened"));
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let checkpointer = Checkpointer::start(store, WorkMode::Thread).expect("a thread");
    let expected = tree.records();
    let files = snapshots(directory.path());
    runtime.block_on(async {
        let done =
            checkpointer.checkpoint(tree.clone()).await.expect("the write succeeds").expect("something");
        let file =
            checkpointer.run(move |store| files.build(store, 0, 0)).await.expect("done").expect("built");
        assert_eq!(file.meta, done);
    });
    drop(checkpointer);
    let store = SledCheckpoints::open(directory.path()).expect("the thread has closed the store");
    assert!(stored(&store) == expected);
}
