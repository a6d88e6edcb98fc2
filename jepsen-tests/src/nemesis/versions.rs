//! Members change between the released build and today's, one after the other, as in a rolling upgrade and on the
//! way back. Between two faults the cluster is of both releases as often as not.
//!
//! All begin as the released build, so the cluster follows the rules that both know. Nobody raises them here: that is
//! [`crate::scenarios::rolling_upgrade`].

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::rolling_restart::{STOP_PATIENCE, restart_in_turn};
use super::{Needs, Nemesis};
use crate::cluster::{Build, Cluster, ClusterError, Release};

/// See the file's comment.
#[derive(Clone, Copy, Debug)]
pub struct Versions;

impl Nemesis for Versions {
    fn name(&self) -> &'static str {
        "versions"
    }

    fn about(&self) -> &'static str {
        "members change between the released build and today's, one after the other"
    }

    fn needs(&self) -> Needs {
        Needs { build: Build::Released(Release::selected()), ..Needs::default() }
    }

    fn inflict<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        async move {
            let ids = super::some(&cluster.running(), random);
            match random.u8(..3) {
                0 => cluster.kill(ids[0])?,
                _ => drop(cluster.terminate(ids[0], STOP_PATIENCE).await?),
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
        restart_in_turn(cluster, members, change).boxed_local()
    }
}

fn change(cluster: &mut Cluster, id: u64) {
    let other = match cluster.member(id).build {
        Build::Today => Build::Released(Release::selected()),
        Build::Released(_) => Build::Today,
    };
    cluster.install(id, other);
}
