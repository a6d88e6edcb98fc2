//! Measures log append throughput, and the time and memory needed to checkpoint a million znodes.
//!
//! ```text
//! cargo run --release -p quorate-server --example storage_speed -- log [directory]
//! cargo run --release -p quorate-server --example storage_speed -- checkpoint [directory] [nodes]
//! ```
//!
//! The results depend on the disk, so pass a directory on the disk that you want to measure.

use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::vote::RaftLeaderIdExt;
use parking_lot::Mutex;
use quorate_core::access::acl::AclEntry;
use quorate_core::id::{MemberId, Timestamp};
use quorate_core::operations::command::{Command, Create, EntryHeader, Operation, Origin};
use quorate_core::record::RecordWrite;
use quorate_core::state::State;
use quorate_core::tree::znode::CreateMode;
use quorate_storage::checkpoint::{
    CheckpointMeta, CheckpointStore, Checkpointer, FrozenSource, SledCheckpoints, WorkMode, load_state,
};
use quorate_storage::files::DiskFiles;
use quorate_storage::log_store::{LogOptions, LogStore, OpenMode};
use quorate_storage::snapshot_store::SnapshotStore;
use quorate_storage::types::{Entry, EntryPayload, LeaderId, LogId, Payload, StoredMembership, TypeConfig};

#[global_allocator]
static ALLOCATOR: quorate_allocator::Allocator = quorate_allocator::Allocator;

const RUN: Duration = Duration::from_secs(2);

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let word = |position: usize| arguments.get(position).map(String::as_str);
    let directory = word(1).map_or_else(std::env::temp_dir, PathBuf::from).join("quorate-storage-speed");
    let nodes = word(2).map_or(1_000_000, |nodes| nodes.parse().expect("the node count must be an integer"));
    match word(0) {
        Some("log") => log(&directory),
        Some("checkpoint") => {
            remove(&directory);
            // Run each step in a new process, so that earlier steps do not distort the measurement.
            for step in ["write", "load", "load"] {
                let program = std::env::current_exe().expect("a running program has a path");
                let status = Process::new(program)
                    .args([step, word(1).unwrap_or("/tmp"), &nodes.to_string()])
                    .status();
                assert!(status.expect("the program can run itself").success());
            }
            remove(&directory);
        }
        Some("write") => write(&directory, nodes),
        Some("load") => load(&directory),
        _ => eprintln!("usage: storage_speed log [directory] | checkpoint [directory] [nodes]"),
    }
}

fn remove(directory: &Path) {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => panic!("{error}"),
        _ => {}
    }
}

fn id(index: u64) -> LogId {
    LogId::new(LeaderId::new_committed(1, 1), index)
}

/// Measures the throughput and latency of single-entry appends, with 1 to 256 appends in flight. The log
/// writer syncs concurrent appends together (group commit).
fn log(directory: &Path) {
    let payload = Payload(Bytes::from(vec![7; 256]));
    println!("in flight   entries/s   p50 µs   p99 µs");
    for in_flight in [1, 16, 64, 256] {
        remove(directory);
        std::fs::create_dir_all(directory).expect("the directory is created");
        let (mut log, _) = LogStore::open(LogOptions::new(directory.join("log")), OpenMode::New)
            .expect("the log is created");
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("the runtime starts");
        let mut waits = Vec::new();
        let begun = Instant::now();
        runtime.block_on(async {
            let mut waiting = std::collections::VecDeque::new();
            let mut index = 0;
            while begun.elapsed() < RUN {
                while waiting.len() < in_flight {
                    let entry = Entry { log_id: id(index), payload: EntryPayload::Normal(payload.clone()) };
                    let (sender, receiver) = TypeConfig::oneshot();
                    log.append([entry], IOFlushed::signal(sender)).await.expect("the append is accepted");
                    waiting.push_back((Instant::now(), receiver));
                    index += 1;
                }
                let (since, receiver) = waiting.pop_front().expect("at least one append is in flight");
                receiver.await.expect("the callback is called").expect("the write succeeds");
                waits.push(since.elapsed());
                // Purge periodically, as a real member does.
                if index % 200_000 == 0 {
                    log.purge(id(index - 100_000)).await.expect("the purge is accepted");
                }
            }
        });
        let rate = waits.len() as f64 / begun.elapsed().as_secs_f64();
        waits.sort_unstable();
        let at = |share: f64| waits[((waits.len() - 1) as f64 * share) as usize].as_micros();
        println!("{in_flight:>9} {rate:>11.0} {:>8} {:>8}", at(0.5), at(0.99));
    }
    remove(directory);
}

struct Source(Mutex<(State, u64)>);

