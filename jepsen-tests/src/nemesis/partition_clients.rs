//! Cuts a random member off from all clients. The members still reach each other.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError, NetworkConditions};

/// The nemesis that partitions one member from the clients.
#[derive(Clone, Copy, Debug)]
pub struct PartitionClients;

impl Nemesis for PartitionClients {
    fn name(&self) -> &'static str {
        "partition-clients"
    }

    fn about(&self) -> &'static str {
        "partition a random member from all clients"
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
            cluster.network()?.set_clients(victim, NetworkConditions::cut());
            Ok(vec![victim])
        }
        .boxed_local()
    }
}
