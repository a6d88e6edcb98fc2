//! `quorate-bench isolation`: measures how a burst of heavy client work at the leader delays another client.
//!
//! Each kind of burst (see [`loads`]) runs on a new, warmed-up cluster. Meanwhile an unrelated client, the
//! [`bystander`], sends small writes through a follower. The report shows that client's highest write
//! latency, the slowest disk sync (see [`disk_probe`]), and the number of elections.

mod bystander;
mod disk_probe;
mod loads;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use indicatif::ProgressBar;
use serde::Serialize;

use crate::cluster::{Cluster, MEMBERS, Profile, Programs, Setup, processes};
use crate::failure::Outcome;
use crate::progress::{progress_bar, show_step};
use crate::targets::{Protocol, within};
use crate::warm_up::WarmUp;
use crate::workloads::TargetCluster;

use bystander::Bystander;
use disk_probe::DiskProbe;
use loads::{Load, Scenario};

/// The session timeout to request. It is the longest that Quorate and ZooKeeper grant by default, so that
/// sessions survive a server stall.
const SESSION_TIMEOUT: Duration = Duration::from_secs(40);
/// Maximum time for one burst of client work to complete. Exceeding it is reported as a failure.
const LOAD_TIMEOUT: Duration = Duration::from_secs(180);
/// How long write latency is still measured after a burst of client work has ended, so that delayed effects
/// such as an election are included.
const AFTERMATH: Duration = Duration::from_secs(1);

/// Options of `quorate-bench isolation`.
#[derive(Args)]
pub struct Isolation {
    /// The loads to run. Default: all.
    #[arg(value_enum)]
    loads: Vec<Load>,
    /// The servers to compare.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "quorate,zookeeper")]
    targets: Vec<Server>,
    /// Multiply the number of clients and the amount of data in every load by this factor.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Number of times to measure each kind of load. One unmeasured run comes first, unless --warm-up is 0.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// The latency to add to the network and the disk.
    #[arg(long, value_enum, default_value = "loopback")]
    profile: Profile,
    #[command(flatten)]
    warm_up: WarmUp,
    /// Write all measurements to this file as JSON.
    #[arg(long)]
    json: Option<PathBuf>,
}

/// A server that the isolation benchmark can run against.
#[derive(Clone, Copy, ValueEnum)]
enum Server {
    Quorate,
    Zookeeper,
}

/// One row of the report: the repeated measurements of one kind of load on one server.
#[derive(Serialize)]
struct Row {
    load: String,
    target: &'static str,
    rounds: Vec<Round>,
    /// The error that prevented the remaining measurements of this row, if any.
    error: Option<String>,
}

#[derive(Serialize)]
struct Round {
    /// The highest write latency seen by the client that sends small writes alongside the load.
    longest_wait_ms: f64,
    /// The duration of the slowest sync of a small test file during the load, which reveals disk stalls.
    longest_sync_ms: f64,
    /// The increase of the Raft term, or of ZooKeeper's epoch.
    elections: u64,
    /// The time that the burst of client work took to complete.
    load_ms: f64,
    /// The error with which the burst of client work failed, if any. The latencies are valid even then.
    error: Option<String>,
}

impl Isolation {
    /// Runs the loads and prints a row for each. Returns whether all of them completed.
    pub async fn run(self) -> Outcome<bool> {
        if !(self.scale > 0.0 && self.scale <= 100.0) {
            return Err("--scale must be greater than 0 and at most 100".into());
        }
        let programs = Programs::find()?;
        let loads = if self.loads.is_empty() { Load::value_variants() } else { &self.loads };
        println!("{}; {}; {}", processes::machine(), self.profile.description(), self.warm_up.description());
        for server in &self.targets {
            let (version, settings) = Cluster::description(server.protocol(), &programs);
            println!("{}: {version}; {settings}", server.protocol().name());
        }
        println!(
            "\n{:<42} {:<12} {:>24} {:>24} {:>12} {:>20}",
            "load", "target", "longest wait, ms", "longest sync, ms", "elections", "load, ms"
        );
        let bar = progress_bar((loads.len() * self.targets.len()) as u64);
        let mut rows = Vec::new();
        for load in loads {
            for server in &self.targets {
                if let Some(protocol) = load.protocol(server.protocol()) {
                    let scenario = Scenario::new(*load, protocol, self.scale);
                    let mut row = Row {
                        load: scenario.label(),
                        target: protocol.name(),
                        rounds: Vec::new(),
                        error: None,
                    };
                    show_step(&bar, &format!("{} on {}", row.load, row.target));
                    let outcome = self.measure(&scenario, protocol, &programs, &bar, &mut row.rounds).await;
                    row.error = outcome.err().map(|error| error.to_string());
                    bar.suspend(|| row.print());
                    rows.push(row);
                }
                bar.inc(1);
            }
        }
        bar.finish_and_clear();
        if let Some(path) = &self.json {
            std::fs::write(path, serde_json::to_vec_pretty(&rows)?)?;
        }
        Ok(rows.iter().all(|row| row.errors().next().is_none()))
    }

