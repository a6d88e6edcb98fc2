//! Adds a member under load, promotes it to voter, and removes it again. The member may be the leader by the
//! time it is removed.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::Nemesis;
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that adds and removes a voter.
#[derive(Clone, Copy, Debug)]
pub struct Membership;

impl Nemesis for Membership {
    fn name(&self) -> &'static str {
        "membership"
    }

    fn about(&self) -> &'static str {
        "add a member, promote it to voter, then remove it"
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let _ = random;
            let id = cluster.join().await?;
            Ok(vec![id])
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
                cluster.remove_member(*id).await?;
            }
            Ok(())
        }
        .boxed_local()
    }
}
