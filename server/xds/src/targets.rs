//! Decides which clusters each route of a service sends its requests to. Routes leave out a release without instances.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::registry::Entry;
use quorate_core::registry::policy::Split;
use quorate_core::registry::routes::Route;
use quorate_core::registry::selection::{Pool, Selection, key_ranges};

use super::libraries::Limitation;
use super::names::Part;
use super::resources::{ServiceView, is_mixed};

/// The names of clusters, with their weights.
pub type Targets = Vec<(String, u32)>;

/// Returns the routes of the policy that apply, followed by `None` for all other requests, each with its clusters.
pub fn of_routes(view: &ServiceView) -> Vec<(Option<&Route>, Targets)> {
    let selection = view.select();
    let mut routes = Vec::new();
    for route in &view.routes {
        let pools = route.pools(&selection);
        if !pools.is_empty() {
            routes.push((Some(route), of_pools(view, &selection, &route.split, &pools)));
        }
    }
    routes.push((None, of_pools(view, &selection, &view.policy.split, &selection.pools)));
    routes
}

fn of_pools<'a>(
    view: &ServiceView,
    selection: &Selection<'a>,
    split: &[Split],
    pools: &[Pool<'a>],
) -> Targets {
    let name = |pool: &Pool<'_>| view.cluster_name(pool.version.as_deref(), part(view, pool));
    if pools.is_empty() {
        // Without any route, gRPC would also fail the calls that ask to wait for an instance.
        let standby = Part::Standby(view.registry_version.0);
        let part = if view.client.has(Limitation::KeepsLastEndpoint) { standby } else { Part::Main };
        vec![(view.cluster_name(None, part), 1)]
    } else if view.has_tls_clusters() && view.client.tls.ca.is_some() && pools.iter().any(is_mixed) {
        by_transport(view, selection, pools)
    } else if view.client.is_envoy && view.is_keyed() {
        key_ranges(split, pools).into_iter().map(|(index, length)| (name(&pools[index]), length)).collect()
    } else {
        pools.iter().map(|pool| (name(pool), pool.weight)).collect()
    }
}

/// Chooses the one cluster for all requests to `pool`. A TLS cluster has a name of its own, because gRPC may keep its
/// connections when a cluster's transport changes.
fn part(view: &ServiceView, pool: &Pool<'_>) -> Part {
    let uses_tls = |entry: &&Arc<Entry>| view.service.identity().is_some() || entry.instance.uses_tls();
    if view.client.is_envoy || !pool.entries.iter().all(uses_tls) {
        return Part::Main;
    }
    Part::Tls
}

/// Divides the requests to each pool between its TLS and plaintext clusters, so that every instance keeps its share.
fn by_transport<'a>(view: &ServiceView, selection: &Selection<'a>, pools: &[Pool<'a>]) -> Targets {
    let mut routed = selection.clone();
    routed.pools = pools.to_vec();
    let is_split = pools.iter().any(|pool| pool.version.is_some());
    let mut shares = BTreeMap::<String, f64>::new();
    for (entry, share) in routed.expected_shares(&view.policy) {
        let release = is_split.then_some(entry.instance.version.as_str());
        let part = if entry.instance.uses_tls() { Part::Tls } else { Part::Main };
        *shares.entry(view.cluster_name(release, part)).or_default() += share;
    }
    // Clients reject a weight of 0.
    shares.into_iter().map(|(name, share)| (name, ((share * 1e6).round() as u32).max(1))).collect()
}
