//! Tests the log with corruption, torn writes, full disks and crashes. It must return the correct entries, or
//! an error that names the file and offset.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::TryStreamExt;
use quorate_storage::files::Files;
use quorate_storage::log_store::{LogError, LogOptions, LogStore, OpenMode, WriterMode};
use quorate_storage::types::{Entry, EntryPayload, Payload, Vote};
use quorate_testing::{Fault, MemoryFiles};

use crate::support::{Rng, append, appended, block_on, entry, id, read_all};
use openraft::storage::{RaftLogReader, RaftLogStorage};

const LOG: &str = "/log";
const SYNCED_END: &str = "/log.synced";

fn options(files: &MemoryFiles, segment_bytes: u64) -> LogOptions {
    LogOptions {
        directory: PathBuf::from(LOG),
        files: Arc::new(files.clone()),
        cache_bytes: 1 << 10,
        segment_bytes,
        growth_bytes: 4096,
        writer: WriterMode::Inline,
        sync_histogram: None,
    }
}

fn create(files: &MemoryFiles, segment_bytes: u64) -> LogStore {
    LogStore::open(options(files, segment_bytes), OpenMode::New).expect("a new log").0
}

fn reopen(files: &MemoryFiles, segment_bytes: u64) -> Result<LogStore, LogError> {
    LogStore::open(options(files, segment_bytes), OpenMode::Existing).map(|(log, _)| log)
}

fn segment(number: u64) -> PathBuf {
    Path::new(LOG).join(format!("log-{number:016}.seg"))
}

/// Entries, votes, truncations and purges all survive a restart.
#[test]
fn acknowledged_writes_survive_a_restart() {
    let files = MemoryFiles::new();
    let mut log = create(&files, 2000);
    block_on(log.save_vote(&Vote::new(1, 1))).expect("saved");
    for index in 0..50 {
        append(&mut log, [entry(1, index, 100)]).expect("the write succeeds");
    }
    block_on(log.truncate_after(Some(id(1, 39)))).expect("truncated");
    append(&mut log, (40..60).map(|index| entry(2, index, 80))).expect("the write succeeds");
    block_on(log.save_vote(&Vote::new_committed(2, 3))).expect("saved");
    block_on(log.save_committed(Some(id(2, 45)))).expect("the commit index is saved");
    block_on(log.purge(id(1, 20))).expect("purged");
    append(&mut log, [entry(2, 60, 10)]).expect("the write succeeds");
    let expected = read_all(&mut log);
    assert_eq!(expected.len(), 40);
    drop(log);
    files.crash(|| false);

    let mut log = reopen(&files, 2000).expect("the data is valid");
    assert_eq!(read_all(&mut log), expected);
    let state = block_on(log.get_log_state()).expect("the read succeeds");
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(1, 20)), Some(id(2, 60))));
    assert_eq!(
        block_on(log.reader().read_vote()).expect("the read succeeds"),
        Some(Vote::new_committed(2, 3))
    );
    assert_eq!(block_on(log.read_committed()).expect("the read succeeds"), Some(id(2, 45)));
}

#[test]
fn entries_that_wait_to_be_applied_hold_no_payloads() {
    let mut log = create(&MemoryFiles::new(), 1 << 20);
    let mut expected: Vec<Entry> = (0..30).map(|index| entry(1, index, 300_000 >> (index / 2))).collect();
    expected[7].payload = EntryPayload::Blank;
    append(&mut log, expected.clone()).expect("the write succeeds");
    let mut reader = log.reader();
    let waiting: Vec<Entry> =
        block_on(async { reader.entries_stream(..).await.try_collect().await }).expect("readable");
    let has_payload =
        |entry: &Entry| matches!(&entry.payload, EntryPayload::Normal(data) if !data.0.is_empty());
    assert!(!waiting.iter().any(has_payload));

    let mut payloads = reader.payloads(30);
    let restored = waiting.iter().map(|entry| block_on(payloads.restore(entry.clone())).expect("readable"));
    assert!(restored.eq(expected));
    block_on(log.truncate_after(Some(id(1, 28)))).expect("truncated");
    append(&mut log, [entry(2, 29, 10)]).expect("the write succeeds");
    block_on(reader.payloads(30).restore(waiting[29].clone())).expect_err("another entry has that index");
}

