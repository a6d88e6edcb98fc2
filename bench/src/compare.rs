//! `quorate-bench compare`: runs the same workloads on Quorate, ZooKeeper and etcd. The workloads are
//! repeated for several rounds, and the servers take turns within each round.
//!
//! Steady-state workloads, such as reads and writes, use one cluster per server for all rounds. That cluster
//! is first warmed up with every workload. Disruptive workloads, such as killing the leader, get a new
//! cluster in each round, and no other cluster runs meanwhile. `--hard-rounds` sets their number of rounds.
//! If a workload fails, the failure is reported and the comparison continues.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;

use crate::cluster::{Cluster, Profile, Programs, Setup, processes};
use crate::failure::Outcome;
use crate::floor;
use crate::progress::{progress_bar, show_step};
use crate::report::{FailedRun, Report, Run, TargetInfo};
use crate::targets::Protocol;
use crate::warm_up::{WarmUp, Warmed};
use crate::workloads::{self, Params, Stats, TargetCluster, Workload};

/// Options of `quorate-bench compare`.
#[derive(Args, Clone, Debug)]
pub struct Comparison {
    /// Number of times to run each steady-state workload, such as set or get, on each server.
    #[arg(long, default_value_t = 5)]
    pub rounds: usize,
    /// Number of rounds of the workloads that kill members or populate a large tree.
    #[arg(long, default_value_t = 1)]
    pub hard_rounds: usize,
    /// Duration of each steady-state workload, in seconds. The first tenth is warm-up.
    #[arg(long, default_value_t = 5.0)]
    pub seconds: f64,
    /// The workloads to run. Default: all.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub workloads: Vec<Workload>,
    /// The servers to compare.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "quorate,zookeeper,etcd")]
    pub targets: Vec<Protocol>,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 100)]
    pub value_bytes: usize,
    /// Number of znodes in the large tree.
    #[arg(long, default_value_t = 1_000_000)]
    pub nodes: u64,
    /// Number of times per round that the failover and restart workloads kill a member.
    #[arg(long, default_value_t = 5)]
    pub kills: usize,
    /// Number of watchers in the fan-out workload.
    #[arg(long, default_value_t = 1000)]
    pub watchers: usize,
    /// Skip the baseline measurements (gRPC echo and fsync).
    #[arg(long)]
    pub no_floor: bool,
    /// The latency to add to the network and the disk.
    #[arg(long, value_enum, default_value = "loopback")]
    pub profile: Profile,
    #[command(flatten)]
    pub warm_up: WarmUp,
}

impl Comparison {
    fn params(&self, workload: Workload) -> Params {
        let (connections, in_flight) = workload.default_concurrency();
        Params {
            connections: if workload == Workload::FanOut { self.watchers.max(1) } else { connections },
            in_flight,
            value_bytes: self.value_bytes,
            duration: self.duration(),
            nodes: self.nodes.max(1),
            kills: self.kills.max(1),
        }
    }

    fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.seconds.clamp(0.1, 3600.0))
    }

    fn setup(&self) -> Setup {
        Setup { profile: self.profile, ..Setup::default() }
    }

    fn workloads(&self) -> Outcome<(Vec<Workload>, Vec<Workload>)> {
        // A relay accepts connections for a killed member, which would distort failure detection.
        let is_valid = |workload: &Workload| self.profile == Profile::Loopback || !workload.kills_members();
        if !self.workloads.iter().all(is_valid) {
            return Err("the failover and restart workloads require --profile loopback".into());
        }
        let all = if self.workloads.is_empty() {
            <Workload as clap::ValueEnum>::value_variants().iter().copied().filter(is_valid).collect()
        } else {
            self.workloads.clone()
        };
        let (steady, mut disruptive): (Vec<Workload>, Vec<Workload>) =
            all.into_iter().partition(|workload| !workload.is_disruptive());
        // The disruptive workloads share one cluster. Sort them into declaration order, which runs those that
        // need an empty tree first.
        disruptive.sort();
        Ok((steady, disruptive))
    }

    /// Runs all selected workloads on all targets and returns the report.
    ///
    /// # Errors
    /// Fails if an executable is missing or a cluster does not start. Workload failures are recorded in the
    /// report instead.
    pub async fn run(&self) -> Outcome<Report> {
        let programs = Programs::find()?;
        let (steady, disruptive) = self.workloads()?;
        let steps = (steady.len() * self.rounds + disruptive.len() * self.hard_rounds) * self.targets.len();
        let mut progress = Progress {
            bar: progress_bar(steps as u64),
            report: Report {
                conditions: format!("{}; {}", self.profile.description(), self.warm_up.description()),
                ..Report::new(self.value_bytes, self.seconds)
            },
        };
        for target in &self.targets {
            let (version, settings) = Cluster::description(*target, &programs);
            let election_timeouts = Cluster::election_timeouts(*target);
            progress.report.targets.push(TargetInfo {
                target: target.name(),
                version,
                settings,
                election_timeouts,
            });
        }
        if !self.no_floor {
            show_step(&progress.bar, "baseline");
            progress.report.floor = floor::run(self.duration()).await?;
        }
        if !steady.is_empty() {
            self.run_steady(&mut progress, &programs, &steady).await?;
        }
        for round in 1..=self.hard_rounds {
            for target in self.order_for_round(round) {
                self.run_disruptive(&mut progress, &programs, &disruptive, round, target).await;
            }
        }
        progress.bar.finish_and_clear();
        Ok(progress.report)
    }

    /// Returns the servers under comparison in the order in which they run in round number `round`. The order
    /// rotates each round, so that no server always runs first.
    fn order_for_round(&self, round: usize) -> Vec<Protocol> {
        let mut targets = self.targets.clone();
        let count = targets.len().max(1);
        targets.rotate_left((round - 1) % count);
        targets
    }

    async fn run_steady(
        &self,
        progress: &mut Progress,
        programs: &Programs,
        workloads: &[Workload],
    ) -> Outcome<()> {
        let mut clusters = BTreeMap::new();
        for target in &self.targets {
            show_step(&progress.bar, &format!("starting {}", target.name()));
            let cluster = Cluster::start_with(*target, programs, self.setup()).await?;
            let cluster_info = TargetCluster::of(&cluster);
            show_step(&progress.bar, &format!("warming up {}", target.name()));
            progress.record_warm_up(*target, Workload::Set, self.warm_up.cluster(&cluster).await);
            for workload in workloads.iter().filter(|one| **one != Workload::Set && one.supports(*target)) {
                show_step(&progress.bar, &format!("warming up {workload:?} on {}", target.name()));
                let warmed = self.warm_up.workload(&cluster, *workload, &self.params(*workload)).await;
                progress.record_warm_up(*target, *workload, warmed);
            }
            clusters.insert(*target, (cluster, cluster_info));
        }
        for round in 1..=self.rounds {
            for workload in workloads {
                for target in self.order_for_round(round) {
                    show_step(&progress.bar, &format!("round {round}: {workload:?} on {}", target.name()));
                    if workload.supports(target) {
                        let (_, cluster_info) = &clusters[&target];
                        let outcome =
                            workloads::run_steady(*workload, cluster_info, &self.params(*workload)).await;
                        progress.record(round, target, *workload, outcome);
                    }
                    progress.bar.inc(1);
                }
            }
        }
        Ok(())
    }

    async fn run_disruptive(
        &self,
        progress: &mut Progress,
        programs: &Programs,
        workloads: &[Workload],
        round: usize,
        target: Protocol,
    ) {
        if workloads.is_empty() {
            return;
        }
        let mut cluster = match Cluster::start_with(target, programs, self.setup()).await {
            Ok(cluster) => cluster,
            Err(error) => return progress.record(round, target, workloads[0], Err(error)),
        };
        for workload in workloads {
            // Warm up before each of the two, because `Failover` restarts members. `Rest` measures a new
            // cluster, and `Restart` a new process.
            if matches!(workload, Workload::Failover | Workload::Growth) {
                show_step(&progress.bar, &format!("round {round}: warming up {}", target.name()));
                progress.record_warm_up(target, *workload, self.warm_up.cluster(&cluster).await);
            }
            show_step(&progress.bar, &format!("round {round}: {workload:?} on {}", target.name()));
            let outcome = workloads::run_disruptive(*workload, &mut cluster, &self.params(*workload)).await;
            progress.record(round, target, *workload, outcome);
            progress.bar.inc(1);
        }
    }
}

/// The progress bar and partial report of a running comparison.
struct Progress {
    bar: ProgressBar,
    report: Report,
}

impl Progress {
    /// Adds the result of a warm-up to the report. A failed warm-up is recorded as a failed run in round 0;
    /// the measured rounds start at 1.
    fn record_warm_up(&mut self, target: Protocol, workload: Workload, outcome: Outcome<Option<Warmed>>) {
        match outcome {
            Ok(warmed) => self.report.warm_ups.extend(warmed),
            Err(error) => self.record(0, target, workload, Err(error)),
        }
    }

    fn record(&mut self, round: usize, target: Protocol, workload: Workload, outcome: Outcome<Vec<Stats>>) {
        let (target, load_average) = (target.name(), processes::load_average());
        match outcome {
            Ok(rows) => {
                let runs = rows.into_iter().map(|stats| Run { round, target, load_average, stats });
                self.report.runs.extend(runs);
            }
            Err(error) => {
                let (workload, reason) = (format!("{workload:?}"), error.to_string());
                self.bar.suspend(|| eprintln!("{target} {workload} round {round}: {reason}"));
                self.report.failed.push(FailedRun { round, target, workload, reason });
            }
        }
    }
}
