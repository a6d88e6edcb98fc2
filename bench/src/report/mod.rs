//! Reports: the results of a comparison as a table, JSON and a plot.
//!
//! [`Report`] holds all measurements, computes medians and ratios, and serializes to JSON. The submodules
//! render it as a table or a plot.

mod plot;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::cluster::processes;
use crate::warm_up::Warmed;
use crate::workloads::Stats;

pub use plot::svg;
pub use table::text;

/// The version and configuration of one target.
#[derive(Clone, Debug, Serialize)]
pub struct TargetInfo {
    /// The target's name, such as `etcd`.
    pub target: String,
    /// The server's version.
    pub version: String,
    /// The settings that differ from the server's defaults.
    pub settings: String,
    /// How long followers wait for the leader before they start an election.
    pub election_timeouts: &'static str,
}

/// One run of one workload against one target.
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    /// Round number, starting at 1.
    pub round: usize,
    /// Name of the target.
    pub target: String,
    /// The machine's load average after the run, which reveals interference from other processes.
    pub load_average: Option<f64>,
    /// The position of the leader among the servers, if it is known.
    pub leader: Option<usize>,
    /// The measurements of this run.
    #[serde(rename = "figures")]
    pub stats: Stats,
}

/// A run that failed.
#[derive(Clone, Debug, Serialize)]
pub struct FailedRun {
    /// Round number, starting at 1.
    pub round: usize,
    /// Name of the target.
    pub target: String,
    /// Name of the workload.
    pub workload: String,
    /// The error message.
    pub reason: String,
}

/// The setup and all results of one comparison.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// The command line.
    pub command: String,
    /// CPU count, CPU model and kernel release.
    pub machine: String,
    /// The load average before the comparison. An idle machine shows less than 0.2.
    pub load_average_before: Option<f64>,
    /// A one-line description of the warm-up.
    pub conditions: String,
    /// Every warm-up, in order.
    pub warm_ups: Vec<Warmed>,
    /// The servers that were compared.
    pub targets: Vec<TargetInfo>,
    /// Size of each value, in bytes.
    pub value_bytes: usize,
    /// Duration of each steady-state workload, in seconds.
    pub seconds: f64,
    /// Every run, in order.
    pub runs: Vec<Run>,
    /// The runs that failed.
    #[serde(rename = "broken")]
    pub failed: Vec<FailedRun>,
}

/// The ratio between two targets, over all rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ratio {
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

/// Selects one statistic, such as throughput or p99 latency, from a run's results.
pub type Selector = fn(&Stats) -> Option<f64>;

impl Report {
    /// Creates an empty report for this process's command line and machine.
    pub fn new(value_bytes: usize, seconds: f64) -> Report {
        let words: Vec<String> = std::env::args().skip(1).collect();
        Report {
            command: format!("quorate-bench {}", words.join(" ")),
            machine: processes::machine(),
            load_average_before: processes::load_average(),
            value_bytes,
            seconds,
            ..Report::default()
        }
    }

    /// Returns the distinct row labels, in order of first appearance.
    pub fn labels(&self) -> Vec<&str> {
        distinct(self.runs.iter().map(|run| run.stats.label.as_str()))
    }

    /// Returns the names of the targets that have run, in order of first appearance.
    pub fn target_names(&self) -> Vec<&str> {
        distinct(self.runs.iter().map(|run| run.target.as_str()))
    }

    /// Returns the median, over all rounds, of the statistic that `pick` selects from the results of the
    /// workload named `label` on `target`.
    pub fn median(&self, label: &str, target: &str, pick: Selector) -> Option<f64> {
        median(self.by_round(label, target, pick).into_values().collect())
    }

    /// Divides one target's statistic by another's within each round.
    pub fn ratio(&self, label: &str, target: &str, other: &str, pick: Selector) -> Option<Ratio> {
        let ours = self.by_round(label, target, pick);
        let theirs = self.by_round(label, other, pick);
        let ratios = ours.iter().filter_map(|(round, our)| {
            theirs.get(round).filter(|their| **their > 0.0).map(|their| our / their)
        });
        Some(Ratio {
            min: ratios.clone().reduce(f64::min)?,
            max: ratios.clone().reduce(f64::max)?,
            median: median(ratios.collect())?,
        })
    }

    fn by_round(&self, label: &str, target: &str, pick: Selector) -> BTreeMap<usize, f64> {
        let runs = self.runs.iter().filter(|run| run.target == target && run.stats.label == label);
        runs.filter_map(|run| pick(&run.stats).map(|number| (run.round, number))).collect()
    }
}

fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut seen = BTreeSet::new();
    names.filter(|name| seen.insert(*name)).collect()
}

fn median(mut stats: Vec<f64>) -> Option<f64> {
    stats.sort_by(f64::total_cmp);
    let middle = stats.len() / 2;
    match stats.len() {
        0 => None,
        odd if odd % 2 == 1 => Some(stats[middle]),
        _ => Some(f64::midpoint(stats[middle - 1], stats[middle])),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::Protocol;

    fn report(stats: &[(usize, Protocol, f64)]) -> Report {
        let runs = stats.iter().map(|(round, target, throughput)| Run {
            round: *round,
            target: target.name().into(),
            leader: None,
            load_average: None,
            stats: Stats { throughput: Some(*throughput), ..Stats::named("set") },
        });
        Report { runs: runs.collect(), ..Report::default() }
    }

    #[test]
    fn a_ratio_is_taken_within_rounds() {
        use Protocol::{Quorate, Zookeeper};
        // The third round was slow for both targets. The per-round ratios are 4, 3 and 4, so their median is
        // 4. Dividing the two targets' medians would give 3.
        let report = report(&[
            (1, Quorate, 40.0),
            (1, Zookeeper, 10.0),
            (2, Quorate, 30.0),
            (2, Zookeeper, 10.0),
            (3, Quorate, 4.0),
            (3, Zookeeper, 1.0),
        ]);
        let throughput: Selector = |stats| stats.throughput;
        assert_eq!(
            report.ratio("set", "quorate", "zookeeper", throughput),
            Some(Ratio { min: 3.0, median: 4.0, max: 4.0 })
        );
        assert_eq!(report.median("set", "quorate", throughput), Some(30.0));
    }

    #[test]
    fn a_round_without_both_targets_gives_no_ratio() {
        use Protocol::{Etcd, Quorate};
        let report = report(&[(1, Quorate, 40.0), (2, Etcd, 10.0)]);
        let throughput: Selector = |stats| stats.throughput;
        assert_eq!(report.ratio("set", "quorate", "etcd", throughput), None);
    }

    #[test]
    fn the_median_of_an_even_number_lies_between_the_middle_two() {
        assert_eq!(median(vec![4.0, 1.0, 3.0, 2.0]), Some(2.5));
        assert_eq!(median(vec![]), None);
    }
}
