//! `quorate-bench steady`: measures the latency of sets that arrive at random times, at a steady mean rate.
//!
//! Latency counts from the time at which a request is due. A stall thus counts for every request that it delays, and
//! not only for those in flight.

use std::time::{Duration, Instant};

use clap::Args;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;

use crate::cluster::{Cluster, Profile, Programs, Setup, processes};
use crate::failure::Outcome;
use crate::progress::{progress_bar, show_step};
use crate::report::{Report, Run};
use crate::targets::Protocol;
use crate::warm_up::WarmUp;
use crate::workloads::{Params, Recorder, Stats, Workload, histogram, micros, tree};

/// The number of sessions, all at the leader, that take turns.
const SESSIONS: usize = 8;
/// A run fails once this many requests are unanswered, because the server does not sustain the rate.
const IN_FLIGHT_MAX: usize = 20_000;

/// Options of the steady-rate benchmark, which starts a three-member cluster of each server.
#[derive(Args)]
pub struct Steady {
    /// Mean number of sets per second.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Number of nodes, of which each set picks one at random.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    nodes: u64,
    /// Duration of a round, in seconds. The default includes a checkpoint.
    #[arg(long, default_value_t = 70)]
    seconds: u16,
    /// Number of rounds, in each of which the servers take turns.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The servers to compare.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "quorate,zookeeper")]
    targets: Vec<Protocol>,
    /// The latency to add to the network and the disk.
    #[arg(long, value_enum, default_value = "loopback")]
    profile: Profile,
    #[command(flatten)]
    warm_up: WarmUp,
}

impl Steady {
    /// Runs all rounds on all targets.
    pub async fn run(&self) -> Outcome<Report> {
        let (programs, bar) = (Programs::find()?, progress_bar((self.rounds * self.targets.len()) as u64));
        let params = Params::of(Workload::Set, Duration::from_secs(self.seconds.into()));
        let mut report = Report {
            conditions: format!("{}; {}", self.profile.description(), self.warm_up.description()),
            ..Report::new(self.value_bytes, self.seconds.into())
        };
        let mut clusters = Vec::new();
        for target in &self.targets {
            show_step(&bar, &format!("preparing {}", target.name()));
            let cluster =
                Cluster::start_with(*target, &programs, Setup { profile: self.profile, ..Setup::default() })
                    .await?;
            tree::fill(&cluster, &params, 0, self.nodes).await?;
            report.warm_ups.extend(self.warm_up.cluster(&cluster).await?);
            clusters.push(cluster);
        }
        let params = Params { value_bytes: self.value_bytes, ..params };
        for round in 1..=self.rounds {
            for cluster in &clusters {
                let target = cluster.protocol().name();
                show_step(&bar, &format!("round {round} on {target}"));
                let stats = self.measure(cluster, &params).await?;
                report.runs.push(Run {
                    round,
                    target: target.into(),
                    leader: None,
                    load_average: processes::load_average(),
                    stats,
                });
                bar.inc(1);
            }
            clusters.reverse();
        }
        bar.finish_and_clear();
        Ok(report)
    }

    async fn measure(&self, cluster: &Cluster, params: &Params) -> Outcome<Stats> {
        let (leader, value, mut sessions) = (cluster.leader().await?, params.value(), Vec::new());
        for _ in 0..SESSIONS {
            sessions.push(cluster.connect(leader).await?);
        }
        let (recorder, mut times) = (Recorder::start(&cluster.pids()), histogram());
        let (sender, mut arrivals) = mpsc::channel(IN_FLIGHT_MAX);
        let (rate, until) = (self.rate.into(), recorder.started() + params.duration);
        // Tokio's timers would add up to a millisecond to each request. The thread ends when `arrivals` is dropped.
        let clock = tokio::task::spawn_blocking(move || announce_arrivals(rate, until, &sender));
        let (mut pending, mut sent) = (FuturesUnordered::new(), 0);
        loop {
            tokio::select! {
                Some(due) = arrivals.recv() => {
                    let response = sessions[sent % SESSIONS].set(&tree::path(fastrand::u64(..self.nodes)), &value);
                    pending.push(async move { response.await.map(|()| due) });
                    sent += 1;
                    if pending.len() > IN_FLIGHT_MAX {
                        return Err(format!("{} does not sustain {} sets a second", cluster.protocol().name(), self.rate).into());
                    }
                }
                Some(due) = pending.next() => times.record(micros(due?.elapsed()))?,
                else => break,
            }
        }
        clock.await?;
        let stats = recorder.finish("set, steady rate", times.len()).with_times(&times);
        for session in sessions {
            session.close().await?;
        }
        Ok(stats)
    }
}

/// Sends the times of a Poisson process, each when it has come.
fn announce_arrivals(rate: f64, until: Instant, sender: &mpsc::Sender<Instant>) {
    let mut due = Instant::now();
    while due < until && sender.blocking_send(due).is_ok() {
        due += Duration::from_secs_f64(-(1.0 - fastrand::f64()).ln() / rate);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    }
}
