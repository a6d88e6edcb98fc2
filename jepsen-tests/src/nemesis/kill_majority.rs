//! Kills a majority of the members at once with SIGKILL. No write may be acknowledged until they are
//! restarted.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::Nemesis;
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that kills a majority of the members.
#[derive(Clone, Copy, Debug)]
pub struct KillMajority;

impl Nemesis for KillMajority {
    fn name(&self) -> &'static str {
        "kill-majority"
    }

    fn about(&self) -> &'static str {
        "kill -9 a random majority at once, then restart those members"
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let mut ids = cluster.running();
            random.shuffle(&mut ids);
            ids.truncate(ids.len() / 2 + 1);
            for id in &ids {
                cluster.kill(*id)?;
            }
            Ok(ids)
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
