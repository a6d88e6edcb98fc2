//! Checks health reports against the fault that the harness injected.
//!
//! Each expectation about the reports, such as "the faulty member is unready", must become true within a time
//! limit and stay true until the fault is healed.

use std::time::Duration;

use super::{Bounds, Window, observations};
use crate::checkers::{Anomaly, Checker, Verdict};
use crate::history::History;
use crate::observation::{Impact, Impairment, Observation};

/// Maps the name of each fault injector (nemesis) that disables a member to the cause that `quorate cluster
/// check` must report for that member.
const CAUSES: [(&str, &str); 4] = [
    ("cut-off", "partitioned"),
    ("drop-large-packets", "large_packets_dropped"),
    ("hung-fsync", "disk_stalled"),
    ("power-loss", "unreachable"),
];

/// Checks that the cluster reports its health correctly during a fault, through the `cluster check` command,
/// the /readyz endpoint, the `quorate_is_leader` metric and ZooKeeper's `srvr` command.
#[derive(Clone, Copy, Debug)]
pub struct Health {
    /// How long health reports may be wrong after a fault begins.
    pub bounds: Bounds,
}

/// A condition that health reports must satisfy during a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expectation {
    VictimNamed,
    HealthyNotNamed,
    VictimUnready,
    VictimNotLeader,
    VictimReady,
    HealthyReady,
}

impl Expectation {
    fn of(window: &Window) -> &'static [Expectation] {
        use Expectation::*;
        match window.impairment.impact {
            // A leader stays while its followers commit without its disk.
            Impact::Disabled if window.nemesis == "hung-fsync" => {
                &[VictimNamed, HealthyNotNamed, VictimUnready, HealthyReady]
            }
            Impact::Disabled => &[VictimNamed, HealthyNotNamed, VictimUnready, VictimNotLeader, HealthyReady],
            Impact::Removed => &[VictimUnready, VictimNotLeader, HealthyReady],
            Impact::Recoverable => &[HealthyNotNamed, VictimReady, HealthyReady],
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Expectation::VictimNamed => "cluster check names the faulty member and the cause",
            Expectation::HealthyNotNamed => "cluster check names no healthy member",
            Expectation::VictimUnready => "the faulty member is unready",
            Expectation::VictimNotLeader => "the faulty member does not claim to lead",
            Expectation::VictimReady => "the faulty member is ready",
            Expectation::HealthyReady => "the healthy members are ready",
        }
    }

    fn bound(self, bounds: Bounds, impairment: Impairment) -> Duration {
        match self {
            Expectation::VictimNamed | Expectation::HealthyNotNamed => bounds.report,
            Expectation::HealthyReady if !impairment.was_leader => bounds.unready,
            _ => bounds.failover,
        }
    }

    /// Tests one health check result, `observation`, against this expectation. Returns the time at which the
    /// health check began, in microseconds, and whether the expectation was met. Returns `None` if the
    /// observation is irrelevant to this expectation.
    fn test(self, window: &Window, observation: &Observation) -> Option<(u64, bool)> {
        let victim = window.impairment.member;
        match observation {
            Observation::Check { from_us, succeeded, findings, .. } => match self {
                Expectation::VictimNamed => {
                    let expected = CAUSES.iter().find(|(nemesis, _)| *nemesis == window.nemesis);
                    let is_correct = |(member, cause): &(u64, String)| {
                        *member == victim && expected.is_none_or(|(_, expected)| cause == expected)
                    };
                    Some((*from_us, !succeeded && findings.iter().any(is_correct)))
                }
                Expectation::HealthyNotNamed => {
                    Some((*from_us, findings.iter().all(|(member, _)| *member == victim)))
                }
                _ => None,
            },
            &Observation::Member { member, from_us, is_ready, leads_in_metrics, leads_in_srvr } => {
                match (self, member == victim) {
                    (Expectation::VictimUnready, true) => Some((from_us, !is_ready)),
                    (Expectation::VictimNotLeader, true) => {
                        Some((from_us, !leads_in_metrics && !leads_in_srvr))
                    }
                    (Expectation::VictimReady, true) | (Expectation::HealthyReady, false) => {
                        Some((from_us, is_ready))
                    }
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// Returns how long after the start of the fault the health reports began to meet this expectation, in
    /// microseconds. The expectation counts as met only if no later report during the fault contradicts it.
    /// Returns `None` if it was unmet when the fault ended.
    fn met_after_us(self, history: &History, window: &Window) -> Option<u64> {
        // Some expectations are already true when the fault begins. They count as met at time 0, unless a
        // report contradicts them.
        let held_before = matches!(
            self,
            Expectation::HealthyNotNamed | Expectation::VictimReady | Expectation::HealthyReady
        );
        let mut met = held_before.then_some(0);
        for (_, entry, observation) in observations(history) {
            let Some((from_us, is_met)) = self.test(window, observation) else { continue };
            // A poll that began before the fault cannot violate the expectation. But it can meet it, and the
            // next poll of a dead member may end only after a second timeout.
            if window.contains(entry.time_us) && (is_met || window.contains(from_us)) {
                met = is_met.then(|| met.unwrap_or(entry.time_us - window.begin_us));
            }
        }
        met
    }
}

impl Checker for Health {
    fn name(&self) -> &'static str {
        "health"
    }

    fn check(&self, history: &History) -> Verdict {
        let (mut anomalies, mut checks) = (Vec::new(), 0);
        for (index, _, observation) in observations(history) {
            if let Observation::Check { succeeded, is_healthy, .. } = observation {
                checks += 1;
                if *succeeded != is_healthy.unwrap_or(false) {
                    anomalies
                        .push(Anomaly::new("the exit code of cluster check contradicts its JSON", [index]));
                }
            }
        }
        if checks == 0 {
            return Verdict::Unknown { reason: "cluster check never ran".into() };
        }
        let mut unknown = None;
        let mut summary = format!("{checks} checks");
        for window in Window::all(history) {
            let mut measurements = Vec::new();
            for expectation in Expectation::of(&window) {
                let limit = window.limit_us(expectation.bound(self.bounds, window.impairment));
                let (name, what) = (&window.name, expectation.describe());
                let met = expectation.met_after_us(history, &window);
                let took = met.unwrap_or(window.end_us - window.begin_us);
                if took > limit {
                    let how = if met.is_some() { "true only" } else { "still false" };
                    let what = format!("{name}: \"{what}\" was {how} after {} ms", took / 1000);
                    anomalies.push(Anomaly::new(what, [window.index]));
                } else if met.is_none() {
                    unknown = Some(format!("{name} was healed before \"{what}\" was true or overdue"));
                } else if took > 0 {
                    measurements.push(format!("{what} after {} ms", took / 1000));
                }
            }
            measurements.extend(last_finding(history, &window).map(|text| format!("cause {text:?}")));
            if !measurements.is_empty() {
                summary.push_str(&format!("; {}: {}", window.name, measurements.join(", ")));
            }
        }
        match unknown {
            Some(reason) if anomalies.is_empty() => Verdict::Unknown { reason },
            _ => Verdict::of(anomalies, summary),
        }
    }
}

/// Returns the last problem that `quorate cluster check` reported for the faulty member during the fault.
fn last_finding<'a>(history: &'a History, window: &Window) -> Option<&'a str> {
    let during = observations(history).filter(|(_, entry, _)| window.contains(entry.time_us));
    let texts = during.filter_map(|(_, _, observation)| match observation {
        Observation::Check { findings, .. } => {
            findings.iter().find(|(member, _)| *member == window.impairment.member)
        }
        _ => None,
    });
    texts.last().map(|(_, text)| text.as_str())
}
