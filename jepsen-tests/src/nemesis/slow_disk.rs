//! Delays every fsync of one member. At least half of the time, that member is the leader.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that slows down one member's fsyncs.
#[derive(Clone, Copy, Debug)]
pub struct SlowDisk;

impl Nemesis for SlowDisk {
    fn name(&self) -> &'static str {
        "slow-disk"
    }

    fn about(&self) -> &'static str {
        "delay every fsync of one member by 20 to 300 ms"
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
            let victim = super::leader_or_any(cluster, random).await?;
            cluster.faults(victim)?.slow_sync(Duration::from_millis(random.u64(20..300)))?;
            Ok(vec![victim])
        }
        .boxed_local()
    }
}
