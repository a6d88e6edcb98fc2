//! Partitions the cluster under test from a linked cluster: a remote cluster from which it imports service
//! instances. The partition blocks one or both directions. Traffic between its own members and from its
//! clients is not affected.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError, GUEST, NetworkConditions};

/// The nemesis that partitions the cluster under test from the remote cluster whose services it imports.
#[derive(Clone, Copy, Debug)]
pub struct CutLink;

impl Nemesis for CutLink {
    fn name(&self) -> &'static str {
        "cut-link"
    }

    fn about(&self) -> &'static str {
        "partition the cluster from its linked cluster"
    }

    fn needs(&self) -> Needs {
        Needs { network: true, guest: true, ..Needs::default() }
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let (members, is_one_way) = (cluster.ids(), random.bool());
            for id in &members {
                cluster.network()?.set(GUEST, *id, NetworkConditions::cut());
                if !is_one_way {
                    cluster.network()?.set(*id, GUEST, NetworkConditions::cut());
                }
            }
            Ok(members)
        }
        .boxed_local()
    }
}
