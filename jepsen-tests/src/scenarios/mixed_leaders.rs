//! Transfers and kills the leader of a cluster that runs two releases, under a write load. Each release leads in
//! turn, as the majority and as the minority.

use super::failover::wait_for_successes;
use super::load::Load;
use super::{Failure, Measured, STEP_TIMEOUT, ensure};
use crate::cluster::{Build, Cluster, Options};
use crate::history::Recorder;

/// Runs the scenario.
///
/// # Errors
/// Returns a [`Failure`] that describes the first failed check.
pub async fn run() -> Result<Measured, Failure> {
    let mut cluster = Cluster::start(Options::members(3).build(Build::Released)).await?;
    let recorder = Recorder::start(None)?;
    let load = Load::start(&cluster, &recorder, 4).await?;
    for upgraded in [1, 2] {
        super::mixed_snapshots::change(&mut cluster, upgraded, Build::Current).await?;
        for (other, leader) in [(3, 1), (1, 3)] {
            for to in [2, other, leader] {
                let output = cluster.quorate(&["cluster", "transfer", &to.to_string()]).await?;
                ensure(output.status.success(), || {
                    format!("the transfer to member {to} failed: {output:?}")
                })?;
                wait_for_successes(&recorder, 20).await?;
            }
            cluster.kill(leader)?;
            wait_for_successes(&recorder, 20).await?;
            cluster.restart(leader).await?;
        }
    }
    let log = std::fs::read_to_string(&cluster.member(2).log)?;
    let has_reason =
        |line: &str| line.contains("a leader was elected") && line.contains("a transfer was requested");
    ensure(log.lines().any(has_reason), || format!("member 2 logged no reason for a transfer:\n{log}"))?;
    let measured = load.finish(&cluster).await?;
    cluster.wait_digests_agree(STEP_TIMEOUT).await?;
    ensure(cluster.panics().is_empty(), || format!("{:?}", cluster.panics()))?;
    Ok(measured)
}
