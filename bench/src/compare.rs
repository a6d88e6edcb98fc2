//! `quorate-bench compare`: runs the same workloads on Quorate, ZooKeeper and etcd. The workloads are
//! repeated for several rounds, and the servers take turns within each round.
//!
//! Steady-state workloads, such as reads and writes, use one cluster per server for all rounds. That cluster
//! is warmed up with each workload before its rounds. Disruptive workloads, such as killing the leader, get a new
//! cluster in each round, and no other cluster runs meanwhile. `--hard-rounds` sets their number of rounds.
//! If a workload fails, the failure is reported and the comparison continues.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;

use crate::cluster::{Cluster, Programs, processes};
use crate::failure::Outcome;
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
    /// Also measure this build of quorated, such as the previous release. Can be repeated.
    #[arg(long = "build", value_name = "NAME=PATH", value_parser = parse_build)]
    pub builds: Vec<(String, PathBuf)>,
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
    #[command(flatten)]
    pub warm_up: WarmUp,
}

/// One of the servers that are compared.
struct Target {
    /// The protocol's name, and for a further build `@` and the build's name.
    name: String,
    protocol: Protocol,
    programs: Programs,
}

fn parse_build(text: &str) -> Result<(String, PathBuf), String> {
    let (name, path) = text.split_once('=').ok_or("expected NAME=PATH")?;
    // The members run in another directory.
    let path = std::fs::canonicalize(path).map_err(|error| format!("{path}: {error}"))?;
    Ok((name.into(), path))
}

/// Rotates `items` by one for each round, so that no server always runs first.
fn order_for_round<T>(items: &[T], round: usize) -> impl Iterator<Item = &T> {
    items.iter().cycle().skip(round - 1).take(items.len())
}

impl Comparison {
    fn targets(&self) -> Outcome<Vec<Target>> {
        let programs = Programs::find()?;
        let mut targets = Vec::new();
        for &protocol in &self.targets {
            targets.push(Target { name: protocol.name().into(), protocol, programs: programs.clone() });
            if matches!(protocol, Protocol::Zookeeper | Protocol::Etcd) {
                continue;
            }
            for (build, path) in &self.builds {
                let mut programs = programs.clone();
                programs.quorated = path.clone();
                targets.push(Target { name: format!("{}@{build}", protocol.name()), protocol, programs });
            }
        }
        Ok(targets)
    }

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

    /// Returns the steady-state workloads and the disruptive ones, each in the order in which they run.
    fn workloads(&self) -> (Vec<Workload>, Vec<Workload>) {
        let all = if self.workloads.is_empty() {
            <Workload as clap::ValueEnum>::value_variants().to_vec()
        } else {
            self.workloads.clone()
        };
        let (mut steady, mut disruptive): (Vec<Workload>, Vec<Workload>) =
            all.into_iter().partition(|workload| !workload.is_disruptive());
        // The disruptive workloads share one cluster. Sort them into declaration order, which runs those that
        // need an empty tree first.
        disruptive.sort();
        // Creates come last, because they leave the fastest server with the largest tree.
        steady.sort_by_key(|workload| (*workload == Workload::Create, *workload == Workload::Unary));
        (steady, disruptive)
    }

    /// Runs all selected workloads on all targets and returns the report. It is saved to `json` after each workload.
    ///
    /// # Errors
    /// Fails if an executable is missing or a cluster does not start. Workload failures are recorded in the
    /// report instead.
    pub async fn run(&self, json: Option<PathBuf>) -> Outcome<Report> {
        let targets = self.targets()?;
        let (steady, disruptive) = self.workloads();
        let steps = (steady.len() * self.rounds + disruptive.len() * self.hard_rounds) * targets.len();
        let mut progress = Progress {
            json,
            bar: progress_bar(steps as u64),
            report: Report {
                conditions: self.warm_up.description(),
                ..Report::new(self.value_bytes, self.seconds)
            },
        };
        for target in &targets {
            let (version, settings) = Cluster::description(target.protocol, &target.programs);
            let election_timeouts = Cluster::election_timeouts(target.protocol);
            progress.report.targets.push(TargetInfo {
                target: target.name.clone(),
                version,
                settings,
                election_timeouts,
            });
        }
        if !steady.is_empty() {
            self.run_steady(&mut progress, &targets, &steady).await?;
        }
        for round in 1..=self.hard_rounds {
            for target in order_for_round(&targets, round) {
                self.run_disruptive(&mut progress, &disruptive, round, target).await?;
            }
        }
        progress.bar.finish_and_clear();
        Ok(progress.report)
    }

