//! `quorate-bench instructions`: counts the user-space instructions of a request with valgrind's callgrind.
//! Unlike a time, the count hardly depends on the machine's load.

mod callgrind;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use self::callgrind::Counts;
use crate::cluster::{Cluster, MEMBERS, Programs, Setup};
use crate::failure::Outcome;
use crate::progress::{progress_bar, show_step};
use crate::targets::{Connection, Freshness, Protocol};
use crate::workloads::Workload;

/// The nodes of each session. Creating them makes the members allocate their buffers.
const NODES: u64 = 100;
const VALUE: &[u8] = &[7; 100];

#[derive(Clone, Copy, ValueEnum)]
enum Operation {
    Set,
    Create,
    Get,
}

/// Options of `quorate-bench instructions`.
#[derive(Args)]
pub struct Instructions {
    /// The request to count. Values have 100 bytes, and gets are local.
    #[arg(long, value_enum, default_value = "set")]
    operation: Operation,
    /// Use 8 sessions on all members with 32 requests in flight each, instead of one at a time at the leader.
    #[arg(long)]
    full_load: bool,
    /// Number of requests of each session.
    #[arg(long, alias = "writes", default_value_t = 1500, value_parser = clap::value_parser!(u64).range(1..))]
    requests: u64,
    /// Use the SDK instead of a ZooKeeper client.
    #[arg(long)]
    grpc: bool,
    /// Keep each thread's profile of the requests in this directory, for callgrind_annotate.
    #[arg(long)]
    profiles: Option<PathBuf>,
}

/// The counts by role and by the thread's name. Both followers are added up.
type Threads = BTreeMap<(&'static str, String), Counts>;

impl Instructions {
    /// Prints each thread's counts for one request, without what it executes while idle.
    pub async fn run(self) -> Outcome<()> {
        let protocol = if self.grpc { Protocol::Quorate } else { Protocol::QuorateZookeeper };
        let (sessions, in_flight) = if self.full_load { Workload::Set.default_concurrency() } else { (1, 1) };
        let bar = progress_bar((NODES + self.requests) * sessions as u64);
        show_step(&bar, "sending requests under callgrind");
        let setup = Setup { is_under_callgrind: true, ..Setup::default() };
        let cluster = Cluster::start_with(protocol, &Programs::find()?, setup).await?;
        let leader = cluster.leader().await?;
        let clients =
            try_join_all((0..sessions).map(|index| cluster.connect((leader + index) % MEMBERS))).await?;
        let load = |operation, numbers: Range<u64>| {
            let bar = &bar;
            try_join_all(clients.iter().enumerate().map(move |(session, client)| {
                stream::iter(numbers.clone()).map(Ok).try_for_each_concurrent(in_flight, move |number| {
                    bar.inc(1);
                    send(&**client, operation, session, number)
                })
            }))
        };
        load(Operation::Create, 0..NODES).await?;
        count(&cluster, leader, 1, None).await?;
        let started = Instant::now();
        load(self.operation, NODES..NODES + self.requests).await?;
        let duration = started.elapsed();
        let busy = count(&cluster, leader, 2, self.profiles.as_deref()).await?;
        show_step(&bar, "counting the idle members' instructions");
        tokio::time::sleep(duration).await;
        let idle = count(&cluster, leader, 3, None).await?;
        bar.finish_and_clear();
        print(&busy, &idle, self.requests * sessions as u64);
        Ok(())
    }
}

async fn send(client: &dyn Connection, operation: Operation, session: usize, number: u64) -> Outcome<()> {
    let (path, value) = (|number| format!("/session-{session}-{number}"), Bytes::from_static(VALUE));
    match operation {
        Operation::Create => client.create(&path(number), &value).await,
        Operation::Set => client.set(&path(number % NODES), &value).await,
        Operation::Get => client.get(&path(number % NODES), Freshness::Local).await.map(drop),
    }
}

/// Returns the counts since the previous dump, and copies the profiles to `keep`.
async fn count(cluster: &Cluster, leader: usize, dump: u32, keep: Option<&Path>) -> Outcome<Threads> {
    let mut threads = Threads::new();
    for (member, pid) in cluster.pids().into_iter().enumerate() {
        let role = if member == leader { "leader" } else { "followers" };
        for (index, (name, file)) in
            callgrind::dump(pid, cluster.directory(), dump).await?.into_iter().enumerate()
        {
            if let Some(directory) = keep {
                std::fs::create_dir_all(directory)?;
                std::fs::copy(&file, directory.join(format!("{role}-{}-{name}-{index}", member + 1)))?;
            }
            *threads.entry((role, name)).or_default() += Counts::parse(&std::fs::read_to_string(file)?)?;
        }
    }
    Ok(threads)
}

fn print(busy: &Threads, idle: &Threads, requests: u64) {
    let row = |name: &str, busy: Counts, idle: Counts| {
        let each = |busy: u64, idle: u64| busy.saturating_sub(idle) as f64 / requests as f64;
        let instructions = each(busy.instructions, idle.instructions);
        let (allocations, copies) =
            (each(busy.allocations, idle.allocations), each(busy.copies, idle.copies));
        if instructions >= 1.0 {
            println!("{name:<28}{instructions:>13.0}{allocations:>13.1}{copies:>9.1}");
        }
    };
    println!("{:<28}{:>13}{:>13}{:>9}", "FOR EACH REQUEST", "INSTRUCTIONS", "ALLOCATIONS", "COPIES");
    let (mut all_busy, mut all_idle) = (Counts::default(), Counts::default());
    for (key @ (role, thread), counts) in busy {
        let resting = idle.get(key).copied().unwrap_or_default();
        row(&format!("{role}: {thread}"), *counts, resting);
        all_busy += *counts;
        all_idle += resting;
    }
    row("all", all_busy, all_idle);
}
