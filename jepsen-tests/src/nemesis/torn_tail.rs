//! Leaves a half-written batch at the end of a killed member's log, as a power failure does. The member must
//! truncate it and start.

use super::log_files;
use super::simple::Simple;
use crate::cluster::ClusterError;

/// Returns the nemesis that appends a torn write to a member's log.
pub(super) fn nemesis() -> Simple {
    Simple::new("torn-tail", async |cluster, random| {
        let victim = super::leader_or_any(cluster, random).await?;
        cluster.kill(victim)?;
        let dir = cluster.member(victim).data_dir.join("log");
        let torn = log_files::tear(&dir, random);
        match torn.map_err(|source| ClusterError::Files { path: dir, source })? {
            true => Ok(vec![victim]),
            // The segment has no batches, so nothing was torn.
            false => super::abandon_fault(cluster, victim).await,
        }
    })
    .described("kill -9 one member, append a torn batch to its log, then restart it")
    .healed_by(super::launch)
}
