//! The liveness checker: while a quorum is connected, a write commits within a multiple of the round trip
//! plus the sync time, and no needless election takes place.

use std::time::Duration;

use tokio::time::timeout;

use super::chaos::Chaos;
use super::host::{Host, Setup};
use super::incarnation::Node;
use super::network::Conditions;
use super::workload::{probe, spawn_writers};

/// A write through any member of a settled cluster takes at most this many round trips and syncs.
const WRITE_MULTIPLE: u32 = 4;
/// After the loss of the leader, a write takes at most this many, and [`DETECTION`].
const FAILOVER_MULTIPLE: u32 = 30;
/// The time to notice a lost leader, and a write that was lost with it.
const DETECTION: Duration = Duration::from_secs(3);

/// Leaves a healthy cluster without requests for some seconds, and then writes through each member.
///
/// # Errors
/// A write was late, or the cluster held an election.
pub async fn check_after_idleness(chaos: &mut Chaos, setup: &Setup) -> Result<(), String> {
    let (before, idle) = (term(chaos), Duration::from_millis(chaos.random.u64(500..6_000)));
    chaos.run(idle, false).await;
    for host in &chaos.hosts {
        write_within(host, WRITE_MULTIPLE * unit(setup), "an idle period").await?;
    }
    match term(chaos) {
        after if after == before => Ok(()),
        after => Err(format!("the term rose from {before} to {after} without a fault")),
    }
}

/// Transfers the leadership of a healthy cluster while each member writes.
///
/// # Errors
/// The transfer failed, or another election followed it.
pub async fn check_transfer(chaos: &mut Chaos, setup: &Setup) -> Result<(), String> {
    let leader = chaos.hosts.iter().find(|host| host.leads());
    let admin = leader.and_then(|host| host.with_components(|member| member.backend.admin.clone()));
    let admin = admin.ok_or("a healthy cluster has no leader")?;
    let mut writers = spawn_writers(&chaos.hosts, unit(setup) / 2);
    chaos.run(WRITE_MULTIPLE * unit(setup), false).await;
    let before = term(chaos);
    admin.membership.transfer(None).await.map_err(|error| format!("a transfer failed: {error}"))?;
    writers.shutdown().await;
    chaos.run(DETECTION + FAILOVER_MULTIPLE * unit(setup), false).await;
    match term(chaos) {
        after if after == before + 1 => Ok(()),
        after => Err(format!("the term rose from {before} to {after} with one transfer")),
    }
}

/// Crashes or isolates the leader of a healthy cluster, and writes through another member.
///
/// # Errors
/// The write was late.
pub async fn check_failover(chaos: &mut Chaos, setup: &Setup) -> Result<(), String> {
    let leader = chaos.hosts.iter().position(Host::leads).ok_or("a healthy cluster has no leader")?;
    let node = chaos.hosts[leader].node;
    match chaos.random.bool() {
        true => chaos.hosts[leader].crash(),
        false => chaos.isolate(node),
    }
    let other = chaos.hosts.iter().find(|host| host.node != node && host.is_open());
    let limit = DETECTION + FAILOVER_MULTIPLE * unit(setup);
    write_within(other.ok_or("no other member is running")?, limit, "the loss of the leader").await
}

/// Returns the longest round trip plus the longest sync, with their occasional spikes.
fn unit(setup: &Setup) -> Duration {
    setup.delays.round_trip + setup.delays.sync + spikes(setup)
}

/// Like [`unit()`], but considers only `members` and the links among them.
pub(super) fn unit_among(setup: &Setup, members: &[Node]) -> Duration {
    let pairs = members.iter().flat_map(|one| members.iter().map(move |other| (*one, *other)));
    let round_trips = pairs
        .filter(|(one, other)| one < other)
        .map(|(one, other)| setup.delays.round_trip_between(one, other));
    let syncs = members.iter().map(|member| setup.delays.sync_of(*member));
    round_trips.max().unwrap_or_default() + syncs.max().unwrap_or_default() + spikes(setup)
}

fn spikes(setup: &Setup) -> Duration {
    Conditions::normal().slow_max + 10 * setup.disk_slowest
}

/// Returns the highest term of any running member.
pub(super) fn term(chaos: &Chaos) -> u64 {
    let term = |host: &Host| host.with_components(|member| member.replica.own_status().term);
    chaos.hosts.iter().filter_map(term).max().unwrap_or(0)
}

async fn write_within(host: &Host, limit: Duration, after: &str) -> Result<(), String> {
    let coordinator = host.with_components(|member| member.backend.coordinator.clone());
    let coordinator = coordinator.ok_or_else(|| format!("member {} is not running", host.node))?;
    timeout(limit, probe(coordinator.clone())).await.map_err(|_| {
        let (node, state, measured) =
            (host.node, coordinator.availability().serving(), coordinator.replica().timing().of_quorum());
        format!(
            "after {after}, a write through member {node} took more than {limit:?} ({state:?}, {measured:?})"
        )
    })
}
