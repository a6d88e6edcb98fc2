//! Checks who leads when links degrade step by step. Timeouts must adapt to a cluster that is slow as a whole,
//! but not to a leader that alone is slow.

use std::time::Duration;

use tokio::task::JoinSet;

use super::chaos::Chaos;
use super::diagnosis::describe;
use super::host::{Host, Setup};
use super::incarnation::Node;
use super::link_faults::LinkChange;
use super::liveness::term;
use super::workload::spawn_writers;

/// The round trip of a degrading link after each step, in milliseconds.
const ROUND_TRIPS_MS: [u64; 4] = [100, 250, 600, 1500];
/// The time for which each step lasts.
const STEP: Duration = Duration::from_secs(10);
/// The time in which the members notice a connection that was dropped before the check.
const SETTLE: Duration = Duration::from_secs(5);

/// Returns whether the steady delays are small enough for these checks.
pub fn applies_to(setup: &Setup) -> bool {
    setup.delays.round_trip <= Duration::from_millis(50)
        && setup.delays.sync + setup.disk_slowest <= Duration::from_millis(10)
}

/// Degrades the links of a healthy cluster's leader.
///
/// # Errors
/// No other member leads at the end of the last step.
pub async fn check_slow_leader(chaos: &mut Chaos) -> Result<(), String> {
    chaos.run(SETTLE, false).await;
    chaos.record_fault("degradation of the leader's links");
    let slow = chaos.hosts.iter().find(|host| host.leads()).ok_or("a healthy cluster has no leader")?.node;
    degrade(chaos, |from, to| from == slow || to == slow).await;
    if chaos.hosts.iter().filter(|host| host.node != slow).any(Host::leads_quorum) {
        return Ok(());
    }
    Err(format!(
        "no other member leads {STEP:?} after the links of leader {slow} degraded:{}",
        describe(chaos)
    ))
}

/// Degrades all links of a healthy cluster.
///
/// # Errors
/// The cluster held an election.
pub async fn check_slow_cluster(chaos: &mut Chaos) -> Result<(), String> {
    chaos.run(SETTLE, false).await;
    chaos.record_fault("degradation of all links");
    let before = term(chaos);
    let _writers = degrade(chaos, |_, _| true).await;
    chaos.run(2 * STEP, false).await;
    match term(chaos) {
        after if after == before => Ok(()),
        after => {
            Err(format!("the term rose from {before} to {after} as all links degraded:{}", describe(chaos)))
        }
    }
}

/// Runs all steps, half of the time under a light load. The load lasts until the returned tasks are dropped.
async fn degrade(chaos: &mut Chaos, is_affected: impl Fn(Node, Node) -> bool) -> Option<JoinSet<()>> {
    let writers = chaos.random.bool().then(|| spawn_writers(&chaos.hosts, Duration::from_secs(1)));
    for round_trip in ROUND_TRIPS_MS.map(Duration::from_millis) {
        for from in chaos.hosts.iter().map(|host| host.node) {
            for to in chaos.others(from).into_iter().filter(|to| is_affected(from, *to)) {
                let extra = round_trip.saturating_sub(chaos.setup().delays.round_trip_between(from, to));
                chaos.network.change_link((from, to), LinkChange::Delay(extra / 2));
            }
        }
        chaos.run(STEP, false).await;
    }
    writers
}