#[test]
fn a_commit_index_beyond_the_durable_entries_is_not_stored() {
    let files = MemoryFiles::new();
    let mut log = create(&files, 1 << 20);
    append(&mut log, [entry(1, 1, 10)]).expect("the write succeeds");
    block_on(log.save_committed(Some(id(1, 1)))).expect("the commit index is saved");
    block_on(log.flush()).expect("flushed");
    block_on(log.save_committed(Some(id(1, 9)))).expect("the commit index is saved");
    append(&mut log, [entry(1, 2, 10)]).expect("the write succeeds");
    drop(log);
    let mut log = reopen(&files, 1 << 20).expect("the data is valid");
    assert_eq!(block_on(log.read_committed()).expect("the read succeeds"), Some(id(1, 1)));
}

#[test]
fn a_non_contiguous_append_is_rejected_and_changes_nothing() {
    let mut log = create(&MemoryFiles::new(), 1 << 20);
    append(&mut log, [entry(1, 1, 10), entry(1, 2, 10)]).expect("the write succeeds");
    for bad in [2, 3, 5] {
        assert!(append(&mut log, [entry(1, 3, 1), entry(1, bad, 10)]).is_err(), "index {bad}");
    }
    append(&mut log, [entry(1, 3, 10)]).expect("still works");
    assert_eq!(read_all(&mut log).len(), 3);
}

#[test]
fn a_tail_that_contradicts_an_installed_snapshot_is_removed() {
    let files = MemoryFiles::new();
    let mut log = create(&files, 1 << 20);
    append(&mut log, (1..20).map(|index| entry(1, index, 10))).expect("the write succeeds");
    for untouched in [id(1, 15), id(2, 20), id(1, 25)] {
        block_on(log.reconcile_with_checkpoint(untouched)).expect("the log is reconciled");
        assert_eq!(read_all(&mut log).len(), 19, "{untouched}");
    }
    // The checkpoint has a different leader's entry at index 12.
    block_on(log.reconcile_with_checkpoint(id(3, 12))).expect("the log is reconciled");
    assert_eq!(read_all(&mut log).last().map(|entry| entry.log_id), Some(id(1, 11)));
    block_on(log.purge(id(3, 12))).expect("purged");
    append(&mut log, [entry(3, 13, 10)]).expect("follows the snapshot");
    drop(log);
    let mut log = reopen(&files, 1 << 20).expect("the data is valid");
    assert_eq!(read_all(&mut log), [entry(3, 13, 10)]);
}

/// Checks that the log is purged if it conflicts with a snapshot, even if the log's last entry has a later
/// term than the snapshot. If the log were kept, Raft would consider it more up to date than the snapshot,
/// because Raft compares terms first.
///
/// The test covers a snapshot that ends after the log's last entry, and one that ends among the log's
/// uncommitted entries.
#[test]
fn a_later_term_log_that_conflicts_with_a_snapshot_is_purged() {
    for end in [10, 8] {
        let files = MemoryFiles::new();
        let mut log = create(&files, 1 << 20);
        append(&mut log, (1..6).map(|index| entry(1, index, 10))).expect("the write succeeds");
        append(&mut log, (6..10).map(|index| entry(3, index, 10))).expect("the write succeeds");
        let applied = id(2, end);
        block_on(log.reconcile_with_checkpoint(applied)).expect("the log is reconciled");
        drop(log);
        files.crash(|| false);
        let mut log = reopen(&files, 1 << 20).expect("the data is valid");
        let state = block_on(log.get_log_state()).expect("the read succeeds");
        assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(applied), Some(applied)));
        append(&mut log, [entry(4, end + 1, 10)]).expect("follows the snapshot");
        assert_eq!(read_all(&mut log), [entry(4, end + 1, 10)]);
    }
}

#[test]
fn purged_segments_are_deleted_and_the_vote_in_them_survives() {
    let files = MemoryFiles::new();
    let mut log = create(&files, 4096);
    block_on(log.save_vote(&Vote::new(7, 2))).expect("saved");
    for index in 0..200 {
        append(&mut log, [entry(7, index, 200)]).expect("the write succeeds");
    }
    let before = log.reader().stats();
    block_on(log.purge(id(7, 190))).expect("purged");
    append(&mut log, [entry(7, 200, 200)]).expect("the write succeeds");
    let after = log.reader().stats();
    assert!(before.segments > 5 && after.segments <= 2, "{before:?} {after:?}");
    assert!(files.contents(&segment(1)).is_none());
    drop(log);
    files.crash(|| false);
    let mut log = reopen(&files, 4096).expect("the data is valid");
    assert_eq!(block_on(log.reader().read_vote()).expect("the read succeeds"), Some(Vote::new(7, 2)));
    assert_eq!(read_all(&mut log).first().map(|entry| entry.log_id), Some(id(7, 191)));
}

