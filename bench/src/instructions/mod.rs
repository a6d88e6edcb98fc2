//! `quorate-bench instructions`: counts the user-space instructions of a request with valgrind's callgrind.
//! Unlike a time, the count hardly depends on the machine's load.

mod callgrind;
mod dhat;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;

use self::callgrind::Counts;
use crate::cluster::{Cluster, Programs, Setup};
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
    /// Count the bytes that the members copy instead. valgrind does not report those by thread.
    #[arg(long, conflicts_with = "profiles")]
    copied_bytes: bool,
}

/// The counts by role and by the thread's name. Both followers are added up.
type Threads = BTreeMap<(&'static str, String), Counts>;

impl Instructions {
    /// Prints the counts for one request.
    pub async fn run(self) -> Outcome<()> {
        let requests = self.requests * self.concurrency().0 as u64;
        let bar = progress_bar(requests);
        show_step(&bar, "sending requests under valgrind");
        if self.copied_bytes {
            // DHAT reports only at the exit, so a second cluster shows what the start and the stop copy.
            let busy = self.count_bytes(self.requests, &bar).await?;
            let idle = self.count_bytes(0, &bar).await?;
            bar.finish_and_clear();
            println!(
                "bytes copied for each request, by all members: {}",
                busy.saturating_sub(idle) / requests
            );
            return Ok(());
        }
        let (cluster, clients) = self.start(callgrind::OPTIONS).await?;
        let leader = cluster.leader().await?;
        count(&cluster, leader, 1, None).await?;
        let started = Instant::now();
        self.load(&clients, self.operation, NODES..NODES + self.requests, &bar).await?;
        let duration = started.elapsed();
        let busy = count(&cluster, leader, 2, self.profiles.as_deref()).await?;
        show_step(&bar, "counting the idle members' instructions");
        tokio::time::sleep(duration).await;
        let idle = count(&cluster, leader, 3, None).await?;
        bar.finish_and_clear();
        print(&busy, &idle, requests);
        Ok(())
    }

    /// Returns the bytes that a cluster copies in its whole life, if each session sends so many requests.
    async fn count_bytes(&self, requests: u64, bar: &ProgressBar) -> Outcome<u64> {
        let (mut cluster, clients) = self.start(dhat::OPTIONS).await?;
        self.load(&clients, self.operation, NODES..NODES + requests, bar).await?;
        let pids = cluster.pids();
        // A graceful shutdown would add a checkpoint of the writes.
        cluster.abort().await?;
        pids.into_iter().map(|pid| dhat::copied_bytes(pid, cluster.directory())).sum()
    }

    /// Returns the number of sessions, and of the requests that each has in flight.
    fn concurrency(&self) -> (usize, usize) {
        if self.full_load { Workload::Set.default_concurrency() } else { (1, 1) }
    }

    /// Starts a cluster under valgrind, opens the sessions and creates their nodes.
    async fn start(&self, valgrind: &'static [&'static str]) -> Outcome<(Cluster, Vec<Box<dyn Connection>>)> {
        let protocol = if self.grpc { Protocol::Quorate } else { Protocol::QuorateZookeeper };
        let setup = Setup { valgrind: Some(valgrind), ..Setup::default() };
        let cluster = Cluster::start_with(protocol, &Programs::find()?, setup).await?;
        let leader = cluster.leader().await?;
        let (sessions, _) = self.concurrency();
        let clients = try_join_all((0..sessions).map(|index| cluster.connect(leader + index))).await?;
        self.load(&clients, Operation::Create, 0..NODES, &ProgressBar::hidden()).await?;
        Ok((cluster, clients))
    }

    async fn load(
        &self,
        clients: &[Box<dyn Connection>],
        operation: Operation,
        numbers: Range<u64>,
        bar: &ProgressBar,
    ) -> Outcome<()> {
        let (_, in_flight) = self.concurrency();
        let sessions = clients.iter().enumerate().map(|(session, client)| {
            stream::iter(numbers.clone()).map(Ok).try_for_each_concurrent(in_flight, move |number| {
                bar.inc(1);
                send(&**client, operation, session, number)
            })
        });
        try_join_all(sessions).await.map(drop)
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
