//! Kills a member and flips one bit in the middle of its log. The member must report the file and offset,
//! and repair itself. If it stops instead, as after repeated damage, it is replaced with a new id and an empty disk.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::log_files;
use super::simple::Simple;
use crate::cluster::{Cluster, ClusterError};

/// How long a member may take to repair itself or to exit.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the nemesis that corrupts one bit of a member's log.
pub(super) fn nemesis() -> Simple {
    Simple::new("bit-rot", async |cluster, random| {
        let victim = super::any(cluster, random);
        cluster.kill(victim)?;
        let dir = cluster.member(victim).data_dir.join("log");
        let flipped = log_files::flip(&dir, random);
        match flipped.map_err(|source| ClusterError::Files { path: dir, source })? {
            true => Ok(vec![victim]),
            // No bit was flipped: the log has fewer than two batches, and corruption in the last batch
            // would be treated as a torn write.
            false => super::abandon_fault(cluster, victim).await,
        }
    })
    .described("flip one bit in a killed member's log; it must report that, and is repaired or replaced")
    .healed_by(heal)
}

async fn heal(cluster: &mut Cluster, members: &[u64]) -> Result<(), ClusterError> {
    for id in members {
        let path = cluster.member(*id).log.clone();
        let read = || std::fs::read_to_string(&path).unwrap_or_default();
        let (earlier, deadline) = (read().len(), Instant::now() + TIMEOUT);
        let output = || read().split_off(earlier);
        cluster.launch(*id)?;
        let is_repaired = || output().contains("the repair is complete");
        while !is_repaired() && !cluster.has_stopped(*id)? && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        if Instant::now() >= deadline || !output().contains(".seg is damaged at offset") {
            let what = format!("member {id} to report its corrupt log, and to repair itself or stop");
            return Err(ClusterError::Timeout { what, timeout: TIMEOUT, detail: output() });
        }
        if is_repaired() {
            cluster.wait_ready(*id).await?;
        } else {
            cluster.replace(*id).await?;
        }
    }
    Ok(())
}