/// Group commit: entries that are submitted together are written as one batch with one sync.
#[test]
fn one_append_of_many_entries_is_one_sync() {
    let files = MemoryFiles::new();
    let mut log = create(&files, 1 << 20);
    let before = files.syncs();
    append(&mut log, (0..500).map(|index| entry(1, index, 50))).expect("the write succeeds");
    assert_eq!(files.syncs() - before, 1);
}

#[test]
fn after_a_failed_write_or_sync_every_later_write_fails() {
    for fault in [Fault::SyncFails, Fault::WriteFails] {
        let files = MemoryFiles::new();
        let mut log = create(&files, 1 << 20);
        append(&mut log, [entry(1, 1, 10)]).expect("the write succeeds");
        files.inject(fault);
        let error = append(&mut log, [entry(1, 2, 10)]).expect_err("the fault fails the append").to_string();
        assert!(error.contains("log-0000000000000001.seg"), "{fault:?}: {error}");
        // The disk works again, but the log cannot know what the failed operation left on it. Later writes
        // must therefore keep failing.
        let syncs = files.syncs();
        assert!(append(&mut log, [entry(1, 3, 10)]).is_err());
        assert!(block_on(log.save_vote(&Vote::new(9, 9))).is_err());
        assert_eq!(block_on(log.flush()).map_err(|later| later.to_string()), Err(error));
        assert_eq!(files.syncs(), syncs);
        drop(log);
        files.crash(|| false);
        let mut log = reopen(&files, 1 << 20).expect("the data is valid");
        assert_eq!(read_all(&mut log), [entry(1, 1, 10)], "{fault:?}");
    }
}

/// Simulates a power loss at random points, with a random subset of unsynced sectors surviving. The log must
/// contain all acknowledged entries, plus at most the batch that was in flight.
#[test]
fn acknowledged_writes_survive_power_loss_at_any_point() {
    let mut rng = Rng(1);
    for round in 0..400 {
        let files = MemoryFiles::new();
        // Use small segments, so that power losses also occur during rotation.
        let mut log = create(&files, 700);
        let mut acknowledged: Vec<Entry> = Vec::new();
        let steps = rng.below(40);
        for _ in 0..steps {
            let next = acknowledged.len() as u64;
            let batch: Vec<Entry> =
                (next..next + 1 + rng.below(3)).map(|i| entry(1, i, rng.below(700) as usize)).collect();
            append(&mut log, batch.clone()).expect("the write succeeds");
            acknowledged.extend(batch);
        }
        // The power loss interrupts the last batch before its sync completes.
        let next = acknowledged.len() as u64;
        let caught: Vec<Entry> =
            (next..next + 1 + rng.below(4)).map(|i| entry(1, i, rng.below(2000) as usize)).collect();
        files.inject(Fault::SyncFails);
        assert!(append(&mut log, caught.clone()).is_err());
        drop(log);
        files.crash(|| rng.below(2) == 0);

        let mut log = reopen(&files, 700).unwrap_or_else(|error| panic!("round {round}: {error}"));
        let found = read_all(&mut log);
        assert_eq!(found[..acknowledged.len()], acknowledged, "round {round}");
        let rest = &found[acknowledged.len()..];
        assert!(rest.is_empty() || rest == caught, "round {round}: a batch must be atomic");
        // The recovered log accepts new appends.
        append(&mut log, [entry(2, found.len() as u64, 10)]).expect("the write succeeds");
        drop(log);
        let mut log = reopen(&files, 700).expect("the data is valid");
        assert_eq!(read_all(&mut log).len(), found.len() + 1);
    }
}

