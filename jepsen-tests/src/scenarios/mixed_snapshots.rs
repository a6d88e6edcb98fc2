//! Tests snapshot transfer between the last release and the current build. First, a leader
//! that runs the last release sends a snapshot to a lagging member that runs the current build. Then the
//! builds swap roles.

use super::{Failure, Measured, STEP_TIMEOUT, ensure};
use crate::cluster::{Build, Cluster, Options};
use crate::nemesis::snapshot::kill_and_purge_log;

/// The message that a member logs after receiving a snapshot.
const RECEIVED: &str = "received a snapshot from the leader";

/// Runs the scenario.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run() -> Result<Measured, Failure> {
    let options = Options::members(3).build(Build::Released);
    let options = options.flag("--checkpoint-seconds", 1).flag("--checkpoint-log-mb", 1);
    let mut cluster = Cluster::start(options).await?;
    let mut measured = Measured::default();
    // In each round, the two members that stay up run a different build than the lagging member. The snapshot
    // therefore comes from the other build, whichever of the two is the leader.
    change(&mut cluster, 1, Build::Current).await?;
    take_snapshot(&mut cluster, 1, &mut measured).await?;
    change(&mut cluster, 2, Build::Current).await?;
    take_snapshot(&mut cluster, 3, &mut measured).await?;
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}

/// Restarts a member with another build.
pub(super) async fn change(cluster: &mut Cluster, id: u64, build: Build) -> Result<(), Failure> {
    cluster.terminate(id, STEP_TIMEOUT).await?;
    cluster.install(id, build);
    Ok(cluster.restart(id).await?)
}

async fn take_snapshot(cluster: &mut Cluster, id: u64, measured: &mut Measured) -> Result<(), Failure> {
    let is_purged = kill_and_purge_log(cluster, id).await?;
    ensure(is_purged, || "the other members did not purge their logs".into())?;
    let leader = cluster.leader().await?;
    cluster.restart(id).await?;
    cluster.wait_digests_agree(STEP_TIMEOUT).await?;
    let log = std::fs::read_to_string(&cluster.member(id).log)?;
    ensure(log.contains(RECEIVED), || format!("member {id} caught up without a snapshot:\n{log}"))?;
    let builds = [id, leader].map(|id| cluster.member(id).build);
    ensure(builds[0] != builds[1], || format!("the lagging member and the leader both run {:?}", builds[0]))?;
    measured.note(format!("a member ({:?}) installed a snapshot from a leader ({:?})", builds[0], builds[1]));
    Ok(())
}
