//! Simulates packet loss by dropping a fraction of all Ethernet frames. TCP retransmits the lost data.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError, NetworkConditions};

/// The nemesis that causes packet loss.
#[derive(Clone, Copy, Debug)]
pub struct Loss;

impl Nemesis for Loss {
    fn name(&self) -> &'static str {
        "loss"
    }

    fn about(&self) -> &'static str {
        "drop 5 to 30 % of all frames"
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
                NetworkConditions { loss_permille: random.u32(50..300), ..NetworkConditions::default() };
            super::set_conditions_everywhere(cluster, conditions)
        }
        .boxed_local()
    }
}
