//! Checks that writes succeed while a fault lasts, as long as a connected, working majority exists.
//!
//! Writes must succeed for every client that can fail over between members, and for every client that is
//! pinned to a member that the fault does not disable.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Window, observations};
use crate::checkers::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind};
use crate::observation::{Impact, Observation};

/// Checks that no client goes longer than `bound` without an acknowledged write during a fault.
#[derive(Clone, Copy, Debug)]
pub struct MajorityAvailability {
    /// The longest time that a client may go without an acknowledged write during a fault.
    pub bound: Duration,
}

impl Checker for MajorityAvailability {
    fn name(&self) -> &'static str {
        "majority-availability"
    }

    fn check(&self, history: &History) -> Verdict {
        // Per client: the time of its first entry, and the times of its acknowledged writes.
        let mut clients: BTreeMap<(u64, bool), (u64, Vec<u64>)> = BTreeMap::new();
        for (_, entry, observation) in observations(history) {
            if let Observation::Write { member, is_pinned, .. } = *observation {
                let (_, acks) = clients.entry((member, is_pinned)).or_insert((entry.time_us, Vec::new()));
                acks.extend((entry.kind == Kind::Ok).then_some(entry.time_us));
            }
        }
        if clients.is_empty() {
            return Verdict::Unknown { reason: "no client wrote".into() };
        }
        let (mut anomalies, mut measurements, mut removed) = (Vec::new(), Vec::new(), Vec::new());
        for window in Window::all(history) {
            let (victim, impact) = (window.impairment.member, window.impairment.impact);
            let mut longest = 0;
            for (&(member, is_pinned), (first_us, acks)) in &clients {
                let is_excused = is_pinned && member == victim && impact != Impact::Recoverable;
                if is_excused || removed.contains(&member) || *first_us > window.end_us {
                    continue;
                }
                let mut times = vec![window.begin_us.max(*first_us)];
                times.extend(acks.iter().filter(|time| window.contains(**time)));
                times.push(window.end_us);
                let pause = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0);
                longest = longest.max(pause);
                if pause > window.limit_us(self.bound) {
                    let client = if is_pinned { "pinned to" } else { "that started at" };
                    let (name, ms) = (&window.name, pause / 1000);
                    let what =
                        format!("{name}: the client {client} member {member} could not write for {ms} ms");
                    anomalies.push(Anomaly::new(what, [window.index]));
                }
            }
            measurements.push(format!("; {}: longest pause {} ms", window.name, longest / 1000));
            removed.extend((impact == Impact::Removed).then_some(victim));
        }
        Verdict::of(anomalies, format!("{} clients{}", clients.len(), measurements.concat()))
    }
}
