//! Performance goals: the ratios that Quorate should reach relative to ZooKeeper and etcd.

use crate::targets::Protocol;
use crate::workloads::Stats;

use super::{Report, Selector};

/// Whether a goal is a lower or an upper bound on the ratio.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// The ratio must be at least the threshold (higher is better).
    AtLeast,
    /// The ratio must be at most the threshold (lower is better).
    AtMost,
}

/// A goal for the ratio of two measurements, `ours` divided by `theirs`.
pub(super) struct Goal<'a> {
    pub(super) what: &'static str,
    pub(super) ours: (&'a str, Protocol, Selector),
    pub(super) theirs: (&'a str, Protocol, Selector),
    pub(super) direction: Direction,
    /// Two thresholds for the ratio: the one that must be met, and a more ambitious stretch goal.
    pub(super) thresholds: (f64, f64),
}

impl Goal<'_> {
    /// Returns the measured ratio, or `None` if the report lacks either measurement.
    pub(super) fn ratio(&self, report: &Report) -> Option<f64> {
        report.ratio(self.ours, self.theirs)
    }

    pub(super) fn is_met(&self, ratio: f64, thresholds: f64) -> bool {
        match self.direction {
            Direction::AtLeast => ratio >= thresholds,
            Direction::AtMost => ratio <= thresholds,
        }
    }
}

fn throughput(stats: &Stats) -> Option<f64> {
    stats.throughput
}

fn p50(stats: &Stats) -> Option<f64> {
    stats.p50
}

fn p99(stats: &Stats) -> Option<f64> {
    stats.p99
}

fn server_cpu(stats: &Stats) -> Option<f64> {
    stats.server_cpu
}

fn resident(stats: &Stats) -> Option<f64> {
    stats.resident
}

/// Returns all performance goals. `memory_label` names the report row with the memory usage; it is a
/// parameter because the label includes the node count.
pub(super) fn all(memory_label: &str) -> Vec<Goal<'_>> {
    use Direction::{AtLeast, AtMost};
    use Protocol::{Etcd, Quorate, QuorateZookeeper, Zookeeper};
    let same = |what, label, pick, other, direction, thresholds| Goal {
        what,
        ours: (label, Quorate, pick),
        theirs: (label, other, pick),
        direction,
        thresholds,
    };
    let zookeeper_api = |what, label, pick, direction, thresholds| Goal {
        what,
        ours: (label, QuorateZookeeper, pick),
        theirs: (label, Zookeeper, pick),
        direction,
        thresholds,
    };
    let throughput: Selector = throughput;
    let (p50, p99, server_cpu, resident): (Selector, Selector, Selector, Selector) =
        (p50, p99, server_cpu, resident);
    vec![
        same("set 8 × 32", "set", throughput, Zookeeper, AtLeast, (5.0, 12.0)),
        same("set 8 × 32", "set", throughput, Etcd, AtLeast, (5.0, 10.0)),
        same("create 8 × 32", "create", throughput, Zookeeper, AtLeast, (5.0, 12.0)),
        same("create 8 × 32", "create", throughput, Etcd, AtLeast, (5.0, 10.0)),
        same("set p50, 1 in flight", "set, 1 in flight", p50, Zookeeper, AtMost, (0.9, 0.4)),
        same("set p50, 1 in flight", "set, 1 in flight", p50, Etcd, AtMost, (0.9, 0.4)),
        same("get, local", "get, local", throughput, Zookeeper, AtLeast, (5.0, 12.0)),
        same("get, linearizable", "get, linearizable", throughput, Etcd, AtLeast, (10.0, 25.0)),
        same("mixed 90/10", "mixed 90/10", throughput, Zookeeper, AtLeast, (4.0, 8.0)),
        same("mixed 90/10", "mixed 90/10", throughput, Etcd, AtLeast, (4.0, 9.0)),
        same("set p99, 8 × 32", "set", p99, Zookeeper, AtMost, (0.25, 0.1)),
        same("server CPU per set", "set", server_cpu, Zookeeper, AtMost, (0.2, 0.083)),
        same("server CPU per set", "set", server_cpu, Etcd, AtMost, (0.2, 0.083)),
        same("server CPU per get, local", "get, local", server_cpu, Zookeeper, AtMost, (0.2, 0.083)),
        same("server CPU per get, linearizable", "get, linearizable", server_cpu, Etcd, AtMost, (0.2, 0.083)),
        same("fan-out, send to last, p50", "fan-out, send to last", p50, Zookeeper, AtMost, (0.7, 0.4)),
        same("fan-out, send to last, p99", "fan-out, send to last", p99, Zookeeper, AtMost, (0.7, 0.4)),
        same("fan-out, send to last, p50", "fan-out, send to last", p50, Etcd, AtMost, (0.7, 0.4)),
        same("fan-out, send to last, p99", "fan-out, send to last", p99, Etcd, AtMost, (0.7, 0.5)),
        same("ephemeral churn", "ephemeral churn", throughput, Zookeeper, AtLeast, (3.0, 6.0)),
        same("ephemeral churn", "ephemeral churn", throughput, Etcd, AtLeast, (3.0, 6.0)),
        same("lock hand-over", "lock hand-over", throughput, Zookeeper, AtLeast, (3.0, 6.0)),
        same("lock hand-over", "lock hand-over", throughput, Etcd, AtLeast, (3.0, 6.0)),
        same("idle, CPU", "at rest, a second", server_cpu, Zookeeper, AtMost, (1.0, 0.5)),
        same("idle, CPU", "at rest, a second", server_cpu, Etcd, AtMost, (1.0, 0.5)),
        same("idle, memory", "at rest, a second", resident, Zookeeper, AtMost, (0.5, 0.25)),
        same("idle, memory", "at rest, a second", resident, Etcd, AtMost, (2.0, 1.0)),
        same("failover, median", "failover", p50, Zookeeper, AtMost, (1.0, 0.5)),
        same("failover, median", "failover", p50, Etcd, AtMost, (1.0, 0.15)),
        Goal {
            what: "memory against live heap",
            ours: (memory_label, Quorate, resident),
            theirs: ("memory, live heap", Zookeeper, resident),
            direction: AtMost,
            thresholds: (1.0, 0.5),
        },
        same("memory", memory_label, resident, Etcd, AtMost, (1.0, 0.3)),
        same("restart", "restart of a follower", p50, Zookeeper, AtMost, (1.0, 0.25)),
        same("restart", "restart of a follower", p50, Etcd, AtMost, (1.0, 0.4)),
        Goal {
            what: "server CPU per set, large vs small tree",
            ours: ("set in a large tree", Quorate, server_cpu),
            theirs: ("set in a small tree", Quorate, server_cpu),
            direction: AtMost,
            thresholds: (1.3, 1.05),
        },
        same("unary create against put", "unary create", throughput, Etcd, AtLeast, (2.5, 4.0)),
        zookeeper_api("ZooKeeper API: set 8 × 32", "set", throughput, AtLeast, (4.0, 4.0)),
        zookeeper_api("ZooKeeper API: get, local", "get, local", throughput, AtLeast, (2.0, 2.0)),
        zookeeper_api("ZooKeeper API: server CPU per set", "set", server_cpu, AtMost, (0.25, 0.25)),
        zookeeper_api(
            "ZooKeeper API: server CPU per get, local",
            "get, local",
            server_cpu,
            AtMost,
            (0.25, 0.25),
        ),
    ]
}
