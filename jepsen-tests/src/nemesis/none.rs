//! Injects no faults, as a baseline for the other nemeses.

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;

use super::Nemesis;
use crate::cluster::{Cluster, ClusterError};

/// The nemesis that injects no faults.
#[derive(Clone, Copy, Debug)]
pub struct Nothing;

impl Nemesis for Nothing {
    fn name(&self) -> &'static str {
        "none"
    }

    fn about(&self) -> &'static str {
        "inject no faults (baseline)"
    }

    fn inject<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        random: &'a mut fastrand::Rng,
    ) -> LocalBoxFuture<'a, Result<Vec<u64>, ClusterError>> {
        let _ = (cluster, random);
        async { Ok(Vec::new()) }.boxed_local()
    }

    fn heal<'a>(
        &'a self,
        cluster: &'a mut Cluster,
        members: &'a [u64],
    ) -> LocalBoxFuture<'a, Result<(), ClusterError>> {
        let _ = (cluster, members);
        async { Ok(()) }.boxed_local()
    }
}
