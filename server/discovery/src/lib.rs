//! Service discovery, built on the coordinator's reads, writes and sessions.
//!
//! - [`directory`] holds this member's in-memory copy of the service registry, which all frontends share.
//! - [`registrar`] registers and removes instances, and [`reports`] stores the load and health that they
//!   report.
//! - `admission` validates instances, and `maintenance` changes their mode, for example to draining.
//! - `policies` writes a service's traffic policy together with its routes and key options.
//! - [`restore_grace`] tells frontends when instances may be missing after a restore.
//! - [`checks`] runs health checks on the leader.
//! - [`demand`] counts the requests that are waiting for a service, for scaling it up from zero.
//! - [`links`] imports services and configuration from linked clusters, and exports them to such clusters.

mod admission;
pub mod checks;
pub mod demand;
pub mod directory;
mod lease_locks;
pub mod links;
mod maintenance;
pub mod policies;
pub mod registrar;
pub mod reports;
pub mod restore_grace;

use parking_lot::Mutex;
use quorate_coordination::Coordinator;
use quorate_core::registry::ServiceName;
use quorate_runtime::opaque::Opaque;
use quorate_runtime::rate_limit::RateLimiter;

pub use self::links::Links;

/// The service registry on one member. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Discovery {
    coordinator: Coordinator,
    shared: Opaque<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    directory: directory::Directory,
    limiter: Mutex<RateLimiter<(ServiceName, String)>>,
    lease_locks: lease_locks::LeaseLocks,
    reports: reports::Reports,
    checks: checks::Checks,
    restore_grace: restore_grace::GraceCache,
}

impl Discovery {
    /// Creates the registry. The caller spawns [`Discovery::run_directory`], [`Discovery::run_reports`] and
    /// [`Discovery::run_checks`].
    pub fn new(coordinator: Coordinator) -> Discovery {
        Discovery { coordinator, shared: Opaque::new(Shared::default()) }
    }

    /// Returns the coordinator that stores the registry.
    pub fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Returns a handle whose writes go through `leader`, and therefore take effect only in that leader's
    /// term.
    fn fenced(&self, leader: Coordinator) -> Discovery {
        Discovery { coordinator: leader, shared: self.shared.clone() }
    }
}
