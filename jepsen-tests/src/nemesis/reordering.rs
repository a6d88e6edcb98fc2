//! Reorders packets on the virtual network, by delaying some Ethernet frames so that later ones overtake
//! them.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError, NetworkConditions};

/// The nemesis that reorders network frames.
#[derive(Clone, Copy, Debug)]
pub struct Reordering;

impl Nemesis for Reordering {
    fn name(&self) -> &'static str {
        "reordering"
    }

    fn about(&self) -> &'static str {
        "reorder 10 to 40 % of all frames"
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
            let conditions =
                NetworkConditions { reorder_permille: random.u32(100..400), ..NetworkConditions::default() };
            super::set_conditions_everywhere(cluster, conditions)
        }
        .boxed_local()
    }
}
