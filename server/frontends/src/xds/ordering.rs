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

/// How long to wait before removing an xDS cluster that is no longer needed. The client may still use the
/// cluster to retry requests in flight. A client that has just reconnected may also still have old routes
/// that refer to it.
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
    /// The xDS clusters that are no longer needed but not yet removed, each with the time at which to check
    /// whether it can be removed.
    retired: BTreeMap<String, Instant>,
    /// The unneeded xDS clusters that are now safe to remove. The next CDS response removes them from the
    /// client.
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

    /// Records `routes` as the routes to send for `service`, if `is_ready` says that the client has all the
    /// clusters that they refer to. Otherwise the client keeps its old routes, which still work. If it has no
    /// old routes, the new ones are sent after a timeout even if they are not ready.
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

    /// Returns whether RDS responses must be delayed, because some service has no routes on this stream yet
    /// and is still waiting for its clusters. A response would omit that service, and a client that has
    /// routes for it from an earlier connection would delete them.
    pub fn holds_routes(&mut self, now: Instant) -> bool {
        let is_held = self.waiting.iter().any(|service| !self.published.contains_key(service));
        self.first_routes_deadline =
            is_held.then(|| self.first_routes_deadline.unwrap_or(now + FIRST_ROUTES_TIMEOUT));
        is_held
    }

    /// Returns whether the client must keep `cluster` for now, although it is no longer needed. If
    /// `may_be_routed` is true, the client might still have routes to the cluster's service, so the removal
    /// is scheduled for later instead of happening at once.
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

    /// Marks unneeded clusters as removable once their removal delay has passed and no route refers to them.
    /// Returns the services that those clusters belong to. Nothing is marked unless `are_routes_accepted`
    /// says that the client has ACKed the latest routes.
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

    /// Returns the earliest time at which a delayed cluster removal or route update is due, or `None` if
    /// there is no such deadline.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.retired.values().copied().chain(self.first_routes_deadline).min()
    }
}
