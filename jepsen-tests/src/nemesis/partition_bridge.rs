//! Splits the members into two halves that cannot reach each other, and one member that reaches both.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that partitions two halves, with one member connected to both.
#[derive(Clone, Copy, Debug)]
pub struct PartitionBridge;

impl Nemesis for PartitionBridge {
    fn name(&self) -> &'static str {
        "partition-bridge"
    }

    fn about(&self) -> &'static str {
        "partition the members into two halves, with one member connected to both"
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
            let bridge = ids.pop().into_iter().collect();
            let other = ids.split_off(ids.len() / 2);
            super::cut_between(cluster.network()?, &ids, &other);
            Ok(bridge)
        }
        .boxed_local()
    }
}
