//! Partitions the leader from all other members. The leader must detect that it has lost its leadership. One
//! time in three, it is also partitioned from the clients.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError, NetworkConditions};

/// The nemesis that partitions the leader from its peers.
#[derive(Clone, Copy, Debug)]
pub struct IsolateLeader;

impl Nemesis for IsolateLeader {
    fn name(&self) -> &'static str {
        "isolate-leader"
    }

    fn about(&self) -> &'static str {
        "partition the leader from its peers, and sometimes from the clients"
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
            let leader = cluster.leader().await?;
            let others: Vec<u64> = cluster.running().into_iter().filter(|id| *id != leader).collect();
            super::cut_between(cluster.network()?, &[leader], &others);
            if random.u32(..3) == 0 {
                cluster.network()?.set_clients(leader, NetworkConditions::cut());
            }
            Ok(vec![leader])
        }
        .boxed_local()
    }
}
