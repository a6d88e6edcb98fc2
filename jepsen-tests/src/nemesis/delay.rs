//! Delays every network frame by a random time, both between members and between members and clients.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError, NetworkConditions};

/// The nemesis that adds random network latency.
#[derive(Clone, Copy, Debug)]
pub struct Delay;

impl Nemesis for Delay {
    fn name(&self) -> &'static str {
        "delay"
    }

    fn about(&self) -> &'static str {
        "delay every frame by 5 to 120 ms"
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
            let conditions = {
                let min = random.u64(5..40);
                NetworkConditions { delay_ms: (min, min + random.u64(1..80)), ..NetworkConditions::default() }
            };
            super::set_conditions_everywhere(cluster, conditions)
        }
        .boxed_local()
    }
}
