//! Frontends: each translates one wire protocol into calls on the [`Backend`].
//!
//! - [`grpc`] serves the native API, and hosts [`xds`], [`linkerd`] and [`scaler`] (KEDA) on the same port;
//! - [`zookeeper`], [`dns`] and [`http`] (metrics, probes and Prometheus [`targets`]) have their own ports;
//! - [`peer_port`] accepts connections from other members;
//! - [`credentials`] turns a request's connection and headers into identities;
//! - [`administration`] authorises operators, [`hosts`] checks HTTP host names, and [`requests`] counts
//!   requests.
//!
//! Frontends do not depend directly on consensus, storage or this member's copy of the replicated state.

pub mod administration;
pub mod credentials;
pub mod dns;
pub mod grpc;
pub mod hosts;
pub mod http;
pub mod linkerd;
pub mod peer_port;
pub mod requests;
pub mod scaler;
pub mod targets;
pub mod xds;
pub mod zookeeper;

use quorate_admin::{Backups, ClusterAdmin, Monitor};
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
}

impl Backend {
    /// Builds the components on top of a coordinator, without starting their tasks.
    pub fn new(coordinator: Coordinator) -> Backend {
        let discovery = Discovery::new(coordinator.clone());
        let links = Links::new(discovery.clone());
        let backups = Backups::new(coordinator.clone());
        let admin = ClusterAdmin::new(coordinator.clone());
        let monitor = Monitor::new(admin.clone(), links.clone(), backups.clone());
        Backend { coordinator, discovery, links, backups, admin, monitor }
    }
}