/// Checks that the log entries found at startup survive a later power loss. After a process kill or a failed
/// sync, some of those entries may be only in the page cache. Recovery must make them durable, because Raft
/// relies on them from then on.
///
/// The test injects faults into the syncs for appending entries, creating a segment, marking a segment
/// complete, and recovering.
#[test]
fn recovered_entries_survive_a_later_power_loss() {
    let mut rng = Rng(2);
    for round in 0..500 {
        let files = MemoryFiles::new();
        let mut log = create(&files, 700);
        let mut expected: Vec<Entry> = Vec::new();
        let fault = [Fault::KilledBeforeSync, Fault::SyncFails][round % 2];
        files.inject_at(1 + rng.below(12), fault);
        let caught = loop {
            let next = expected.len() as u64;
            let batch: Vec<Entry> =
                (next..next + 1 + rng.below(3)).map(|i| entry(1, i, rng.below(700) as usize)).collect();
            match append(&mut log, batch.clone()) {
                Ok(()) => expected.extend(batch),
                Err(_) => break batch,
            }
        };
        drop(log);
        if rng.below(3) == 0 {
            files.crash(|| rng.below(2) == 0);
        }
        for _ in 0..rng.below(3) {
            files.inject_at(
                1 + rng.below(2),
                [Fault::KilledBeforeSync, Fault::SyncFails][rng.below(2) as usize],
            );
            assert!(reopen(&files, 700).is_err(), "round {round}: recovery must sync");
        }

        let mut log = reopen(&files, 700).unwrap_or_else(|error| panic!("round {round}: {error}"));
        let found = read_all(&mut log);
        assert_eq!(found[..expected.len()], expected, "round {round}");
        let rest = &found[expected.len()..];
        assert!(rest.is_empty() || rest == caught, "round {round}: a batch must be atomic");
        expected = found;
        for _ in 0..rng.below(3) {
            let next = entry(2, expected.len() as u64, rng.below(300) as usize);
            append(&mut log, [next.clone()]).expect("the write succeeds");
            expected.push(next);
        }
        drop(log);
        files.crash(|| rng.below(2) == 0);
        let mut log = reopen(&files, 700).unwrap_or_else(|error| panic!("round {round}: {error}"));
        assert_eq!(read_all(&mut log), expected, "round {round}");
    }
}

/// Creates a small log of three segments and returns its files and entries.
fn small_log() -> (MemoryFiles, Vec<Entry>) {
    let files = MemoryFiles::new();
    let mut log = create(&files, 400);
    block_on(log.save_vote(&Vote::new(1, 1))).expect("saved");
    let entries: Vec<Entry> = (0..12).map(|index| entry(1, index, 60)).collect();
    for entry in &entries {
        append(&mut log, [entry.clone()]).expect("the write succeeds");
    }
    (files, entries)
}

fn segments_of(files: &MemoryFiles) -> Vec<PathBuf> {
    files.list(Path::new(LOG)).expect("a directory").iter().map(|name| Path::new(LOG).join(name)).collect()
}

/// Returns a segment's length without the trailing zeros.
fn used(segment: &[u8]) -> usize {
    segment.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Opened,
    Rejected,
}

/// Reopens a corrupted log, and asserts one of two outcomes. Either the log returns the written entries, with
/// at most `may_miss` missing at the end, or it fails with an error that names the file and an offset.
fn check_reopen(
    files: &MemoryFiles,
    entries: &[Entry],
    damaged: &Path,
    may_miss: usize,
    what: &str,
) -> Verdict {
    match reopen(files, 400) {
        Ok(mut log) => {
            let found = read_all(&mut log);
            let missing = entries.len() - found.len().min(entries.len());
            assert_eq!(
                found[..],
                entries[..entries.len() - missing],
                "{what}: entries differ from the written ones"
            );
            assert!(missing <= may_miss, "{what}: {missing} entries are missing");
            Verdict::Opened
        }
        Err(error) => {
            let text = error.to_string();
            let name = damaged.file_name().and_then(|name| name.to_str()).expect("a name");
            let names_next = matches!(error, LogError::Missing { .. });
            assert!(text.contains(name) || names_next, "{what}: {text}");
            assert!(text.contains("offset") || names_next, "{what}: {text}");
            Verdict::Rejected
        }
    }
}

