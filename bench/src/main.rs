//! `quorate-bench`: a load generator for Quorate, ZooKeeper and etcd.
//!
//! - `compare` starts a three-member cluster of each on loopback, runs the same workloads on all of them and
//!   prints the results side by side.
//! - `run` runs workloads on an existing cluster.
//! - `scale` measures how costs change when the number of sessions, watches or other resources grows tenfold.
//! - `followers` measures the cost of pushing a service change to many subscribers.
//! - `shards` measures hand-overs, balance and idle cost of a sharded service.
//! - `recipes` measures how the cost of the SDK's recipes grows with the number of contenders.
//! - `backup` measures backup and restore of a large tree, and the overhead of a continuous backup.
//! - `age` measures disk space, writes and memory while the same amount of data is rewritten again and again.
//! - `train` generates the load for profile-guided optimisation (deploy/tune.sh).
//!
//! `targets` contains the clients, and `cluster` manages the server processes.

mod age;
mod backups;
mod cluster;
mod compare;
mod failure;
mod followers;
mod generated;
mod progress;
mod recipes;
mod report;
mod scale;
mod shards;
mod targets;
mod training;
mod warm_up;
mod workloads;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::age::Age;
use crate::backups::Backups;
use crate::compare::Comparison;
use crate::failure::Outcome;
use crate::followers::Followers;
use crate::report::{Report, Run};
use crate::scale::Scale;
use crate::targets::Protocol;
use crate::workloads::{Params, TargetCluster, Workload};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Benchmark Quorate, ZooKeeper and etcd.
#[derive(Parser)]
#[command(version, about, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start a three-member cluster of each server and compare them.
    Compare {
        #[command(flatten)]
        comparison: Comparison,
        /// Write all measurements to this file as JSON.
        #[arg(long)]
        json: Option<PathBuf>,
        /// Write a throughput chart to this file as SVG.
        #[arg(long)]
        svg: Option<PathBuf>,
    },
    /// Run workloads on a running cluster.
    Run(Load),
    /// Measure how costs change when the number of sessions, watches or other resources grows from N to 10 ×
    /// N.
    Scale(Scale),
    /// Measure the cost of pushing a service change to many subscribers.
    Followers(Followers),
    /// Measure hand-overs, balance and idle cost of a sharded service.
    Shards(shards::Options),
    /// Measure the bytes and writes of one operation of each recipe, at N and 10 × N contenders.
    Recipes(recipes::Options),
    /// Measure backup and restore of a large tree, and the overhead of a continuous backup.
    Backup(Backups),
    /// Measure disk space, writes and memory while the data is overwritten, deleted and refilled.
    Age(Age),
    /// Run a mixed load for profile-guided optimisation (used by deploy/tune.sh).
    Train,
}

/// Options of `quorate-bench run`, which uses an existing cluster.
#[derive(Args)]
struct Load {
    /// Workloads to run.
    #[arg(value_enum, required = true)]
    workloads: Vec<Workload>,
    /// Client protocol to use.
    #[arg(long, value_enum, default_value = "quorate")]
    target: Protocol,
    /// Addresses of the members. Sessions are assigned to them round-robin.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7400,127.0.0.1:7410,127.0.0.1:7420")]
    endpoints: Vec<String>,
    /// Number of sessions. The default depends on the workload.
    #[arg(long)]
    connections: Option<usize>,
    /// Number of requests in flight per session. The default depends on the workload.
    #[arg(long)]
    in_flight: Option<usize>,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Duration of each workload, in seconds. The first tenth is warm-up.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Process ids of the servers, for measuring CPU time and memory.
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
}

fn main() -> ExitCode {
    // Raise the open file limit, which is often 1,024. If this fails, a workload that needs more connections
    // reports the error.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    // Use a single thread, so that the load generator takes little CPU from servers on the same machine.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("quorate-bench: failed to start the runtime: {error}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(run(Arguments::parse().command)) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("quorate-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command) -> Outcome<ExitCode> {
    match command {
        Command::Compare { comparison, json, svg } => {
            let report = comparison.run(json).await?;
            println!("{}", report::text(&report));
            if let Some(path) = svg {
                std::fs::write(path, report::svg(&report))?;
            }
            Ok(if report.failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        Command::Run(load) => load.run().await,
        Command::Scale(scale) => Ok(if scale.run().await? { ExitCode::SUCCESS } else { ExitCode::FAILURE }),
        Command::Followers(followers) => {
            followers.run().await?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Backup(backups) => {
            backups.run().await?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Age(age) => age.run().await.map(|()| ExitCode::SUCCESS),
        Command::Shards(shards) => {
            Ok(if shards.run().await? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        Command::Recipes(recipes) => {
            Ok(if recipes.run().await? { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        Command::Train => training::run().await.map(|()| ExitCode::SUCCESS),
    }
}

impl Load {
    async fn run(self) -> Outcome<ExitCode> {
        let cluster_info = TargetCluster {
            protocol: self.target,
            endpoints: self.endpoints.clone(),
            pids: self.pids.clone(),
        };
        let mut report = Report::new(self.value_bytes, self.seconds);
        for workload in &self.workloads {
            let (connections, in_flight) = workload.default_concurrency();
            let params = Params {
                connections: self.connections.unwrap_or(connections).max(1),
                in_flight: self.in_flight.unwrap_or(in_flight).max(1),
                value_bytes: self.value_bytes,
                duration: Duration::from_secs_f64(self.seconds.clamp(0.1, 3600.0)),
                nodes: 0,
                kills: 0,
            };
            let rows = workloads::run_steady(*workload, &cluster_info, &params).await?;
            report.runs.extend(rows.into_iter().map(|stats| Run {
                round: 1,
                target: self.target.name().into(),
                leader: None,
                load_average: None,
                stats,
            }));
        }
        print!("{}", report::text(&report));
        Ok(ExitCode::SUCCESS)
    }
}
