//! Duplicates Ethernet frames on the virtual network, including those that open and close TCP connections.
//! Has no effect when the network uses TCP proxies, because they forward byte streams instead of frames.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError, NetworkConditions};

/// The nemesis that duplicates network frames.
#[derive(Clone, Copy, Debug)]
pub struct Duplication;

impl Nemesis for Duplication {
    fn name(&self) -> &'static str {
        "duplication"
    }

    fn about(&self) -> &'static str {
        "duplicate about half of all frames"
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
            // Proxies forward byte streams, so they cannot duplicate frames.
            if !cluster.network()?.forwards_frames() {
                return Ok(Vec::new());
            }
            let conditions = NetworkConditions {
                duplicate_permille: random.u32(300..700),
                ..NetworkConditions::default()
            };
            super::set_conditions_everywhere(cluster, conditions)
        }
        .boxed_local()
    }
}
