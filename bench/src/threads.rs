//! `quorate-bench threads`: measures how one member's CPU time is spread over its threads under TLS reads.

use std::time::Duration;

use clap::Args;

use crate::cluster::processes::{busy_threads, cpu_micros, thread_cpu_micros};
use crate::cluster::{Cluster, Programs, Setup};
use crate::failure::Outcome;
use crate::progress::{progress_bar, show_step};
use crate::targets::{Freshness, Protocol};
use crate::workloads::{Params, TargetCluster, Workload, get};

/// The name of a member's worker threads.
const WORKER: &str = "quorate-worker";
/// The number of cores of a hypothetical machine, for which the report estimates the speed-up over a single
/// core. The estimate assumes the default number of worker threads: one fewer than the number of cores.
const CORES: f64 = 8.0;

/// Options of `quorate-bench threads`.
#[derive(Args)]
pub struct Threads {
    /// Number of worker threads in each member (the `worker_threads` setting).
    #[arg(long, default_value_t = 4)]
    workers: usize,
    /// Number of TLS connections, all to the leader.
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// Duration of the measurement, in seconds.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
}

impl Threads {
    /// Runs the reads and prints each thread's share of the leader's CPU time.
    pub async fn run(self) -> Outcome<()> {
        let programs = Programs::find()?;
        let bar = progress_bar(1);
        show_step(&bar, "reading over TLS");
        let setup = Setup { worker_threads: Some(self.workers), ..Setup::default() };
        let cluster = Cluster::start_with(Protocol::QuorateTls, &programs, setup).await?;
        let leader = cluster.leader().await?;
        let pid = cluster.pids()[leader];
        let endpoints = vec![cluster.endpoint(leader).to_owned()];
        let member = TargetCluster { protocol: cluster.protocol(), endpoints, pids: vec![pid] };
        let duration = Duration::from_secs_f64(self.seconds.clamp(0.1, 3600.0));
        let params = Params { connections: self.connections.max(1), ..Params::of(Workload::Get, duration) };

        let connections = get::prepare(&member, &params).await?;
        let (before, total_before) = (thread_cpu_micros(pid)?, cpu_micros(&[pid]));
        let stats = get::measure(connections, &member, &params, Freshness::Local).await?;
        let threads = busy_threads(pid, &before)?;
        let total = cpu_micros(&[pid]).saturating_sub(total_before);
        bar.finish_and_clear();
        if total == 0 {
            return Err("the member used no measurable CPU time; raise --seconds".into());
        }

        let share = |micros: u64| micros as f64 / total as f64;
        println!("{}", Cluster::description(cluster.protocol(), &programs).0);
        println!(
            "{} workers, {} TLS connections, {:.0} reads/s\n",
            self.workers,
            params.connections,
            stats.throughput.unwrap_or_default()
        );
        println!("{:<16} {:>8} {:>7}", "thread", "CPU ms", "share");
        for (name, micros) in &threads {
            println!("{name:<16} {:>8} {:>5.1} %", micros / 1000, 100.0 * share(*micros));
        }
        let workers = threads.iter().filter(|(name, _)| name == WORKER).map(|(_, micros)| micros).sum();
        let serial = threads.iter().find(|(name, _)| name != WORKER).map_or(0, |(_, micros)| *micros);
        // The busiest core limits throughput. It runs a worker or the busiest other thread.
        let busiest_core = (share(workers) / (CORES - 1.0)).max(share(serial)).max(1.0 / CORES);
        println!(
            "\nupper bound on {CORES} cores, without lock contention: {:.1}× the throughput of one core",
            1.0 / busiest_core
        );
        Ok(())
    }
}