impl Source {
    fn create(&self, from: u64, count: u64) {
        let mut inner = self.0.lock();
        for number in from..from + count {
            inner.1 += 1;
            let path = format!("/n{number:010}");
            let data = Some(Bytes::from(vec![number as u8; 100]));
            let operation =
                Operation::Create(Create { path, data, acl: AclEntry::open(), mode: CreateMode::Persistent });
            let ticket = inner.1;
            let origin = Origin::Call { member: MemberId(1), ticket, request: None };
            let header = EntryHeader { time: Timestamp(1_700_000_000_000 + number as i64), entropy: [0; 16] };
            inner.0.apply(&header, &Command { origin, identities: [].into(), operation });
        }
    }

    fn set(&self, nodes: u64, count: u64) {
        let mut inner = self.0.lock();
        for step in 0..count {
            inner.1 += 1;
            let number = step.wrapping_mul(2_654_435_761) % nodes;
            let data = Some(Bytes::from(vec![step as u8; 100]));
            let operation = Operation::SetData { path: format!("/n{number:010}"), data, version: -1 };
            let ticket = inner.1;
            let origin = Origin::Call { member: MemberId(1), ticket, request: None };
            let header = EntryHeader { time: Timestamp(1_800_000_000_000 + step as i64), entropy: [0; 16] };
            inner.0.apply(&header, &Command { origin, identities: [].into(), operation });
        }
    }
}

impl FrozenSource for Source {
    fn begin(&self) -> Option<CheckpointMeta> {
        let mut inner = self.0.lock();
        inner.0.freeze();
        Some(CheckpointMeta {
            applied: id(inner.1),
            membership: StoredMembership::default(),
            zxid: inner.0.zxid(),
            digest: inner.0.digest(),
            cluster_version: quorate_core::cluster::version::ClusterVersion::FIRST,
        })
    }

    fn chunk(&self, bytes_max: usize) -> Vec<RecordWrite> {
        self.0.lock().0.frozen_chunk(bytes_max)
    }

    fn abandon(&self) {
        self.0.lock().0.abandon_frozen();
    }
}

fn write(directory: &Path, nodes: u64) {
    let source = Arc::new(Source(Mutex::new((State::new(), 0))));
    source.create(0, nodes);
    println!("created {nodes} nodes in memory: {}", memory());
    let store = Arc::new(SledCheckpoints::open(directory).expect("the checkpoint store opens"));
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("the runtime starts");
    let checkpointer =
        Checkpointer::start(store.clone(), WorkMode::Thread).expect("the checkpoint thread starts");
    let checkpoint = |step_name: &str| {
        let begun = Instant::now();
        runtime.block_on(checkpointer.checkpoint(source.clone())).expect("the write succeeds");
        println!("{step_name}: {:.2?}, {}", begun.elapsed(), memory());
    };
    checkpoint("first checkpoint (all nodes)");
    source.set(nodes, 1000);
    checkpoint("checkpoint of 1,000 scattered changes");
    source.set(nodes, 100_000);
    checkpoint("checkpoint of 100,000 scattered changes");
    source.create(nodes, nodes / 10);
    checkpoint("checkpoint of 10% new nodes");
    let files = SnapshotStore::open(Arc::new(DiskFiles), directory.join("snapshots"))
        .expect("the snapshot store opens");
    let begun = Instant::now();
    let built = runtime.block_on(checkpointer.run(move |store| files.build(store, 0, 0)));
    let file = built.expect("the checkpoint thread is running").expect("the snapshot is built");
    let length = std::fs::metadata(&file.path).expect("the snapshot file exists").len() >> 20;
    println!("snapshot file: {:.2?}, {length} MiB, {}", begun.elapsed(), memory());
    assert!(store.meta().expect("the read succeeds").is_some());
}

fn load(directory: &Path) {
    let begun = Instant::now();
    let store = SledCheckpoints::open(directory).expect("the checkpoint store opens");
    println!("open the checkpoint: {:.2?}, {}", begun.elapsed(), memory());
    let begun = Instant::now();
    let mut bytes = 0;
    store
        .visit(&mut |key, value| {
            bytes += key.len() + value.len();
            std::ops::ControlFlow::Continue(())
        })
        .expect("the data is valid");
    println!("read all {} MiB of records: {:.2?}, {}", bytes >> 20, begun.elapsed(), memory());
    let begun = Instant::now();
    let (state, _) =
        load_state(&store, directory, 0).expect("the data is valid").expect("a checkpoint exists");
    println!("load {} nodes: {:.2?}, {}", state.counts().znodes, begun.elapsed(), memory());
}

/// Formats the current and peak resident memory.
fn memory() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mebibytes = |name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        Some(line.trim().trim_end_matches(" kB").parse::<u64>().ok()? >> 10)
    };
    let (now, peak) = (mebibytes("VmRSS:"), mebibytes("VmHWM:"));
    format!("resident {} MiB, peak {} MiB", now.unwrap_or(0), peak.unwrap_or(0))
}
