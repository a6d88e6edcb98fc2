//! Shifts the wall clocks of some members by up to an hour, and restores them when the fault is healed.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that shifts the wall clocks of some members.
#[derive(Clone, Copy, Debug)]
pub struct ClockJump;

impl Nemesis for ClockJump {
    fn name(&self) -> &'static str {
        "clock-jump"
    }

    fn about(&self) -> &'static str {
        "shift the wall clocks of some members by up to an hour, then restore them"
    }

    fn needs(&self) -> Needs {
        Needs { faults: true, ..Needs::default() }
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let victims = super::some(&cluster.running(), random);
            for id in &victims {
                cluster.faults(*id)?.jump(random.i64(-3_600..=3_600))?;
            }
            Ok(victims)
        }
        .boxed_local()
    }
}
