//! Drops either all outbound or all inbound peer traffic of a random member.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError, NetworkConditions};

/// The nemesis that creates an asymmetric partition around one member.
#[derive(Clone, Copy, Debug)]
pub struct PartitionOneWay;

impl Nemesis for PartitionOneWay {
    fn name(&self) -> &'static str {
        "partition-one-way"
    }

    fn about(&self) -> &'static str {
        "drop all inbound or all outbound peer traffic of a random member"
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
            let victim = super::any(cluster, random);
            let drops_outbound = random.bool();
            let network = cluster.network()?;
            for other in cluster.running().into_iter().filter(|id| *id != victim) {
                let (from, to) = if drops_outbound { (victim, other) } else { (other, victim) };
                network.set(from, to, NetworkConditions::cut());
            }
            Ok(vec![victim])
        }
        .boxed_local()
    }
}
