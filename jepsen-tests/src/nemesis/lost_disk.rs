//! Kills a member and deletes its data. Healing replaces it with a member that has the same address, an empty
//! disk and a new id.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::Nemesis;
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that wipes one member's disk.
#[derive(Clone, Copy, Debug)]
pub struct LostDisk;

impl Nemesis for LostDisk {
    fn name(&self) -> &'static str {
        "lost-disk"
    }

    fn about(&self) -> &'static str {
        "kill -9 one member and wipe its disk, then replace it with a new id"
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let victim = super::leader_or_any(cluster, random).await?;
            cluster.kill(victim)?;
            cluster.wipe(victim)?;
            Ok(vec![victim])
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
                cluster.replace(*id).await?;
            }
            Ok(())
        }
        .boxed_local()
    }
}