#[test]
fn every_flipped_bit_is_rejected_or_harmless() {
    let (pristine, entries) = small_log();
    let paths = segments_of(&pristine);
    assert!(paths.len() >= 3);
    for (position, path) in paths.iter().enumerate() {
        let good = pristine.contents(path).expect("a segment");
        let used = used(&good).next_multiple_of(8);
        // The rest of the segment is hundreds of zeroed sectors, so test only its start and end.
        let zeros = [used * 8..(used + 64) * 8, (good.len() - 8) * 8..good.len() * 8];
        for bit in (0..used * 8).chain(zeros.into_iter().flatten()) {
            let files = copy(&pristine, &paths);
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            files.overwrite(path, bad);
            let what = format!("segment {position} bit {bit} of {}", used * 8);
            // A single flipped bit never looks like a torn write, so no entry may be missing.
            let verdict = check_reopen(&files, &entries, path, 0, &what);
            // The log may open only if the flipped bit is in the unused space after the segment's data.
            assert_eq!(verdict == Verdict::Opened, bit >= used * 8, "{what}");
        }
    }
}

#[test]
fn every_truncation_is_rejected_or_harmless() {
    let (pristine, entries) = small_log();
    let paths = segments_of(&pristine);
    for (position, path) in paths.iter().enumerate() {
        let good = pristine.contents(path).expect("a segment");
        for length in 0..good.len() {
            let files = copy(&pristine, &paths);
            files.overwrite(path, good[..length].to_vec());
            let what = format!("segment {position} truncated to {length}");
            let verdict = check_reopen(&files, &entries, path, 0, &what);
            // Losing whole pages of trailing zeros is harmless. Any other truncation must be rejected.
            let is_harmless = length >= used(&good) && length % 4096 == 0;
            assert_eq!(verdict == Verdict::Opened, is_harmless, "{what}");
        }
        let files = copy(&pristine, &paths);
        files.remove(path).expect("removed");
        assert!(reopen(&files, 400).is_err(), "segment {position} removed");
    }
}

#[test]
fn only_the_torn_batch_is_truncated_at_any_length() {
    let (pristine, entries) = small_log();
    let paths = segments_of(&pristine);
    let last = paths.last().expect("segments");
    let good = pristine.contents(last).expect("a segment");
    let used = used(&good);
    // Find the start of the last batch by its magic number.
    let start = good.windows(4).rposition(|window| window == b"QBAT").expect("a batch");
    for written in start..used {
        let files = copy(&pristine, &paths);
        let mut torn = good.clone();
        torn[written..].fill(0);
        files.overwrite(last, torn);
        let mut log = reopen(&files, 400).unwrap_or_else(|error| panic!("{written}: {error}"));
        assert_eq!(read_all(&mut log), entries[..entries.len() - 1], "written up to {written}");
        append(&mut log, [entry(5, 11, 300)]).expect("the write succeeds");
        drop(log);
        let mut log = reopen(&files, 400).expect("the data is valid");
        assert_eq!(read_all(&mut log).len(), entries.len());
    }
}

#[test]
fn a_log_that_has_lost_synced_batches_is_rejected_and_left_as_it_is() {
    let files = MemoryFiles::new();
    let mut log = create(&files, 1 << 20);
    for index in 0..5 {
        append(&mut log, [entry(1, index, 3000)]).expect("the write succeeds");
    }
    let before_vote = files.contents(&segment(1)).expect("a segment");
    block_on(log.save_vote(&Vote::new(2, 2))).expect("saved");
    let good = files.contents(&segment(1)).expect("a segment");
    let zeroed = [&good[..5120], &vec![0; good.len() - 5120]].concat();
    for bad in [good[..8192].to_vec(), zeroed, before_vote] {
        files.overwrite(&segment(1), bad.clone());
        assert!(matches!(reopen(&files, 1 << 20), Err(LogError::Shortened { .. })));
        assert_eq!(files.contents(&segment(1)), Some(bad));
    }
}

#[tokio::test]
async fn the_synced_end_is_durable_after_a_clean_stop() {
    let files = MemoryFiles::new();
    let threaded = LogOptions { writer: WriterMode::Thread, ..options(&files, 1 << 20) };
    let (mut log, _) = LogStore::open(threaded, OpenMode::New).expect("a new log");
    let empty = files.contents(&segment(1)).expect("a segment");
    appended(&mut log, [entry(1, 1, 10)]).await.expect("the write succeeds");
    drop(log);
    files.crash(|| false);
    files.overwrite(&segment(1), empty);
    assert!(matches!(reopen(&files, 1 << 20), Err(LogError::Shortened { .. })));
}

