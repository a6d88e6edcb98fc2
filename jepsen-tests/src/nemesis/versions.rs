//! Switches members between an earlier release of the server and the current build, one at a time, as in a
//! rolling upgrade or rollback. Between faults the cluster often runs a mix of both.
//!
//! All members start with the earlier release. Both builds therefore support the cluster version, which is
//! the feature level that the members have agreed on. This nemesis never raises the cluster version;
//! [`crate::scenarios::rolling_upgrade`] tests that.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::rolling_restart::{STOP_TIMEOUT, restart_sequentially};
use super::{Needs, Nemesis};
use crate::cluster::{Build, Cluster, ClusterError, Release};

/// The nemesis that upgrades and rolls back members.
#[derive(Clone, Copy, Debug)]
pub struct Versions;

impl Nemesis for Versions {
    fn name(&self) -> &'static str {
        "versions"
    }

    fn about(&self) -> &'static str {
        "switch members between the released and the current build, one at a time"
    }

    fn needs(&self) -> Needs {
        Needs { build: Build::Released(Release::selected()), ..Needs::default() }
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let ids = super::some(&cluster.running(), random);
            match random.u8(..3) {
                0 => cluster.kill(ids[0])?,
                _ => drop(cluster.terminate(ids[0], STOP_TIMEOUT).await?),
            }
            change(cluster, ids[0]);
            Ok(ids)
        }
        .boxed_local()
    }

    fn heal<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        members: &'a [u64],
    ) -> LocalBoxFuture<'a, Result<(), ClusterError>> {
        restart_sequentially(cluster, members, change).boxed_local()
    }
}

fn change(cluster: &mut Cluster, id: u64) {
    let other = match cluster.member(id).build {
        Build::Current => Build::Released(Release::selected()),
        Build::Released(_) => Build::Current,
    };
    cluster.install(id, other);
}
