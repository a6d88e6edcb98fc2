//! `quorate-bench`: a load generator for Quorate, ZooKeeper and etcd.
//!
//! - `compare` starts three members of each on loopback, runs the same workloads in turn and shows the
//!   figures side by side;
//! - `run` runs workloads on a cluster that is already running;
//! - `scale` measures what sessions, watches and the like cost with N of them and with 10 N;
//! - `followers` measures what a change costs a member that many clients follow;
//! - `backup` measures a backup of a large tree, its restore, and what a backup costs that follows a load;
//! - `train` gives members work of every kind, for deploy/tune.sh;
//! - `floor` shows what the machine and gRPC can do when a server does nothing.
//!
//! targets/ has the clients, cluster/ the processes; workloads/, floor/ and report/ are what their names say.

mod backups;
mod cluster;
mod compare;
mod failure;
mod floor;
mod followers;
mod generated;
mod report;
mod scale;
mod targets;
mod training;
mod workloads;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::backups::Backups;
use crate::compare::Comparison;
use crate::failure::Outcome;
use crate::followers::Followers;
use crate::report::{Report, Run};
use crate::scale::Scale;
use crate::targets::Protocol;
use crate::workloads::{Shape, Subject, Workload};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measures coordination services side by side.
#[derive(Parser)]
#[command(version, about, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Start three members each and compare them.
    Compare {
        #[command(flatten)]
        comparison: Comparison,
        /// Write everything that was measured to this file.
        #[arg(long)]
        json: Option<PathBuf>,
        /// Draw the throughputs into this file.
        #[arg(long)]
        svg: Option<PathBuf>,
    },
    /// Run workloads on a running cluster.
    Run(Load),
    /// Measure what sessions, watches, locks and the like cost with N of them and with ten times as many.
    Scale(Scale),
    /// Measure what it costs a member to tell many clients of a change.
    Followers(Followers),
    /// Measure a backup of a large tree, its restore, and what a backup costs that follows a load.
    Backup(Backups),
    /// Start members, give them work of every kind and stop them, so that deploy/tune.sh learns what code is hot.
    Train,
    /// Measure a gRPC echo and an fsync without a server behind them.
    Floor {
        /// How long each measurement runs, in seconds.
        #[arg(long, default_value_t = 3.0)]
        seconds: f64,
    },
}

/// Workloads for a cluster that runs already.
#[derive(Args)]
struct Load {
    /// What to run.
    #[arg(value_enum, required = true)]
    workloads: Vec<Workload>,
    /// The client's protocol.
    #[arg(long, value_enum, default_value = "quorate")]
    target: Protocol,
    /// The members' addresses. The sessions are spread over them in turn.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:7400,127.0.0.1:7410,127.0.0.1:7420")]
    endpoints: Vec<String>,
    /// How many sessions. Default: the workload's own number.
    #[arg(long)]
    connections: Option<usize>,
    /// How many requests each session keeps under way. Default: the workload's own number.
    #[arg(long)]
    in_flight: Option<usize>,
    /// Bytes of a value.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// How long each workload runs, in seconds. The first tenth is warm-up.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Process ids of the servers, for CPU time and memory.
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
}

fn main() -> ExitCode {
    // Shells allow 1,024 open files. If that must stay so, a workload with more connections says it.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    // One thread: on a machine that servers share, a second one takes what they need.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("quorate-bench: runtime: {error}");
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
            let words: Vec<String> = std::env::args().skip(1).collect();
            let report = comparison.run(format!("quorate-bench {}", words.join(" "))).await?;
            println!("{}", report::text(&report));
            if !report.floor.is_empty() {
                println!("{}", report::floor_text(&report.floor));
            }
            println!("{}", report::aims_text(&report));
            if let Some(path) = json {
                std::fs::write(path, serde_json::to_vec_pretty(&report)?)?;
            }
            if let Some(path) = svg {
                std::fs::write(path, report::svg(&report))?;
            }
            Ok(if report.broken.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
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
        Command::Train => training::run().await.map(|()| ExitCode::SUCCESS),
        Command::Floor { seconds } => {
            let floor = floor::run(Duration::from_secs_f64(seconds.clamp(0.1, 3600.0))).await?;
            print!("{}", report::floor_text(&floor));
            Ok(ExitCode::SUCCESS)
        }
    }
}

impl Load {
    async fn run(self) -> Outcome<ExitCode> {
        let subject =
            Subject { protocol: self.target, endpoints: self.endpoints.clone(), pids: self.pids.clone() };
        let mut report = Report { value_bytes: self.value_bytes, seconds: self.seconds, ..Report::default() };
        for workload in &self.workloads {
            let (connections, in_flight) = workload.shape();
            let shape = Shape {
                connections: self.connections.unwrap_or(connections).max(1),
                in_flight: self.in_flight.unwrap_or(in_flight).max(1),
                value_bytes: self.value_bytes,
                duration: Duration::from_secs_f64(self.seconds.clamp(0.1, 3600.0)),
                nodes: 0,
                kills: 0,
            };
            let rows = workloads::run_steady(*workload, &subject, &shape).await?;
            report.runs.extend(rows.into_iter().map(|figures| Run {
                round: 1,
                target: self.target.name(),
                load_average: None,
                figures,
            }));
        }
        print!("{}", report::text(&report));
        Ok(ExitCode::SUCCESS)
    }
}