    async fn measure(
        &self,
        scenario: &Scenario,
        protocol: Protocol,
        programs: &Programs,
        bar: &ProgressBar,
        rounds: &mut Vec<Round>,
    ) -> Outcome<()> {
        let setup = Setup { profile: self.profile, ..Setup::default() };
        let cluster = Cluster::start_with(protocol, programs, setup).await?;
        let warmed = self.warm_up.cluster(&cluster).await?;
        if let Some(warning) = warmed.as_ref().and_then(|warmed| warmed.warning()) {
            bar.suspend(|| println!("{warning}"));
        }
        scenario.populate(&cluster).await?;
        if warmed.is_some() {
            round(scenario, &cluster).await?;
        }
        for _ in 0..self.rounds {
            rounds.push(round(scenario, &cluster).await?);
        }
        Ok(())
    }
}

async fn round(scenario: &Scenario, cluster: &Cluster) -> Outcome<Round> {
    let leader = cluster.leader().await?;
    let sessions = scenario.open_sessions(cluster.endpoint(leader)).await?;
    let burst = scenario.prepare(cluster.endpoint(leader), &sessions).await?;
    TargetCluster::of(cluster).settle().await;
    let term = cluster.term().await?;
    if cluster.leader().await? != leader {
        return Err("the leader changed while the load was being prepared".into());
    }
    let follower = cluster.endpoint((leader + 1) % MEMBERS).to_owned();
    let bystander = Bystander::start(cluster.protocol(), follower).await?;
    let probe = DiskProbe::start()?;

    let started = Instant::now();
    let outcome = within(LOAD_TIMEOUT, "the load to complete", burst).await;
    let load_time = started.elapsed();
    tokio::time::sleep(AFTERMATH).await;
    let longest_wait = bystander.finish().await?;
    let longest_sync = probe.finish().await?;
    let elections = cluster.term().await?.saturating_sub(term);

    // Ignore errors: a session may have expired during the burst, which `outcome` reports.
    join_all(
        sessions.into_iter().map(|session| within(SESSION_TIMEOUT, "the session to close", session.close())),
    )
    .await;
    Ok(Round {
        longest_wait_ms: longest_wait.as_secs_f64() * 1000.0,
        longest_sync_ms: longest_sync.as_secs_f64() * 1000.0,
        elections,
        load_ms: load_time.as_secs_f64() * 1000.0,
        error: outcome.err().map(|error| error.to_string()),
    })
}

impl Server {
    fn protocol(self) -> Protocol {
        match self {
            Server::Quorate => Protocol::Quorate,
            Server::Zookeeper => Protocol::Zookeeper,
        }
    }
}

impl Row {
    fn errors(&self) -> impl Iterator<Item = &String> {
        self.rounds.iter().filter_map(|round| round.error.as_ref()).chain(&self.error)
    }

    /// Prints the figures of every round, because a median would hide the worst case.
    fn print(&self) {
        let each = |cell: fn(&Round) -> String| self.rounds.iter().map(cell).collect::<Vec<_>>().join(" / ");
        println!(
            "{:<42} {:<12} {:>24} {:>24} {:>12} {:>20}",
            self.load,
            self.target,
            each(|round| format!("{:.1}", round.longest_wait_ms)),
            each(|round| format!("{:.1}", round.longest_sync_ms)),
            each(|round| round.elections.to_string()),
            each(|round| format!("{:.0}", round.load_ms)),
        );
        for error in self.errors() {
            println!("FAILED {error}");
        }
    }
}
