//! Measures the cost of applying a command to the state machine. The cost includes updating the state's hash,
//! logging the change for watches, and caching the reply in case the write is retried.
//!
//! Run `cargo run --release -p quorate-core --example apply_speed [nodes]`. The program first grows the tree
//! to that many nodes and reports the rate of creates, which must not drop as the tree grows. It then
//! measures individual kinds of commands.

use std::time::Instant;

use bytes::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::id::{AttachEpoch, MemberId, SessionId, Timestamp, WriteNumber};
use quorate_core::operations::command::{Command, Create, EntryHeader, MultiOperation, Operation, Origin};
use quorate_core::state::{CommandOutcome, State};
use quorate_core::tree::znode::CreateMode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUND: u64 = 200_000;

/// A state with one open session, and a generator of that session's commands.
struct Bench {
    state: State,
    number: u64,
    random: u64,
}

impl Bench {
    fn new() -> Bench {
        let mut state = State::new();
        let origin = Origin::Call { member: MemberId(1), ticket: 0, request: None };
        let operation = Operation::OpenSession { timeout_ms: 4000, member: MemberId(1) };
        state.apply(&EntryHeader::default(), &Command { origin, identities: [].into(), operation });
        Bench { state, number: 0, random: 1 }
    }

    fn random_below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.random >> 33) % bound
    }

    fn command(&mut self, operation: Operation) -> Command {
        self.number += 1;
        let origin = Origin::Session {
            session: SessionId(1),
            epoch: AttachEpoch(1),
            number: WriteNumber(self.number),
            acknowledged: WriteNumber(self.number.saturating_sub(16)),
        };
        Command { origin, identities: [].into(), operation }
    }

    fn create(&mut self, path: String) -> Command {
        let data = Some(Bytes::from(vec![1; 100]));
        let mode = CreateMode::Persistent;
        self.command(Operation::Create(Create { path, data, acl: AclEntry::open(), mode }))
    }

    /// Applies prebuilt commands and prints the average and worst time per command.
    fn run(&mut self, label: &str, commands: Vec<Command>) {
        let count = commands.len();
        let mut header = EntryHeader { time: Timestamp(1_700_000_000_000), entropy: [0; 16] };
        let mut worst = 0;
        let (start, start_cpu) = (Instant::now(), cpu_nanoseconds());
        for command in &commands {
            let began = Instant::now();
            header.time.0 += 1;
            let applied = self.state.apply(&header, command);
            let CommandOutcome::Reply(reply) = &applied.outcome else { panic!("{applied:?}") };
            assert!(reply.result.is_ok(), "{reply:?}");
            worst = worst.max(began.elapsed().as_nanos());
        }
        let each = start.elapsed().as_nanos() as f64 / count as f64;
        let cpu = (cpu_nanoseconds() - start_cpu) as f64 / count as f64;
        println!(
            "{label:48} {cpu:7.0} ns of CPU per command ({each:.0} ns elapsed, worst {} µs)",
            worst / 1000
        );
    }
}

/// Returns the CPU time used so far, which other load on the machine does not inflate.
fn cpu_nanoseconds() -> u64 {
    let statistics =
        std::fs::read_to_string("/proc/self/schedstat").expect("read /proc/self/schedstat (Linux only)");
    statistics
        .split(' ')
        .next()
        .and_then(|field| field.parse().ok())
        .expect("the first field of schedstat is a number")
}

fn main() {
    let nodes = std::env::args()
        .nth(1)
        .map_or(1_000_000, |nodes| nodes.parse().expect("the node count must be a number"));
    let mut bench = Bench::new();
    let top = bench.create("/top".into());
    bench.run("create the parent", vec![top]);
    let mut made = 0;
    while made < nodes {
        let commands =
            (made..made + ROUND).map(|number| bench.create(format!("/top/n{number:010}"))).collect();
        made += ROUND;
        bench.run(&format!("create in name order, up to {made} children"), commands);
    }
    let commands = (0..ROUND)
        .map(|number| {
            let path = format!("/top/{:08x}{number}", bench.random_below(1 << 32));
            bench.create(path)
        })
        .collect();
    bench.run("create children in random order", commands);
    let commands = (0..ROUND)
        .map(|_| {
            let path = format!("/top/n{:010}", bench.random_below(made));
            let data = Some(Bytes::from(vec![2; 100]));
            bench.command(Operation::SetData { path, data, version: -1 })
        })
        .collect();
    bench.run("set 100 bytes on a random node", commands);
    let commands = (0..ROUND)
        .map(|_| {
            let data = Some(Bytes::from(vec![2; 100]));
            bench.command(Operation::SetData { path: "/top/n0000000001".into(), data, version: -1 })
        })
        .collect();
    bench.run("set 100 bytes on the same node", commands);
    let commands = (0..ROUND / 10)
        .map(|_| {
            let operations = (0..10).map(|_| MultiOperation::SetData {
                path: format!("/top/n{:010}", bench.random_below(made)),
                data: Some(Bytes::from(vec![3; 100])),
                version: -1,
            });
            let operations = operations.collect();
            bench.command(Operation::Multi(operations))
        })
        .collect();
    bench.run("multi of ten sets", commands);
    let commands = (0..ROUND)
        .map(|number| {
            let path = format!("/top/n{:010}", number * (made / ROUND));
            bench.command(Operation::Delete { path, version: -1 })
        })
        .collect();
    bench.run("delete evenly spaced nodes", commands);
    let start = Instant::now();
    bench.state.freeze();
    println!("froze the state in {:?}", start.elapsed());
    let commands = (0..ROUND)
        .map(|_| {
            let spread = made / ROUND;
            let path = if spread > 1 {
                format!("/top/n{:010}", bench.random_below(ROUND) * spread + 1)
            } else {
                "/top".into()
            };
            let data = Some(Bytes::from(vec![4; 100]));
            bench.command(Operation::SetData { path, data, version: -1 })
        })
        .collect();
    bench.run("set while a checkpoint view is frozen", commands);
    let start = Instant::now();
    let (mut records, mut bytes) = (0, 0);
    loop {
        let chunk = bench.state.frozen_chunk(1 << 20);
        if chunk.is_empty() {
            break;
        }
        records += chunk.len();
        bytes += chunk.iter().map(|write| write.value.as_ref().map_or(0, Bytes::len)).sum::<usize>();
    }
    println!("read {records} records ({bytes} bytes) from the frozen view in {:?}", start.elapsed());
    let start = Instant::now();
    assert_eq!(bench.state.recompute_digest(), bench.state.digest());
    println!("recomputed the digest in {:?}", start.elapsed());
}
