//! Tests `kill -9` during appends and checkpoints. All acknowledged writes must survive, and no write may
//! survive partially.
//!
//! The test binary runs itself as a child that prints each durable write. The parent kills the child at a
//! random time, verifies its files, and restarts it. This repeats 50 times, or `QUORATE_KILL_CYCLES` times if
//! set.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_core::id::Zxid;
use quorate_core::record::RecordWrite;
use quorate_core::state::Digest;
use quorate_storage::checkpoint::{CheckpointMeta, CheckpointStore, SledCheckpoints};
use quorate_storage::log_store::{LogOptions, LogStore, OpenMode};
use quorate_storage::types::{StoredMembership, TypeConfig, Vote};

use crate::support::{Rng, entry, id};
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;

const DIRECTORY: &str = "QUORATE_KILL_DIRECTORY";

/// Creates a temporary directory, in memory if possible. Killing a process does not discard the page cache,
/// so a real disk would not make the test stricter.
fn scratch() -> tempfile::TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.expect("a directory")
}

fn cycles() -> u64 {
    std::env::var("QUORATE_KILL_CYCLES").ok().and_then(|count| count.parse().ok()).unwrap_or(50)
}

/// Runs a child process until it has reported `reports` lines, waits for the further delay `then`, and kills
/// it. Returns all lines that the child reported.
fn run_and_kill(child: &str, directory: &Path, reports: u64, then: Duration) -> Vec<String> {
    let mut process = Command::new(std::env::current_exe().expect("this test"))
        .args(["--exact", &format!("kill::{child}"), "--ignored", "--nocapture", "--quiet"])
        .env(DIRECTORY, directory)
        .stdout(Stdio::piped())
        .stderr(Stdio::inherit())
        .spawn()
        .expect("a child");
    let output = process.stdout.take().expect("piped");
    let mut lines = BufReader::new(output).lines().map_while(Result::ok).filter(|line| line.contains('@'));
    let mut reported: Vec<String> = lines.by_ref().take(reports as usize).collect();
    assert_eq!(reported.len() as u64, reports, "the child exited before it was killed");
    std::thread::sleep(then);
    process.kill().expect("SIGKILL");
    process.wait().expect("dead");
    reported.extend(lines);
    reported
}

fn directory() -> PathBuf {
    PathBuf::from(std::env::var_os(DIRECTORY).expect("run by the parent"))
}

fn report(line: String) {
    // Use a single write, so that a kill never leaves a partial line.
    let mut output = std::io::stdout().lock();
    output
        .write_all(format!("@{line}\n").as_bytes())
        .and_then(|()| output.flush())
        .expect("the parent reads");
}

fn numbers(reported: &[String], name: &str) -> Vec<u64> {
    let prefix = format!("@{name} ");
    reported.iter().filter_map(|line| line.split_once(&prefix)?.1.parse().ok()).collect()
}

fn log_options(directory: &Path) -> LogOptions {
    let mut options = LogOptions::new(directory.join("log"));
    options.segment_bytes = 64 << 10;
    options.growth_bytes = 16 << 10;
    options
}

#[test]
#[ignore = "a child of `acknowledged_appends_survive_a_kill`"]
fn child_appends() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(async {
        let directory = directory();
        let begin = if directory.join("log").exists() { OpenMode::Existing } else { OpenMode::New };
        let (mut log, _) = LogStore::open(log_options(&directory), begin).expect("opened");
        let mut next = log
            .get_log_state()
            .await
            .expect("the read succeeds")
            .last_log_id
            .map_or(1, |last| last.index + 1);
        let mut rng = Rng(next);
        loop {
            let mut waiting = Vec::new();
            for _ in 0..1 + rng.below(20) {
                let count = 1 + rng.below(5);
                let entries: Vec<_> = (next..next + count).map(|i| entry(1, i, (i % 700) as usize)).collect();
                next += count;
                let (sender, receiver) = TypeConfig::oneshot();
                log.append(entries, IOFlushed::signal(sender)).await.expect("accepted");
                waiting.push((receiver, next - 1));
            }
            for (receiver, last) in waiting {
                receiver.await.expect("the callback is called").expect("the write succeeds");
                report(format!("entry {last}"));
            }
            if rng.below(10) == 0 {
                log.save_vote(&Vote::new(next, 1)).await.expect("the write succeeds");
                report(format!("vote {next}"));
            }
            if next > 400 {
                log.purge(id(1, next - 400)).await.expect("accepted");
            }
        }
    });
}