/// Earlier releases neither create nor update the record.
#[test]
fn the_synced_end_may_be_old_or_missing_but_not_corrupt() {
    let ((files, _), path) = (small_log(), Path::new(SYNCED_END));
    let mut old = files.contents(path).expect("a record");
    block_on(reopen(&files, 400).expect("opens").truncate_after(Some(id(1, 3)))).expect("truncated");
    files.overwrite(path, old.clone());
    reopen(&files, 400).expect("the record is a lower bound");
    files.remove(path).expect("removed");
    reopen(&files, 400).expect("the record is created");
    old[8] ^= 1;
    files.overwrite(path, old);
    assert!(matches!(reopen(&files, 400), Err(LogError::Damaged { .. })));
}

/// Forges a batch of records in the log's on-disk format, with the given segment and sequence numbers. Tests
/// embed the result in an entry's payload, as a malicious client could. The body's checksum is valid only if
/// `is_whole` is true.
fn forged_batch(segment: u64, sequence: u64, body: &[u8], is_whole: bool) -> Vec<u8> {
    let crc = |parts: &[&[u8]]| crc32fast::hash(&parts.concat()).to_le_bytes();
    let mut bytes = b"QBAT".to_vec();
    bytes.extend((body.len() as u32).to_le_bytes());
    bytes.extend(sequence.to_le_bytes());
    let body_crc = crc(&[&segment.to_le_bytes(), &sequence.to_le_bytes(), body]);
    bytes.extend(if is_whole { body_crc } else { [0; 4] });
    bytes.extend(crc(&[&segment.to_le_bytes(), &bytes]));
    bytes.extend(body);
    bytes.push(0xa5);
    bytes.resize(bytes.len().next_multiple_of(8), 0x55);
    bytes
}

/// Creates a log with three ordinary entries, and a fourth whose payload contains many copies of `forged`.
/// The copies start at every offset modulo 8, so some are aligned like real batches in the log file.
fn log_with_forged_value(forged: &[u8]) -> (MemoryFiles, Vec<Entry>) {
    let files = MemoryFiles::new();
    let mut log = create(&files, 1 << 20);
    let mut entries: Vec<Entry> = (0..3).map(|index| entry(1, index, 60)).collect();
    for entry in &entries {
        append(&mut log, [entry.clone()]).expect("the write succeeds");
    }
    let one_alignment = [&forged.repeat(2000 / forged.len())[..], &[0x55]].concat();
    let value = one_alignment.repeat(8);
    let payload = EntryPayload::Normal(Payload(value.into()));
    entries.push(Entry { log_id: id(1, 3), payload });
    append(&mut log, [entries[3].clone()]).expect("the write succeeds");
    (files, entries)
}

/// Checks that recovery truncates a torn write even if its payload contains a forged batch of log records.
/// Recovery must not mistake the forgery for a later write and report corruption.
///
/// If the torn write's header is intact, recovery ignores any forgery. If the header is lost, recovery
/// ignores a forgery whose sequence number or checksum is invalid.
#[test]
fn a_torn_batch_is_truncated_despite_forged_batches_in_its_payload() {
    // The torn batch is the fifth, after the state record and three entries.
    let whole = forged_batch(1, 6, b"body", true);
    let far = forged_batch(1, 1 << 40, b"body", true);
    let past = forged_batch(1, 5, b"body", true);
    let hollow = forged_batch(1, 6, b"body", false);
    for (forged, keeps_header) in [(whole, true), (far, false), (past, false), (hollow, false)] {
        let (pristine, entries) = log_with_forged_value(&forged);
        let good = pristine.contents(&segment(1)).expect("a segment");
        let used = used(&good);
        let batch = forged_batch(1, 5, &[], true)[..4].to_vec();
        let starts: Vec<usize> = (64..used).step_by(8).filter(|at| good[*at..].starts_with(&batch)).collect();
        // Skip the batches of the state record and of the three entries.
        let start = starts[4];
        let torn = |range: std::ops::Range<usize>| {
            let files = copy(&pristine, &[segment(1)]);
            let mut bytes = good.clone();
            bytes[range].fill(0);
            files.overwrite(&segment(1), bytes);
            files
        };
        let sectors = (start / 512 + 1..used / 512).map(|sector| sector * 512..sector * 512 + 512);
        let header = (!keeps_header).then_some(start..(start / 512 + 1) * 512);
        let cuts = (start..used).step_by(7).map(|at| at..used);
        for range in sectors.chain(header).chain(cuts) {
            let files = torn(range.clone());
            let mut log = reopen(&files, 1 << 20).unwrap_or_else(|error| panic!("{range:?}: {error}"));
            assert_eq!(read_all(&mut log), entries[..3], "{range:?}");
        }
    }
}

