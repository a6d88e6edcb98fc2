//! Formats reports as plain-text tables, for terminals and Markdown code blocks.

use std::fmt::Write;

use crate::targets::Protocol;
use crate::warm_up::Warmed;
use crate::workloads::failover;

use super::{Ratio, Report, Selector};

/// The ratio rows of the table: numerator, denominator and label.
const RATIOS: [(Protocol, Protocol, &str); 4] = [
    (Protocol::Quorate, Protocol::Zookeeper, "÷ zk"),
    (Protocol::Quorate, Protocol::Etcd, "÷ etcd"),
    (Protocol::QuorateZookeeper, Protocol::Zookeeper, "zk API ÷ zk"),
    (Protocol::QuorateTls, Protocol::Quorate, "tls ÷ plain"),
];

const COLUMNS: [(&str, Selector); 7] = [
    ("ops/s", |stats| stats.throughput),
    ("p50 µs", |stats| stats.p50),
    ("p99 µs", |stats| stats.p99),
    ("p99.9 µs", |stats| stats.p999),
    ("server µs/op", |stats| stats.server_cpu),
    ("client µs/op", |stats| stats.client_cpu),
    ("MiB", |stats| stats.resident),
];

/// Formats the settings, the medians over all rounds, and Quorate's ratios to the other servers.
pub fn text(report: &Report) -> String {
    let mut out = String::new();
    let load = report.load_average_before.map_or("unknown".into(), |load| format!("{load:.2}"));
    line(&mut out, format_args!("{}", report.command));
    line(&mut out, format_args!("{}; load average before: {load}", report.machine));
    if !report.conditions.is_empty() {
        line(&mut out, format_args!("{}", report.conditions));
    }
    for target in &report.targets {
        line(&mut out, format_args!("{}: {}; {}", target.target, target.version, target.settings));
    }
    let rounds = report.runs.iter().map(|run| run.round).max().unwrap_or(0);
    line(
        &mut out,
        format_args!(
            "values of {} bytes, {} s per steady-state workload, medians of {rounds} rounds (see --hard-rounds for the others)\n",
            report.value_bytes, report.seconds
        ),
    );
    header(&mut out);
    for label in report.labels() {
        for target in report.target_names() {
            let row = COLUMNS.map(|(_, pick)| report.median(label, target, pick));
            if row.iter().all(Option::is_none) {
                continue;
            }
            let _ = write!(out, "{label:<24} {target:<17}");
            cells(&mut out, row);
        }
        for (ours, peer, name) in RATIOS {
            ratio_row(&mut out, name, |pick| report.ratio(label, ours.name(), peer.name(), pick));
        }
        for other in report.target_names() {
            if let Some((ours, build)) = other.split_once('@') {
                ratio_row(&mut out, &format!("{ours} ÷ {build}"), |pick| {
                    report.ratio(label, ours, other, pick)
                });
            }
        }
        if label == failover::LABEL {
            for target in &report.targets {
                line(
                    &mut out,
                    format_args!(
                        "{:<24} {:<17} {}",
                        "election timeout", target.target, target.election_timeouts
                    ),
                );
            }
        }
    }
    for warning in report.warm_ups.iter().filter_map(Warmed::warning) {
        line(&mut out, format_args!("{warning}"));
    }
    for failed in &report.failed {
        line(
            &mut out,
            format_args!(
                "FAILED {} {} round {}: {}",
                failed.target, failed.workload, failed.round, failed.reason
            ),
        );
    }
    out
}

/// Appends the median ratio of each column, and the range of the ratio of throughputs.
fn ratio_row(out: &mut String, name: &str, ratio: impl Fn(Selector) -> Option<Ratio>) {
    let row = COLUMNS.map(|(_, pick)| ratio(pick));
    if row.iter().all(Option::is_none) {
        return;
    }
    let _ = write!(out, "{:<24} {name:<17}", "");
    for (ratio, width) in row.iter().zip(WIDTHS) {
        let cell = ratio.map_or("–".into(), |ratio| format!("{}×", number(ratio.median)));
        let _ = write!(out, " {cell:>width$}");
    }
    if let Some(Ratio { min, max, .. }) = ratio(|stats| stats.throughput) {
        let _ = write!(out, "  ops/s: {}× to {}×", number(min), number(max));
    }
    out.push('\n');
}

const WIDTHS: [usize; 7] = [10, 9, 9, 9, 12, 12, 8];

fn header(out: &mut String) {
    let _ = write!(out, "{:<24} {:<17}", "workload", "target");
    for ((name, _), width) in COLUMNS.iter().zip(WIDTHS) {
        let _ = write!(out, " {name:>width$}");
    }
    out.push('\n');
}

fn cells(out: &mut String, row: [Option<f64>; 7]) {
    for (cell, width) in row.into_iter().zip(WIDTHS) {
        let cell = cell.map_or("–".into(), number);
        let _ = write!(out, " {cell:>width$}");
    }
    out.push('\n');
}

/// Formats a number with two decimals below 10, one below 100, and none from 100 up.
fn number(value: f64) -> String {
    match value.abs() {
        large if large >= 100.0 => format!("{value:.0}"),
        middle if middle >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

fn line(out: &mut String, text: std::fmt::Arguments<'_>) {
    // Writing to a string does not fail.
    let _ = writeln!(out, "{text}");
}
