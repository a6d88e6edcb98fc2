//! Orders one client's updates so that its routes never refer to a cluster that it cannot use (make before
//! break).
//!
//! ```text
//!   new cluster ──▶ its endpoints ──▶ routes ──▶ ACK and a delay ──▶ removal of the old cluster
//! ```
//! Envoy applies routes immediately, and fails requests for a cluster that is missing or still waits for its
//! endpoints. Only clients with a wildcard subscription to clusters need this order. gRPC requests each cluster
//! by name once a route refers to it, queues calls meanwhile, and is never sent a removal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::registry::ServiceName;
use tokio::time::Instant;

use super::names::ClusterName;
use super::routes::Routing;

/// How long an xDS cluster is kept after it is no longer needed. The client still looks it up to retry
/// requests in flight, and a client that has just reconnected may not have requested its routes yet.
const REMOVAL_DELAY: Duration = Duration::from_secs(3);
/// How long a service's routes are held back if the client has none for that service yet. The delay gives the
/// client time to request the endpoints of the clusters that the routes refer to.
const FIRST_ROUTES_TIMEOUT: Duration = Duration::from_secs(3);

/// The routes that a client has for one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The routes.
    pub routing: Arc<Routing>,
    /// Whether these routes are included in the combined route configuration that covers all services.
    pub is_among_all: bool,
}

/// The routes that one client has, and the changes that wait until they are safe.
#[derive(Debug, Default)]
pub struct UpdateOrder {
    published: BTreeMap<ServiceName, Published>,
    has_changed: bool,
    /// The services whose new routes wait for their clusters.
    waiting: BTreeSet<ServiceName>,
    /// The deadline after which held-back routes are published even if their clusters are not ready. It
    /// applies only to services for which the client has no routes yet.
    first_routes_deadline: Option<Instant>,
    /// The clusters that are no longer needed, and when their removal is next considered.
    retired: BTreeMap<String, Instant>,
    /// The retired clusters that the next cluster response removes.
    removable: BTreeSet<String>,
}

impl UpdateOrder {
    /// Returns the routes that the client has, or gets with the next response.
    pub fn published(&self) -> &BTreeMap<ServiceName, Published> {
        &self.published
    }

    /// Returns whether [`Self::published`] has changed since the last call.
    pub fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Removes and returns the services whose new routes are held back. The caller must call `offer` or
    /// `withdraw` for each of them.
    pub fn take_waiting(&mut self) -> BTreeSet<ServiceName> {
        std::mem::take(&mut self.waiting)
    }

    /// Publishes a service's current routes if the client has all their clusters. Otherwise the client keeps
    /// its old routes, which still work.
    pub fn offer(&mut self, service: &ServiceName, routes: Published, is_ready: bool, now: Instant) {
        let old = self.published.get(service);
        if old == Some(&routes) {
            return;
        }
        let is_overdue = old.is_none() && self.first_routes_deadline.is_some_and(|deadline| deadline <= now);
        if is_ready || is_overdue {
            self.published.insert(service.clone(), routes);
            self.has_changed = true;
        } else {
            self.waiting.insert(service.clone());
        }
    }

    /// Removes a service's routes.
    pub fn withdraw(&mut self, service: &ServiceName) {
        self.has_changed |= self.published.remove(service).is_some();
    }

    /// Returns whether route responses must be held back, because some service's first routes are not ready.
    /// A response would omit that service, so a client that still has its routes from an earlier connection
    /// would delete them.
    pub fn holds_routes(&mut self, now: Instant) -> bool {
        let is_held = self.waiting.iter().any(|service| !self.published.contains_key(service));
        self.first_routes_deadline =
            is_held.then(|| self.first_routes_deadline.unwrap_or(now + FIRST_ROUTES_TIMEOUT));
        is_held
    }

    /// Returns whether the client must keep a cluster that is no longer needed, and schedules its later
    /// removal if so. `may_be_routed` says whether the client might still have routes to the cluster's
    /// service.
    pub fn keeps(&mut self, cluster: &str, may_be_routed: bool, now: Instant) -> bool {
        if may_be_routed && !self.removable.contains(cluster) {
            self.retired.entry(cluster.into()).or_insert(now + REMOVAL_DELAY);
        }
        self.retired.contains_key(cluster)
    }

    /// Records that a cluster is needed, which cancels its removal.
    pub fn reinstate(&mut self, cluster: &str) {
        self.retired.remove(cluster);
    }

    /// Decides which retired clusters can be removed now, and returns their services. `are_routes_accepted`
    /// is whether the client has accepted all routes that it was sent.
    pub fn expire(&mut self, now: Instant, are_routes_accepted: bool) -> BTreeSet<ServiceName> {
        let mut services = BTreeSet::new();
        self.removable.clear();
        self.retired.retain(|cluster, due| {
            if *due > now {
                return true;
            }
            let Some(ClusterName { service, .. }) = ClusterName::parse(cluster) else { return false };
            let routes = self.published.get(&service);
            if !are_routes_accepted || routes.is_some_and(|routes| routes.routing.clusters.contains(cluster))
            {
                *due = now + REMOVAL_DELAY;
                return true;
            }
            self.removable.insert(cluster.clone());
            services.insert(service);
            false
        });
        services
    }

    /// Returns when a change that is waiting must next be considered.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.retired.values().copied().chain(self.first_routes_deadline).min()
    }
}