/// A zeroed sector before the last batch is corruption, not a torn write.
#[test]
fn a_lost_sector_before_the_last_batch_is_rejected() {
    let files = MemoryFiles::new();
    let mut log = create(&files, 1 << 20);
    for index in 0..60 {
        append(&mut log, [entry(1, index, 10 + (index as usize * 37) % 300)]).expect("the write succeeds");
    }
    let good = files.contents(&segment(1)).expect("a segment");
    let last = good.windows(4).rposition(|window| window == b"QBAT").expect("a batch");
    for sector in 0..last / 512 {
        let files = copy(&files, &[segment(1)]);
        let mut bad = good.clone();
        bad[sector * 512..sector * 512 + 512].fill(0);
        files.overwrite(&segment(1), bad);
        let error = reopen(&files, 1 << 20).map(drop).expect_err("damage");
        assert!(error.to_string().contains("offset"), "sector {sector}: {error}");
    }
}

#[test]
fn a_missing_or_empty_log_is_not_a_fresh_one() {
    let files = MemoryFiles::new();
    assert!(matches!(reopen(&files, 400), Err(LogError::Missing { .. })));
    files.create_directory(Path::new(LOG)).expect("a directory");
    assert!(matches!(reopen(&files, 400), Err(LogError::Missing { .. })));
    files.overwrite(&segment(1), Vec::new());
    assert!(matches!(reopen(&files, 400), Err(LogError::Damaged { .. })));
    let (files, _) = small_log();
    let fresh = LogStore::open(options(&files, 400), OpenMode::New);
    assert!(matches!(fresh, Err(LogError::NotEmpty { .. })));
}

#[test]
fn an_unknown_format_is_named_as_such() {
    let (files, _) = small_log();
    let path = segments_of(&files).pop().expect("a segment");
    let mut bytes = files.contents(&path).expect("a segment");
    bytes[8] = 2;
    let crc = crc32fast::hash(&bytes[..60]);
    bytes[60..64].copy_from_slice(&crc.to_le_bytes());
    files.overwrite(&path, bytes);
    assert!(matches!(reopen(&files, 400), Err(LogError::UnknownFormat { version: 2, .. })));
}

#[test]
fn entries_are_read_back_from_disk_and_memory_alike_in_every_range() {
    let files = MemoryFiles::new();
    let mut log = create(&files, 3000);
    let entries: Vec<Entry> = (5..105).map(|index| entry(1, index, (index as usize * 37) % 400)).collect();
    for chunk in entries.chunks(7) {
        append(&mut log, chunk.to_vec()).expect("the write succeeds");
    }
    let mut reader = log.reader();
    for start in (0..110).step_by(3) {
        for end in (start..112).step_by(7) {
            let found = block_on(reader.try_get_log_entries(start..end)).expect("readable");
            let expected: Vec<Entry> =
                entries.iter().filter(|entry| (start..end).contains(&entry.log_id.index)).cloned().collect();
            assert_eq!(found, expected, "{start}..{end}");
        }
    }
    // Corruption of an entry on disk is detected when the log is reopened.
    let path = segment(1);
    let mut bytes = files.contents(&path).expect("a segment");
    let at = bytes.len() / 2;
    let at = bytes[..at].iter().rposition(|byte| *byte != 0).expect("an entry");
    bytes[at] ^= 1;
    drop(log);
    files.overwrite(&path, bytes);
    assert!(reopen(&files, 3000).is_err());
}

fn copy(files: &MemoryFiles, paths: &[PathBuf]) -> MemoryFiles {
    let copy = MemoryFiles::new();
    copy.create_directory(Path::new(LOG)).expect("a directory");
    for path in paths {
        copy.overwrite(path, files.contents(path).expect("a segment"));
    }
    copy
}