#[test]
fn acknowledged_appends_survive_a_kill() {
    let scratch = scratch();
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let mut rng = Rng(42);
    let (mut voted, mut torn) = (0, 0);
    for cycle in 0..cycles() {
        let wait = Duration::from_micros(rng.below(3000));
        let reported = run_and_kill("child_appends", scratch.path(), 1 + rng.below(60), wait);
        let acknowledged = numbers(&reported, "entry").into_iter().max().expect("an entry at least");
        voted = numbers(&reported, "vote").into_iter().max().unwrap_or(voted);
        let (mut log, opened) = LogStore::open(log_options(scratch.path()), OpenMode::Existing)
            .unwrap_or_else(|error| panic!("cycle {cycle}: {error}"));
        torn += u32::from(opened.cut.is_some());
        runtime.block_on(async {
            let state = log.get_log_state().await.expect("the read succeeds");
            let last = state.last_log_id.expect("entries").index;
            assert!(
                last >= acknowledged,
                "cycle {cycle}: the log ends at {last}, but {acknowledged} was acknowledged"
            );
            let first = state.last_purged_log_id.map_or(1, |purged| purged.index + 1);
            let found = log.reader().try_get_log_entries(..).await.expect("readable");
            let expected: Vec<_> = (first..=last).map(|i| entry(1, i, (i % 700) as usize)).collect();
            assert!(found == expected, "cycle {cycle}: the entries differ from the appended ones");
            let vote = log
                .reader()
                .read_vote()
                .await
                .expect("the read succeeds")
                .map_or(0, |vote| vote.leader_id().term);
            assert!(vote >= voted, "cycle {cycle}: the vote's term went back from {voted} to {vote}");
            assert!(log.reader().stats().segments < 20, "purged segments are deleted");
        });
    }
    println!("{} cycles, {torn} torn tails", cycles());
}

/// Returns the changes of checkpoint `number`: a few records if it is even, many if it is odd.
fn changes(number: u64) -> Vec<RecordWrite> {
    let mut rng = Rng(number);
    let count = if number.is_multiple_of(2) { 20 } else { 2000 };
    let mut changes = Vec::new();
    for _ in 0..count {
        let key = (rng.below(3000) as u32).to_be_bytes();
        let length = if rng.below(200) == 0 { 60_000 } else { rng.below(300) };
        let value = (rng.below(4) > 0).then(|| vec![number as u8 | 1; length as usize].into());
        changes.push(RecordWrite { key: [&[4_u8][..], &key].concat().into(), value });
    }
    changes
}

fn apply(model: &mut BTreeMap<Vec<u8>, Vec<u8>>, number: u64) {
    for change in changes(number) {
        match change.value {
            Some(value) => model.insert(change.key.to_vec(), value.to_vec()),
            None => model.remove(&change.key[..]),
        };
    }
}

fn meta(number: u64) -> CheckpointMeta {
    CheckpointMeta {
        applied: id(1, number),
        membership: StoredMembership::default(),
        zxid: Zxid(number),
        digest: Digest(u128::from(number)),
        cluster_version: quorate_core::cluster::version::ClusterVersion::FIRST,
    }
}

fn open_checkpoints(directory: &Path) -> SledCheckpoints {
    // Use small size limits, so that the large checkpoints are written as sorted runs.
    SledCheckpoints::open_sized(&directory.join("state"), 128 << 10, 256 << 10).expect("opened")
}

#[test]
#[ignore = "a child of `checkpoints_are_atomic_across_a_kill`"]
fn child_checkpoints() {
    let store = open_checkpoints(&directory());
    let mut number = store.meta().expect("the read succeeds").map_or(0, |meta| meta.applied.index);
    report("open 0".into());
    loop {
        number += 1;
        let ticket = store.begin().expect("the checkpoint begins");
        for part in changes(number).chunks(100) {
            store.stage(ticket, part.to_vec()).expect("staged");
        }
        store.commit(ticket, &meta(number)).expect("the write succeeds");
        report(format!("checkpoint {number}"));
        if number.is_multiple_of(16) {
            let mut replacement = store.begin_replacement().expect("the checkpoint begins");
            let mut records = BTreeMap::new();
            (1..=number + 1).for_each(|number| apply(&mut records, number));
            for (key, value) in &records {
                replacement.add(key, value).expect("added");
            }
            number += 1;
            replacement.seal(&meta(number)).expect("the write succeeds");
            replacement.finish().expect("the checkpoint is installed");
            report(format!("checkpoint {number}"));
        }
    }
}

#[test]
fn checkpoints_are_atomic_across_a_kill() {
    let scratch = scratch();
    let mut rng = Rng(7);
    let (mut model, mut modelled, mut durable) = (BTreeMap::new(), 0, 0);
    for cycle in 0..cycles() {
        let wait = Duration::from_millis(rng.below(40));
        let reported = run_and_kill("child_checkpoints", scratch.path(), 1 + rng.below(4), wait);
        durable = numbers(&reported, "checkpoint").into_iter().max().unwrap_or(durable);
        let store = open_checkpoints(scratch.path());
        let found = store.meta().expect("the read succeeds").map_or(0, |meta| meta.applied.index);
        assert!(found >= durable, "cycle {cycle}: recovered checkpoint {found}, but {durable} was durable");
        while modelled < found {
            modelled += 1;
            apply(&mut model, modelled);
        }
        let mut records = BTreeMap::new();
        store
            .visit(&mut |key, value| {
                records.insert(key.to_vec(), value.to_vec());
                Ok(())
            })
            .expect("readable");
        assert!(records == model, "cycle {cycle}: the records are not those of checkpoint {found}");
    }
    println!("{} cycles, {modelled} checkpoints", cycles());
}
