//! Kills one random member with SIGKILL, then restarts it.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::Nemesis;
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that kills one random member.
#[derive(Clone, Copy, Debug)]
pub struct KillOne;

impl Nemesis for KillOne {
    fn name(&self) -> &'static str {
        "kill-one"
    }

    fn about(&self) -> &'static str {
        "kill -9 a random member, then restart it"
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let victim = super::any(cluster, random);
            cluster.kill(victim)?;
            Ok(vec![victim])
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
