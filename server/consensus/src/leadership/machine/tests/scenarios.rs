//! Runs the files in `scripts`. Each has blocks of commands, `---`, the expected output and an empty line.
//! Member 1 leads at first, and times are in milliseconds. `UPDATE_SCRIPTS=1` rewrites the expected output.

use std::fs;
use std::time::Duration;

use quorate_core::id::MemberId;

use super::super::{Event, Reach};
use super::cluster::{Cluster, Fault, Message};

#[test]
fn scripts_give_their_expected_output() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/src/leadership/machine/tests/scripts");
    for entry in fs::read_dir(directory).expect("the scripts exist") {
        let path = entry.expect("a directory entry").path();
        let expected = fs::read_to_string(&path).expect("a text file");
        let mut cluster = Cluster::led(3);
        let blocks: Vec<String> =
            expected.split("\n\n").map(|block| run_block(&mut cluster, block)).collect();
        let actual = blocks.join("\n");
        if std::env::var_os("UPDATE_SCRIPTS").is_some() {
            fs::write(&path, actual).expect("the script is writable");
        } else {
            assert!(actual == expected, "{} gave:\n{actual}", path.display());
        }
    }
}

/// Returns the block with its actual output.
fn run_block(cluster: &mut Cluster, block: &str) -> String {
    let (commands, _) = block.split_once("---\n").expect("a block has a separator");
    cluster.trace = Some(Vec::new());
    commands.lines().filter(|line| !line.starts_with('#')).for_each(|line| run_command(cluster, line));
    let mut output = cluster.trace.take().unwrap_or_default();
    let serving: Vec<u64> = cluster.ids().filter(|id| cluster.commits_through(*id)).map(|id| id.0).collect();
    for id in cluster.ids() {
        output.extend(cluster.machine(id).fault().map(|fault| format!("{id} does not serve: {fault:?}")));
    }
    output.push(format!("writes commit through {serving:?}"));
    format!("{commands}---\n{}\n", output.join("\n"))
}

fn run_command(cluster: &mut Cluster, line: &str) {
    let (name, arguments) = line.split_once(' ').expect("a command has arguments");
    let arguments: Vec<u64> = arguments.split(' ').map(|word| word.parse().expect("a number")).collect();
    match (name, &arguments[..]) {
        ("run", &[ms]) => cluster.run(Duration::from_millis(ms), true),
        ("lose-votes", &[ms]) => {
            for _ in 0..ms {
                cluster.run(Duration::from_millis(1), false);
                cluster.in_flight.retain(|(.., message)| !matches!(message, Message::Voted(_)));
                (0..cluster.in_flight.len()).for_each(|_| cluster.deliver(0));
            }
        }
        ("members", &[count]) => {
            *cluster = Cluster::led(count);
            cluster.trace = Some(Vec::new());
        }
        ("delay", &[id, ms]) => cluster.set_delay(MemberId(id), Duration::from_millis(ms)),
        ("load", &[id, bytes_per_second]) => cluster.set_load(MemberId(id), bytes_per_second),
        _ => run_on_members(cluster, name, &arguments.into_iter().map(MemberId).collect::<Vec<_>>()),
    }
}

fn run_on_members(cluster: &mut Cluster, name: &str, members: &[MemberId]) {
    match (name, members) {
        ("crash", &[id]) => cluster.inject(Fault::Down(id)),
        ("close", &[from, to]) => cluster.inject(Fault::Closed(from, to)),
        ("lag", &[id]) => cluster.inject(Fault::Lagging(id)),
        ("stall", &[id]) => cluster.inject(Fault::Stalled(id)),
        ("mtu", &[id]) => cluster.inject(Fault::Mtu(id)),
        ("purge", &[id]) => cluster.purge(id),
        ("heal", members) => cluster.heal(members),
        ("transfer", &[to]) => cluster.transfer(to),
        ("retire", &[id]) => cluster.report(id, Event::Retire),
        ("avoid", &[id]) => cluster.report(id, Event::AvoidLeadership),
        ("lose-writes", &[id, leader]) => {
            cluster.report(id, Event::Forwarding { leader, reach: Reach::QuorumWithoutLeader })
        }
        ("deliver-writes", &[id, leader]) => {
            cluster.report(id, Event::Forwarding { leader, reach: Reach::Leader })
        }
        ("remove", &[id]) => _ = cluster.voters.remove(&id),
        _ => panic!("unknown command: {name}"),
    }
}
