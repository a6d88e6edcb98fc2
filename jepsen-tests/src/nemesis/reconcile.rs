//! Changes the membership with `quorate cluster reconcile`, which runs twice at once and is killed at random points.

use std::process::{Command, Stdio};
use std::time::Duration;

use super::simple::Simple;
use crate::cluster::{Binaries, Cluster, ClusterError};

/// How often a pair of commands is killed before one may finish.
const INTERRUPTIONS: u32 = 6;

/// Returns the nemesis that replaces a lost disk, or adds a voter and removes it again.
pub(super) fn nemesis() -> Simple {
    Simple::new("reconcile", inject).described(
        "replace, add and remove members with concurrent `cluster reconcile` commands that are killed at random",
    )
}

async fn inject(cluster: &mut Cluster, random: &mut fastrand::Rng) -> Result<Vec<u64>, ClusterError> {
    let original = cluster.ids();
    let lost = if random.bool() { Some(super::leader_or_any(cluster, random).await?) } else { None };
    let new = cluster.launch_empty(lost)?;
    reconcile(cluster, &cluster.ids(), random).await?;
    if lost.is_some() {
        return Ok(vec![new]);
    }
    if random.bool() {
        // Remove a leader, if the transfer succeeds.
        cluster.quorate(&["cluster", "transfer", &new.to_string()]).await?;
    }
    reconcile(cluster, &original, random).await?;
    cluster.retire(new)?;
    Ok(original)
}

async fn reconcile(
    cluster: &mut Cluster,
    desired: &[u64],
    random: &mut fastrand::Rng,
) -> Result<(), ClusterError> {
    let (program, peers) = (Binaries::find()?.quorate, cluster.peer_list(desired));
    for round in 0..INTERRUPTIONS {
        let mut commands = Vec::new();
        for _ in 0..2 {
            let endpoint = &cluster.member(super::any(cluster, random)).client;
            let mut command = Command::new(&program);
            command.args(["--endpoints", endpoint, "cluster", "reconcile", &peers]);
            commands.push(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        }
        for mut command in commands {
            // The limit doubles, so that kills land within steps on both fast and slow machines.
            tokio::time::sleep(Duration::from_millis(random.u64(..20 << round))).await;
            command.kill()?;
            command.wait()?;
        }
    }
    cluster.reconcile(desired).await
}
