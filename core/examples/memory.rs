//! Measures the memory overhead of a million znodes, excluding their names and data.
//!
//! Run `cargo run --release -p quorate-core --example memory [nodes]`. Each tree shape runs in its own
//! process and reports the resident memory that its nodes added. The budget is 150 bytes per node.

use std::process::Command as Process;

use bytes::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::cluster::settings::Setting;
use quorate_core::id::{AttachEpoch, MemberId, SessionId, Timestamp, WriteNumber};
use quorate_core::operations::command::{Command, Create, EntryHeader, Operation, Origin};
use quorate_core::state::{CommandOutcome, State};
use quorate_core::tree::znode::CreateMode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SHAPES: [&str; 6] = ["one-parent", "one-parent-shuffled", "spread", "pairs", "chains", "ephemerals"];
const DATA_BYTES: usize = 100;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.as_slice() {
        [shape, nodes] => measure(shape, nodes.parse().expect("the node count must be a number")),
        _ => {
            let nodes = arguments.first().map_or("1000000", String::as_str);
            let program = std::env::current_exe().expect("find the current executable");
            for shape in SHAPES {
                let status = Process::new(&program).args([shape, nodes]).status();
                assert!(status.expect("start the child process").success());
            }
        }
    }
}

fn measure(shape: &str, nodes: u32) {
    let mut state = State::new();
    let apply_internal = |state: &mut State, operation| {
        state.apply(
            &EntryHeader::default(),
            &Command { origin: Origin::Internal, identities: [].into(), operation },
        )
    };
    apply_internal(&mut state, Operation::Set(Setting::ChangeLogBytes(1 << 20)));
    // A session can own at most 100,000 ephemeral nodes, so spread the creates round-robin over several
    // sessions.
    let sessions = u64::from(nodes) / 50_000 + 1;
    for _ in 0..sessions {
        let open = Operation::OpenSession { timeout_ms: 4000, member: MemberId(1) };
        let call = Origin::Call { member: MemberId(1), ticket: 0, request: None };
        state.apply(
            &EntryHeader::default(),
            &Command { origin: call, identities: [].into(), operation: open },
        );
    }
    let mut writes = 0;
    let mut create = |state: &mut State, path: String, mode, data: &[u8]| {
        let number = writes / sessions + 1;
        let origin = Origin::Session {
            session: SessionId(writes % sessions + 1),
            epoch: AttachEpoch(1),
            number: WriteNumber(number),
            acknowledged: WriteNumber(number - 1),
        };
        writes += 1;
        let data = Some(Bytes::copy_from_slice(data));
        let operation = Operation::Create(Create { path, data, acl: AclEntry::open(), mode });
        let header = EntryHeader { time: Timestamp(1_700_000_000_000 + writes as i64), entropy: [0; 16] };
        let applied = state.apply(&header, &Command { origin, identities: [].into(), operation });
        assert!(matches!(applied.outcome, CommandOutcome::Reply(reply) if reply.result.is_ok()));
    };
    // Warm up, so that the change log and other bounded structures are full before the measurement starts.
    create(&mut state, "/top".into(), CreateMode::Persistent, b"");
    for warm_up in 0..30_000 {
        create(&mut state, format!("/top/w{warm_up}"), CreateMode::Persistent, &[0; DATA_BYTES]);
    }
    let (before, nodes_before) = (resident_bytes(), state.counts().znodes);
    let mut names_bytes = 0u64;
    let mut last_chain = String::new();
    for number in 0..nodes {
        let (path, mode) = match shape {
            "one-parent" => (format!("/top/n{number:010}"), CreateMode::Persistent),
            "one-parent-shuffled" => {
                let shuffled = number.wrapping_mul(2_654_435_761);
                (format!("/top/n{shuffled:010}"), CreateMode::Persistent)
            }
            "ephemerals" => (format!("/top/n{number:010}"), CreateMode::Ephemeral),
            "spread" => match number % 11 {
                0 => (format!("/s{:08}", number / 11), CreateMode::Persistent),
                child => (format!("/s{:08}/c{child:08}", number / 11), CreateMode::Persistent),
            },
            "pairs" => match number % 3 {
                0 => (format!("/s{:08}", number / 3), CreateMode::Persistent),
                child => (format!("/s{:08}/c{child:08}", number / 3), CreateMode::Persistent),
            },
            "chains" => {
                if number % 8 == 0 {
                    last_chain = format!("/c{:08}", number / 8);
                } else {
                    last_chain.push_str("/below");
                }
                (last_chain.clone(), CreateMode::Persistent)
            }
            other => panic!("unknown shape {other}"),
        };
        names_bytes += (path.len() - path.rfind('/').map_or(0, |slash| slash + 1)) as u64;
        create(&mut state, path, mode, &[7; DATA_BYTES]);
    }
    let added = state.counts().znodes - nodes_before;
    assert_eq!(added, u64::from(nodes));
    let grown = resident_bytes() - before;
    let payload = names_bytes + added * DATA_BYTES as u64;
    println!(
        "{shape:20} {added} nodes: {:6.1} MiB resident, {:5.1} bytes of overhead per node, plus {:5.1} bytes of name and data",
        grown as f64 / 1048576.0,
        (grown as f64 - payload as f64) / added as f64,
        payload as f64 / added as f64,
    );
}

fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("read /proc/self/statm (Linux only)");
    let pages: u64 = statm
        .split(' ')
        .nth(1)
        .and_then(|pages| pages.parse().ok())
        .expect("the second field of statm is a number");
    pages * 4096
}
