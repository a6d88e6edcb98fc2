//! `quorate-bench compare`: runs the same workloads on all targets, interleaved within each round.
//!
//! Steady-state workloads share clusters that stay up for all rounds, so that the JVM is as warm as in
//! production. Each target gets an untimed warm-up before the first round. Disruptive ("hard") workloads get
//! a dedicated cluster, with no other cluster running. A failed run is reported and the comparison continues.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};

use crate::cluster::{Cluster, Programs, processes};
use crate::failure::Outcome;
use crate::floor;
use crate::report::{Broken, Report, Run, TargetNote};
use crate::targets::Protocol;
use crate::workloads::{self, Figures, Shape, Subject, Workload};

/// Options of `quorate-bench compare`.
#[derive(Args, Clone, Debug)]
pub struct Comparison {
    /// Number of rounds of the steady-state workloads.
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
}

impl Comparison {
    fn shape(&self, workload: Workload) -> Shape {
        let (connections, in_flight) = workload.shape();
        Shape {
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

    fn workloads(&self) -> (Vec<Workload>, Vec<Workload>) {
        let all = if self.workloads.is_empty() {
            <Workload as clap::ValueEnum>::value_variants().to_vec()
        } else {
            self.workloads.clone()
        };
        let (steady, mut hard): (Vec<Workload>, Vec<Workload>) =
            all.into_iter().partition(|workload| !workload.is_hard());
        // These workloads share a cluster, so the ones that need an empty tree must run first.
        hard.sort();
        (steady, hard)
    }

    /// Runs all selected workloads on all targets and returns the report.
    ///
    /// # Errors
    /// Fails if an executable is missing or a cluster does not start. Workload failures are recorded in the
    /// report instead.
    pub async fn run(&self, command: String) -> Outcome<Report> {
        let programs = Programs::find()?;
        let (steady, hard) = self.workloads();
        let steps = (steady.len() * self.rounds + hard.len() * self.hard_rounds) * self.targets.len();
        let mut course = Course {
            bar: progress_bar(steps as u64),
            report: Report {
                command,
                machine: processes::machine(),
                load_average_before: processes::load_average(),
                value_bytes: self.value_bytes,
                seconds: self.seconds,
                ..Report::default()
            },
        };
        for target in &self.targets {
            let (version, settings) = Cluster::description(*target, &programs);
            course.report.targets.push(TargetNote { target: target.name(), version, settings });
        }
        if !self.no_floor {
            course.bar.set_message("baseline");
            course.report.floor = floor::run(self.duration()).await?;
        }
        if !steady.is_empty() {
            self.run_steady(&mut course, &programs, &steady).await?;
        }
        for round in 1..=self.hard_rounds {
            for target in self.turn(round) {
                self.run_hard(&mut course, &programs, &hard, round, target).await;
            }
        }
        course.bar.finish_and_clear();
        Ok(course.report)
    }

    /// Returns the targets in the order for `round`, rotated so that each gets to run first.
    fn turn(&self, round: usize) -> Vec<Protocol> {
        let mut targets = self.targets.clone();
        let count = targets.len().max(1);
        targets.rotate_left((round - 1) % count);
        targets
    }

    async fn run_steady(
        &self,
        course: &mut Course,
        programs: &Programs,
        workloads: &[Workload],
    ) -> Outcome<()> {
        let mut clusters = BTreeMap::new();
        for target in &self.targets {
            course.bar.set_message(format!("starting {}", target.name()));
            let cluster = Cluster::start(*target, programs).await?;
            let subject = Subject::of(&cluster);
            for warm_up in [Workload::Set, Workload::Get] {
                workloads::run_steady(warm_up, &subject, &self.shape(warm_up)).await?;
            }
            clusters.insert(*target, (cluster, subject));
        }
        for round in 1..=self.rounds {
            for workload in workloads {
                for target in self.turn(round) {
                    course.bar.set_message(format!("round {round}: {workload:?} on {}", target.name()));
                    if workload.suits(target) {
                        let (_, subject) = &clusters[&target];
                        let outcome = workloads::run_steady(*workload, subject, &self.shape(*workload)).await;
                        course.note(round, target, *workload, outcome);
                    }
                    course.bar.inc(1);
                }
            }
        }
        Ok(())
    }

    async fn run_hard(
        &self,
        course: &mut Course,
        programs: &Programs,
        workloads: &[Workload],
        round: usize,
        target: Protocol,
    ) {
        if workloads.is_empty() {
            return;
        }
        let mut cluster = match Cluster::start(target, programs).await {
            Ok(cluster) => cluster,
            Err(error) => return course.note(round, target, workloads[0], Err(error)),
        };
        for workload in workloads {
            course.bar.set_message(format!("round {round}: {workload:?} on {}", target.name()));
            let outcome = workloads::run_hard(*workload, &mut cluster, &self.shape(*workload)).await;
            course.note(round, target, *workload, outcome);
            course.bar.inc(1);
        }
    }
}

/// The progress bar and partial report of a running comparison.
struct Course {
    bar: ProgressBar,
    report: Report,
}

impl Course {
    fn note(&mut self, round: usize, target: Protocol, workload: Workload, outcome: Outcome<Vec<Figures>>) {
        let (target, load_average) = (target.name(), processes::load_average());
        match outcome {
            Ok(rows) => {
                let runs = rows.into_iter().map(|figures| Run { round, target, load_average, figures });
                self.report.runs.extend(runs);
            }
            Err(error) => {
                let (workload, reason) = (format!("{workload:?}"), error.to_string());
                self.bar.suspend(|| eprintln!("{target} {workload} round {round}: {reason}"));
                self.report.broken.push(Broken { round, target, workload, reason });
            }
        }
    }
}

/// Creates a progress bar that is drawn only on a terminal.
pub fn progress_bar(steps: u64) -> ProgressBar {
    let bar = ProgressBar::new(steps);
    let style = ProgressStyle::with_template("{elapsed_precise} [{bar:30}] {pos}/{len} {wide_msg}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.enable_steady_tick(Duration::from_millis(500));
    bar
}
