//! Makes every fsync of one member fail. The member must exit rather than retry: the run fails if it keeps
//! running while clients write. Healing clears the fault and restarts the member.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError};

/// How long a member may keep running while its fsyncs fail.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The nemesis that makes one member's fsyncs fail.
#[derive(Clone, Copy, Debug)]
pub struct FailingFsync;

impl Nemesis for FailingFsync {
    fn name(&self) -> &'static str {
        "failing-fsync"
    }

    fn about(&self) -> &'static str {
        "fail every fsync of one member; it must exit and is then restarted"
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
            cluster.faults(victim)?.fail_sync(true)?;
            Ok(vec![victim])
        }
        .boxed_local()
    }

    fn heal<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        members: &'a [u64],
    ) -> LocalBoxFuture<'a, Result<(), ClusterError>> {
        async move {
            for id in members {
                // The workload keeps writing, so the member will call fsync and exit.
                cluster.reap(*id, STOP_TIMEOUT).await?;
                cluster.faults(*id)?.fail_sync(false)?;
            }
            super::launch(cluster, members).await
        }
        .boxed_local()
    }
}
