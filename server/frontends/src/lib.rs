//! What the frontends share. Each frontend is a crate that translates one wire protocol into calls on the
//! [`Backend`].
//!
//! - [`credentials`] turns a request's connection and headers into identities;
//! - [`administration`] authorises operators, and [`xds_clients`] lists the connected xDS clients for them;
//! - [`listing`] and [`history`] read a subtree and its recent changes with a caller's rights;
//! - [`hosts`] checks HTTP host names, and [`requests`] counts requests.
//!
//! Frontends do not depend directly on consensus, storage or this member's copy of the replicated state.

pub mod administration;
pub mod credentials;
pub mod history;
pub mod hosts;
pub mod listing;
pub mod requests;
pub mod xds_clients;

use quorate_admin::{Backups, ClusterAdmin, Diagnostics, Monitor};
use quorate_coordination::Coordinator;
use quorate_discovery::{Discovery, Links};

/// The components of a running member that frontends call. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Backend {
    /// Sessions, reads, writes and watches.
    pub coordinator: Coordinator,
    /// The service registry.
    pub discovery: Discovery,
    /// Links to other clusters.
    pub links: Links,
    /// Provides log entries and snapshots to backup clients.
    pub backups: Backups,
    /// Membership changes and other administrative operations.
    pub admin: ClusterAdmin,
    /// Reports this member's status and the cluster's health.
    pub monitor: Monitor,
    /// Reports the cluster's recent events and its load.
    pub diagnostics: Diagnostics,
}

impl Backend {
    /// Builds the components on top of a coordinator, without starting their tasks.
    pub fn new(coordinator: Coordinator) -> Backend {
        let discovery = Discovery::new(coordinator.clone());
        let links = Links::new(discovery.clone());
        let backups = Backups::new(coordinator.clone());
        let admin = ClusterAdmin::new(coordinator.clone());
        let monitor =
            Monitor::new(coordinator.clone(), admin.digests.clone(), links.clone(), backups.clone());
        let diagnostics = Diagnostics::new(coordinator.clone(), monitor.clone());
        Backend { coordinator, discovery, links, backups, admin, monitor, diagnostics }
    }
}
