//! Splits the members into two halves that cannot reach each other. Clients reach both.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that partitions the members into a majority and a minority.
#[derive(Clone, Copy, Debug)]
pub struct PartitionHalves;

impl Nemesis for PartitionHalves {
    fn name(&self) -> &'static str {
        "partition-halves"
    }

    fn about(&self) -> &'static str {
        "partition the members into two random halves"
    }

    fn needs(&self) -> Needs {
        Needs { network: true, ..Needs::default() }
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let mut ids = cluster.running();
            random.shuffle(&mut ids);
            let few = ids.split_off(ids.len() / 2 + 1);
            super::cut_between(cluster.network()?, &ids, &few);
            Ok(few)
        }
        .boxed_local()
    }
}
