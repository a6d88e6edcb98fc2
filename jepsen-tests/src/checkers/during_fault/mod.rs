//! Checkers for what clients and operators see while a fault lasts.
//!
//! - [`MutualExclusion`]: no two clients act as the holder of a lock at the same time;
//! - [`Staleness`]: every subscription, such as a watch, delivers each acknowledged write in time or is
//!   closed;
//! - [`MajorityAvailability`]: writes resume while a connected, working majority exists;
//! - [`Health`]: health reports match the fault that the test injected.
//!
//! Their input comes from the `probes` workload, whose long-lived clients on every member record what they
//! see as [`Observation`]s. The checkers also report the reaction times that they measured.

mod health;
mod majority_availability;
mod mutual_exclusion;
mod staleness;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use health::Health;
pub use majority_availability::MajorityAvailability;
pub use mutual_exclusion::MutualExclusion;
pub use staleness::Staleness;

use super::Checker;
use crate::history::{Entry, History, Operation};
use crate::observation::{Impairment, Observation};

/// How long the cluster may take to react to a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// The time limit for failover, counted from the start of a fault. Within it, writes must resume and the
    /// faulty member must report itself unready. Each subscription, such as a watch, must also deliver its
    /// pending changes or be closed.
    pub failover: Duration,
    /// The time limit for `cluster check` to name the faulty member.
    pub report: Duration,
    /// How long healthy members may be unready after a follower fails.
    pub unready: Duration,
}

impl Bounds {
    /// The reaction times that Quorate is designed to meet with its default timeouts.
    pub const TARGETS: Bounds =
        Bounds { failover: Duration::from_secs(5), report: Duration::from_secs(10), unready: Duration::ZERO };

    /// Returns bounds that are all set to `bound`.
    pub fn uniform(bound: Duration) -> Bounds {
        Bounds { failover: bound, report: bound, unready: bound }
    }
}

/// Returns the checkers that enforce the time limits in `bounds`.
pub fn bounded(bounds: Bounds) -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(Staleness { bound: bounds.failover }),
        Box::new(MajorityAvailability { bound: bounds.failover }),
        Box::new(Health { bounds }),
    ]
}

/// The period during which an injected fault affects one member. Its [`Impairment`] says which member is
/// affected, and how. If the fault is never healed, the period lasts until the end of the history.
struct Window {
    /// The index of the history entry that records which member the fault affects.
    index: usize,
    /// A description such as "cut-off of leader 1".
    name: String,
    nemesis: String,
    impairment: Impairment,
    begin_us: u64,
    end_us: u64,
}

impl Window {
    fn all(history: &History) -> Vec<Window> {
        let faults = history.faults();
        let window = |(index, entry): (usize, &Entry)| {
            let Operation::Impair(impairment) = entry.operation else { return None };
            let fault = faults.iter().rfind(|fault| fault.begin_us <= entry.time_us)?;
            let role = if impairment.was_leader { "leader" } else { "follower" };
            let name = format!("{} of {role} {}", fault.nemesis, impairment.member);
            Some(Window {
                index,
                name,
                nemesis: fault.nemesis.clone(),
                impairment,
                begin_us: fault.begin_us,
                end_us: fault.end_us,
            })
        };
        history.entries.iter().enumerate().filter_map(window).collect()
    }

    fn contains(&self, time_us: u64) -> bool {
        (self.begin_us..=self.end_us).contains(&time_us)
    }

    /// Returns the time that the cluster has to react to this fault, in microseconds. This is normally
    /// `bound`. If the fault limits the bandwidth, it also includes the time needed to send the data already
    /// in flight.
    fn limit_us(&self, bound: Duration) -> u64 {
        bound.as_micros() as u64 + self.impairment.in_flight_ms * 1000
    }
}

/// Returns all observations with their entries and indexes.
fn observations(history: &History) -> impl Iterator<Item = (usize, &Entry, &Observation)> {
    history.entries.iter().enumerate().filter_map(|(index, entry)| match &entry.operation {
        Operation::Probe(observation) => Some((index, entry, observation)),
        _ => None,
    })
}
