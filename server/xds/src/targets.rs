//! Decides which clusters each route of a service sends its requests to.
//!
//! An older Envoy gets all services' routes as one resource, so they should not follow the instances. A route therefore
//! keeps a release that has no instances, if that release's cluster can stand in: it then has the instances that the
//! requests would reach anyway.

use quorate_core::registry::policy::Split;
use quorate_core::registry::routes::Route;
use quorate_core::registry::selection::{Pool, Selection, key_ranges, release_weights};

use super::names::Preference;
use super::resources::{ServiceView, is_mixed, weight_of};
use super::subset::release_tiers;

/// The names of clusters, with their weights.
pub type Targets = Vec<(String, u32)>;

/// Returns the routes of the policy that apply, followed by `None` for all other requests, each with its clusters.
pub fn of_routes(view: &ServiceView) -> Vec<(Option<&Route>, Targets)> {
    let selection = view.select();
    let can_stand_in = view.client.is_envoy && (selection.pools.len() < 2 || view.follows_endpoint_weights());
    let mut routes = Vec::new();
    // A request whose route has no instances takes the next one that matches, which a cluster cannot imitate.
    let mut has_later_route = false;
    for route in view.routes.iter().rev() {
        let pools = route.pools(&selection);
        if !pools.is_empty() {
            routes.push((Some(route), of_pools(view, &selection, &route.split, &pools)));
            has_later_route = true;
        } else if can_stand_in && !has_later_route {
            routes.push((Some(route), of_split(view, &route.split)));
        }
    }
    routes.reverse();

    let split = &view.policy.split;
    // A release that runs only farther away must get no traffic, but its cluster has those instances.
    let is_only_far = |(release, _): (&str, u32)| {
        selection.pools.iter().all(|pool| pool.version.as_deref() != Some(release))
            && !selection.tiers_of(Some(release)).is_empty()
    };
    let keeps_split =
        can_stand_in && !split.is_empty() && !release_weights(split).into_iter().any(is_only_far);
    let others =
        if keeps_split { of_split(view, split) } else { of_pools(view, &selection, split, &selection.pools) };
    routes.push((None, others));
    routes
}

fn of_split(view: &ServiceView, split: &[Split]) -> Targets {
    let target = |(release, weight)| (view.cluster_name(Some(release), Preference::Nearest), weight);
    release_weights(split).into_iter().map(target).collect()
}

fn of_pools<'a>(
    view: &ServiceView,
    selection: &Selection<'a>,
    split: &[Split],
    pools: &[Pool<'a>],
) -> Targets {
    let name = |pool: &Pool<'_>| view.cluster_name(pool.version.as_deref(), preference(view, pool));
    if pools.is_empty() {
        vec![(view.cluster_name(None, Preference::Nearest), 1)]
    } else if view.has_tls_clusters() && view.client.tls.ca.is_some() && pools.iter().any(is_mixed) {
        by_transport(view, selection, pools)
    } else if view.client.is_envoy && view.is_keyed() {
        key_ranges(split, pools).into_iter().map(|(index, length)| (name(&pools[index]), length)).collect()
    } else {
        pools.iter().map(|pool| (name(pool), pool.weight)).collect()
    }
}

/// Chooses the one cluster for all requests to `pool`. gRPC needs an aggregate to fail over to the other kind of instance.
fn preference(view: &ServiceView, pool: &Pool<'_>) -> Preference {
    // A failover would move keys away from their owners.
    if !view.has_tls_clusters() || view.enforces_ownership() {
        return Preference::Nearest;
    }
    let is_tls = pool.entries.iter().all(|entry| entry.instance.uses_tls());
    let tiers = release_tiers(view, pool.version.as_deref());
    if tiers.iter().flatten().all(|entry| entry.instance.uses_tls() == is_tls) {
        Preference::Nearest
    } else if is_tls {
        Preference::TlsFirst
    } else {
        Preference::PlaintextFirst
    }
}

/// Gives the TLS instances of each mixed pool a cluster of their own, so that every instance keeps its share.
fn by_transport<'a>(view: &ServiceView, selection: &Selection<'a>, pools: &[Pool<'a>]) -> Targets {
    let total: f64 = pools.iter().map(|pool| f64::from(pool.weight)).sum();
    let mut alone = selection.clone();
    let mut targets = Vec::new();
    for pool in pools {
        let target = |preference, share: f64| {
            (
                view.cluster_name(pool.version.as_deref(), preference),
                weight_of(share * f64::from(pool.weight) / total),
            )
        };
        if !is_mixed(pool) {
            targets.push(target(preference(view, pool), 1.0));
            continue;
        }
        alone.pools = vec![pool.clone()];
        let shares = alone.expected_shares(&view.policy);
        let tls_share: f64 =
            shares.iter().filter(|(entry, _)| entry.instance.uses_tls()).map(|(_, share)| share).sum();
        targets.extend([
            target(Preference::PlaintextFirst, 1.0 - tls_share),
            target(Preference::TlsFirst, tls_share),
        ]);
    }
    targets
}
