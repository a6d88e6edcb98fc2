//! Kills a member and flips one bit in the middle of its log. The member must fail to start, and report the
//! file and offset. It is then replaced with a new id and an empty disk.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Nemesis, log_files};
use crate::cluster::{Cluster, ClusterError};

/// How long a member may take to detect the corruption and exit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The nemesis that corrupts one bit of a member's log.
#[derive(Clone, Copy, Debug)]
pub struct BitRot;

impl Nemesis for BitRot {
    fn name(&self) -> &'static str {
        "bit-rot"
    }

    fn about(&self) -> &'static str {
        "flip one bit in a killed member's log; it must fail to start and is then replaced"
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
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
        }
        .boxed_local()
    }

    fn heal<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        members: &'a [u64],
    ) -> LocalBoxFuture<'a, Result<(), ClusterError>> {
        async move {
            for id in members {
                cluster.launch(*id)?;
                let status = cluster.reap(*id, STOP_TIMEOUT).await?;
                let output = cluster.member(*id).log_tail(10);
                if status.success() || !(output.contains(".seg") && output.contains("offset")) {
                    return Err(ClusterError::Timeout {
                        what: format!(
                            "member {id} to reject its corrupt log and report the file and offset ({status})"
                        ),
                        timeout: STOP_TIMEOUT,
                        detail: output,
                    });
                }
                cluster.replace(*id).await?;
            }
            Ok(())
        }
        .boxed_local()
    }
}
