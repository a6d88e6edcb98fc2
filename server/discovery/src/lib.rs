//! Service discovery, built on the coordinator's reads, writes and sessions.
//!
//! Each part owns its state, and uses only the parts above it:
//!
//! - [`directory`] holds this member's in-memory copy of the registry, and shows each caller what it may read. It knows
//!   when instances may be missing after a restore.
//! - `writer` commits the changes that [core plans](quorate_core::registry::plan), and retries them on conflicts.
//! - [`registrar`] registers instances, and [`instances`] changes and removes them.
//! - [`holdings`] keeps registrations and shards, for unary calls and for the claims of sessions.
//! - [`policies`] writes traffic policies.
//! - [`reports`] stores the load and health that instances report, and [`checks`] runs health checks.
//! - [`demand`] counts the requests that are waiting for a service, for scaling it up from zero.
//! - [`sources`] marks and removes the instances of a Kubernetes cluster whose syncer is gone.
//! - [`links`] imports services and configuration from linked clusters, and exports them to such clusters.

pub mod checks;
pub mod demand;
pub mod directory;
pub mod holdings;
pub mod instances;
pub mod links;
pub mod policies;
pub mod registrar;
pub mod reports;
mod resumption;
pub mod sources;
mod writer;

use std::sync::Arc;

use quorate_coordination::Coordinator;
use quorate_core::registry::layout;
use quorate_locks::Locks;
use quorate_runtime::opaque::Opaque;

pub use self::directory::Directory;
pub use self::links::Links;

use self::checks::{Checks, Prober};
use self::demand::Demand;
use self::holdings::{ShardMaps, overdue_revocation};
use self::instances::Instances;
use self::policies::Policies;
use self::registrar::Registrar;
use self::reports::Reports;
use self::writer::Writer;

/// The parts of the service registry on one member. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Discovery {
    parts: Opaque<Parts>,
}

#[derive(Debug)]
struct Parts {
    directory: Directory,
    registrar: Registrar,
    instances: Instances,
    policies: Policies,
    reports: Reports,
    checks: Checks,
    demand: Demand,
    shard_maps: ShardMaps,
    locks: Locks,
    writer: Writer,
}

impl Discovery {
    /// Creates the parts. The caller spawns [`Discovery::run_directory`], [`Discovery::run_reports`] and
    /// [`Discovery::run_checks`].
    pub fn new(coordinator: Coordinator) -> Discovery {
        let directory = Directory::new(coordinator.clone());
        let writer = Writer::new(coordinator.clone(), directory.clone());
        let locks = Locks::new(coordinator.clone(), layout::ROOT, &|view, session| {
            overdue_revocation(view, session, None)
        });
        let parts = Parts {
            registrar: Registrar::new(writer.clone(), locks.clone()),
            instances: Instances::new(writer.clone()),
            policies: Policies::new(writer.clone()),
            reports: Reports::new(writer.clone()),
            checks: Checks::new(writer.clone()),
            shard_maps: ShardMaps::default(),
            locks,
            writer,
            demand: Demand::new(coordinator, directory.clone()),
            directory,
        };
        Discovery { parts: Opaque::new(parts) }
    }

    /// Returns the coordinator that stores the registry.
    pub fn coordinator(&self) -> &Coordinator {
        self.directory().coordinator()
    }

    /// Returns the part that reads services.
    pub fn directory(&self) -> &Directory {
        &self.parts.directory
    }

    /// Returns the part that registers instances.
    pub fn registrar(&self) -> &Registrar {
        &self.parts.registrar
    }

    /// Returns the part that changes and removes registered instances.
    pub fn instances(&self) -> &Instances {
        &self.parts.instances
    }

    /// Returns the part that writes policies.
    pub fn policies(&self) -> &Policies {
        &self.parts.policies
    }

    /// Returns the part that stores the instances' reports.
    pub fn reports(&self) -> &Reports {
        &self.parts.reports
    }

    /// Returns the part that runs health checks.
    pub fn checks(&self) -> &Checks {
        &self.parts.checks
    }

    /// Returns the part that counts waiting requests.
    pub fn demand(&self) -> &Demand {
        &self.parts.demand
    }

    fn shard_maps(&self) -> &ShardMaps {
        &self.parts.shard_maps
    }

    /// Returns the locks and leases on which registrations and shards build.
    pub fn locks(&self) -> &Locks {
        &self.parts.locks
    }

    fn writer(&self) -> &Writer {
        &self.parts.writer
    }

    /// Keeps the directory up to date, until the future is dropped.
    pub async fn run_directory(self) {
        self.directory().run().await;
    }

    /// Writes the instances' reports, until the future is dropped.
    pub async fn run_reports(self) {
        self.reports().run().await;
    }

    /// Runs the health checks, at most `probes_max` at once, and the leader's upkeep of policies.
    pub async fn run_checks(self, prober: Arc<dyn Prober>, probes_max: usize) {
        tokio::join!(self.checks().run(prober, probes_max), self.policies().run());
    }
}
