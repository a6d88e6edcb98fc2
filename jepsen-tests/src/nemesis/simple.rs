//! A nemesis without state of its own, defined by the closure that injects its fault.

use fastrand::Rng;
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tonic::async_trait;

use super::{Needs, Nemesis};
use crate::cluster::{Cluster, ClusterError};

/// The ids of the members that a fault affects.
type Affected = Result<Vec<u64>, ClusterError>;
type Inject = dyn for<'a> Fn(&'a mut Cluster, &'a mut Rng) -> LocalBoxFuture<'a, Affected>;
type Heal = dyn for<'a> Fn(&'a mut Cluster, &'a [u64]) -> LocalBoxFuture<'a, Result<(), ClusterError>>;

pub(super) struct Simple {
    name: &'static str,
    about: &'static str,
    needs: Needs,
    inject: Box<Inject>,
    heal: Box<Heal>,
}

impl Simple {
    pub(super) fn new(
        name: &'static str,
        inject: impl AsyncFn(&mut Cluster, &mut Rng) -> Affected + Copy + 'static,
    ) -> Simple {
        Simple {
            name,
            about: "",
            needs: Needs::default(),
            inject: Box::new(move |cluster, random| {
                async move { inject(cluster, random).await }.boxed_local()
            }),
            heal: Box::new(|cluster, members| async move { cluster.clear_faults(members) }.boxed_local()),
        }
    }

    pub(super) fn described(self, about: &'static str) -> Simple {
        Simple { about, ..self }
    }

    pub(super) fn needing(self, needs: Needs) -> Simple {
        Simple { needs, ..self }
    }

    /// Sets how the affected members are healed. The default clears network, clock and fsync faults.
    pub(super) fn healed_by(
        self,
        heal: impl AsyncFn(&mut Cluster, &[u64]) -> Result<(), ClusterError> + Copy + 'static,
    ) -> Simple {
        let heal: Box<Heal> =
            Box::new(move |cluster, members| async move { heal(cluster, members).await }.boxed_local());
        Simple { heal, ..self }
    }
}

#[async_trait(?Send)]
impl Nemesis for Simple {
    fn name(&self) -> &'static str {
        self.name
    }

    fn about(&self) -> &'static str {
        self.about
    }

    fn needs(&self) -> Needs {
        self.needs
    }

    async fn inject(&self, cluster: &mut Cluster, random: &mut Rng) -> Affected {
        (self.inject)(cluster, random).await
    }

    async fn heal(&self, cluster: &mut Cluster, members: &[u64]) -> Result<(), ClusterError> {
        (self.heal)(cluster, members).await
    }
}
