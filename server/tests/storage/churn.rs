//! Tests that writing checkpoints does not deadlock when all CPUs are busy. Each checkpoint in the test
//! replaces all records. That makes sled, the embedded database, free space and truncate its file, which can
//! deadlock sled's thread pool.

use std::hint::spin_loop;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use quorate_core::id::Zxid;
use quorate_core::record::RecordWrite;
use quorate_core::state::Digest;
use quorate_storage::checkpoint::{CheckpointMeta, CheckpointStore, SledCheckpoints};
use quorate_storage::types::StoredMembership;

use crate::support::id;

const CHECKPOINTS: u32 = 15;
/// The number of records in each checkpoint. The number and size of the records resemble those of a real
/// checkpoint under heavy write load, when the state machine stores a large history of recent changes.
const RECORDS: u32 = 2000;
const RECORD: usize = 16_000;
/// How long the test waits for one checkpoint before it assumes a deadlock. A checkpoint normally takes at
/// most a second.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn checkpoints_that_replace_all_records_do_not_deadlock() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().to_path_buf();
    let is_over = Arc::new(AtomicBool::new(false));
    for _ in 0..3 * std::thread::available_parallelism().map_or(2, usize::from) {
        let is_over = is_over.clone();
        std::thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                spin_loop();
            }
        });
    }
    let (done, ends) = mpsc::channel();
    std::thread::spawn(move || {
        let store = SledCheckpoints::open(&path).expect("opens");
        for round in 1..=CHECKPOINTS {
            checkpoint(&store, round);
            store.release_resources();
            done.send(()).expect("the test is still receiving");
        }
    });
    for round in 1..=CHECKPOINTS {
        let ended = ends.recv_timeout(TIMEOUT);
        assert!(ended.is_ok(), "checkpoint {round} did not finish");
    }
    is_over.store(true, Ordering::Relaxed);
}

/// Writes checkpoint number `round`, which deletes all records of the previous checkpoint and adds the same
/// number of new ones.
fn checkpoint(store: &SledCheckpoints, round: u32) {
    let record = |round: u32, number: u32, value: Option<Vec<u8>>| RecordWrite {
        key: [&[1][..], &round.to_be_bytes(), &number.to_be_bytes()].concat().into(),
        value: value.map(Into::into),
    };
    let ticket = store.begin().expect("the checkpoint begins");
    let gone = (0..RECORDS).map(|number| record(round - 1, number, None));
    let new = (0..RECORDS).map(|number| record(round, number, Some(vec![round as u8; RECORD])));
    store.stage(ticket, gone.chain(new).collect()).expect("staged");
    let meta = CheckpointMeta {
        applied: id(1, round.into()),
        membership: StoredMembership::default(),
        zxid: Zxid(round.into()),
        digest: Digest(round.into()),
        cluster_version: quorate_core::cluster::version::ClusterVersion::FIRST,
    };
    store.commit(ticket, &meta).expect("the write succeeds");
}
