//! Leaves a half-written batch at the end of a killed member's log, as a power failure does. The member must
//! truncate it and start.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Nemesis, log_files};
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that appends a torn write to a member's log.
#[derive(Clone, Copy, Debug)]
pub struct TornTail;

impl Nemesis for TornTail {
    fn name(&self) -> &'static str {
        "torn-tail"
    }

    fn about(&self) -> &'static str {
        "kill -9 one member, append a torn batch to its log, then restart it"
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let victim = super::leader_or_any(cluster, random).await?;
            cluster.kill(victim)?;
            let dir = cluster.member(victim).data_dir.join("log");
            let torn = log_files::tear(&dir, random);
            match torn.map_err(|source| ClusterError::Files { path: dir, source })? {
                true => Ok(vec![victim]),
                // The segment has no batches, so nothing was torn.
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
        super::launch(cluster, members).boxed_local()
    }
}
