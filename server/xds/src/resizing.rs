//! Resizes the rings of a client that [applies a new size to its old endpoints](super::libraries).
//!
//! Until the new endpoints arrive, such a client has a ring on which keys miss their owners. So it has each cluster
//! [twice](super::names::twin), and a ring changes its size only while it gets no calls:
//!
//! ```text
//!   the idle clusters ──▶ ACK ──▶ routes to them ──▶ ACK ──▶ the clusters that are now idle
//! ```
//! Afterwards both sides are current, so another member can route to either after a reconnect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::registry::ServiceName;

use super::cache::ServiceResources;
use super::names::is_fallback;
use super::routes::Routing;

/// A resize that is in progress.
#[derive(Debug)]
struct Resize {
    /// The version of the service that stays in the clusters that had the calls.
    previous: Arc<ServiceResources>,
    /// Whether those are the fallback clusters.
    began_on_fallback: bool,
    has_moved_routes: bool,
}

/// Which of its two sides each service's calls use, and the resizes that are in progress, for one client.
#[derive(Debug, Default)]
pub struct Resizes {
    on_fallback: BTreeSet<ServiceName>,
    in_progress: BTreeMap<ServiceName, Resize>,
}

impl Resizes {
    /// Begins a resize if the change from `old` to `new` needs one.
    pub fn begin(&mut self, old: Arc<ServiceResources>, new: &ServiceResources) {
        let service = new.view.service.name();
        if may_resize(&old, new) {
            let began_on_fallback = self.on_fallback.contains(service);
            let resize = Resize { previous: old, began_on_fallback, has_moved_routes: false };
            self.in_progress.insert(service.clone(), resize);
        }
    }

    /// Takes the next step of each resize, once the client has acknowledged the last. Returns their services.
    pub fn advance(&mut self) -> Vec<ServiceName> {
        let services = self.in_progress.keys().cloned().collect();
        self.in_progress.retain(|_, resize| !resize.has_moved_routes);
        for (service, resize) in &mut self.in_progress {
            resize.has_moved_routes = true;
            if resize.began_on_fallback {
                self.on_fallback.remove(service);
            } else {
                self.on_fallback.insert(service.clone());
            }
        }
        services
    }

    /// Returns whether any resize has a step left.
    pub fn is_in_progress(&self) -> bool {
        !self.in_progress.is_empty()
    }

    /// Returns the version of `service` that its cluster `cluster` must keep for now, if any.
    pub fn previous(&self, service: &ServiceName, cluster: &str) -> Option<Arc<ServiceResources>> {
        let resize = self.in_progress.get(service)?;
        (is_fallback(cluster) == resize.began_on_fallback).then(|| resize.previous.clone())
    }

    /// Returns the routes to the side that gets the service's calls.
    pub fn routing(&mut self, resources: &ServiceResources) -> Arc<Routing> {
        let service = resources.view.service.name();
        if !resources.view.has_twin_clusters() {
            self.on_fallback.remove(service);
        }
        if self.on_fallback.contains(service) { resources.twin_routing() } else { resources.routing() }
    }

    /// Forgets a service that the client no longer calls.
    pub fn remove(&mut self, service: &ServiceName) {
        self.on_fallback.remove(service);
        self.in_progress.remove(service);
    }
}

/// Returns whether a change updates clusters that keep their calls, and so may change the size of their rings.
fn may_resize(old: &ServiceResources, new: &ServiceResources) -> bool {
    if !old.view.has_twin_clusters() || !new.view.has_twin_clusters() {
        return false;
    }
    // Routes to other clusters have their own order, which can take more steps.
    let routing = new.routing();
    if old.routing().clusters != routing.clusters {
        return false;
    }
    // A change of security must not wait.
    if routing.clusters.iter().any(|name| old.settings(name) != new.settings(name)) {
        return false;
    }
    let version = |resources: &ServiceResources, name| resources.cluster(name).map(|cluster| cluster.version);
    routing.clusters.iter().any(|name| version(old, name) != version(new, name))
}