    async fn run_steady(
        &self,
        progress: &mut Progress,
        targets: &[Target],
        workloads: &[Workload],
    ) -> Outcome<()> {
        let mut clusters = Vec::new();
        for target in targets {
            show_step(&progress.bar, &format!("starting {}", target.name));
            let cluster = Cluster::start(target.protocol, &target.programs).await?;
            show_step(&progress.bar, &format!("warming up {}", target.name));
            progress.record_warm_up(target, Workload::Set, self.warm_up.cluster(&cluster).await);
            clusters.push((target, cluster));
        }
        for &workload in workloads {
            let params = self.params(workload);
            for (target, cluster) in &clusters {
                if workload != Workload::Set && workload.supports(target.protocol) {
                    show_step(&progress.bar, &format!("warming up {workload:?} on {}", target.name));
                    progress.record_warm_up(
                        target,
                        workload,
                        self.warm_up.workload(cluster, workload, &params).await,
                    );
                }
            }
            for round in 1..=self.rounds {
                for (target, cluster) in order_for_round(&clusters, round) {
                    show_step(&progress.bar, &format!("round {round}: {workload:?} on {}", target.name));
                    if workload.supports(target.protocol) {
                        let outcome =
                            workloads::run_steady(workload, &TargetCluster::of(cluster), &params).await;
                        progress.record(round, target, cluster.leader().await.ok(), workload, outcome);
                    }
                    progress.finish_step()?;
                }
            }
        }
        Ok(())
    }

    async fn run_disruptive(
        &self,
        progress: &mut Progress,
        workloads: &[Workload],
        round: usize,
        target: &Target,
    ) -> Outcome<()> {
        if workloads.is_empty() {
            return Ok(());
        }
        let mut cluster = match Cluster::start(target.protocol, &target.programs).await {
            Ok(cluster) => cluster,
            Err(error) => {
                progress.record(round, target, None, workloads[0], Err(error));
                return progress.finish_step();
            }
        };
        for workload in workloads {
            // Warm up before each of the two, because `Failover` restarts members. `Rest` measures a new
            // cluster, and `Restart` a new process.
            if matches!(workload, Workload::Failover | Workload::Growth) {
                show_step(&progress.bar, &format!("round {round}: warming up {}", target.name));
                progress.record_warm_up(target, *workload, self.warm_up.cluster(&cluster).await);
            }
            show_step(&progress.bar, &format!("round {round}: {workload:?} on {}", target.name));
            let outcome = workloads::run_disruptive(*workload, &mut cluster, &self.params(*workload)).await;
            progress.record(round, target, None, *workload, outcome);
            progress.finish_step()?;
        }
        Ok(())
    }
}

/// The progress bar and partial report of a running comparison.
struct Progress {
    json: Option<PathBuf>,
    bar: ProgressBar,
    report: Report,
}

impl Progress {
    fn finish_step(&self) -> Outcome<()> {
        self.bar.inc(1);
        if let Some(path) = &self.json {
            std::fs::write(path, serde_json::to_vec_pretty(&self.report)?)?;
        }
        Ok(())
    }

    /// Adds the result of a warm-up to the report. A failed warm-up is recorded as a failed run in round 0;
    /// the measured rounds start at 1.
    fn record_warm_up(&mut self, target: &Target, workload: Workload, outcome: Outcome<Option<Warmed>>) {
        match outcome {
            Ok(warmed) => self
                .report
                .warm_ups
                .extend(warmed.map(|warmed| Warmed { target: target.name.clone(), ..warmed })),
            Err(error) => self.record(0, target, None, workload, Err(error)),
        }
    }

    fn record(
        &mut self,
        round: usize,
        target: &Target,
        leader: Option<usize>,
        workload: Workload,
        outcome: Outcome<Vec<Stats>>,
    ) {
        let target = target.name.clone();
        let load_average = processes::load_average();
        match outcome {
            Ok(rows) => {
                let runs = rows.into_iter().map(|stats| Run {
                    round,
                    target: target.clone(),
                    leader,
                    load_average,
                    stats,
                });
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
