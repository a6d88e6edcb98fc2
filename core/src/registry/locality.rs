//! Ranks instances by their distance from a caller: by cluster, then by priority, then by zone. Instances of
//! unreachable linked clusters come last. [`super::selection`] turns this order into failover tiers.

use super::{Entry, Policy};

/// The location of a caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Locale {
    /// The caller's zone; empty if unknown.
    pub zone: String,
    /// The caller's cluster; empty means the registry's own cluster.
    pub cluster: String,
}

/// A sort key for an instance's distance from a caller; lower is nearer. The fields are `((cluster is
/// unreachable, cluster's failover position), instance's priority, zone's failover position)`.
pub(super) type Rank = ((bool, usize), u32, usize);

pub(super) fn rank(entry: &Entry, policy: &Policy, locale: &Locale) -> Rank {
    let instance = &entry.instance;
    let zone = match policy.is_zone_aware && !locale.zone.is_empty() {
        true => rank_in(&policy.failover_zones, &locale.zone, &instance.locality.zone),
        false => 0,
    };
    (rank_of_cluster(entry, policy, &locale.cluster), instance.priority, zone)
}

/// Returns the sort key of an instance's cluster: whether that cluster is unreachable, and its position in
/// the policy's failover order. `own` is the caller's cluster, which has position 0.
pub(super) fn rank_of_cluster(entry: &Entry, policy: &Policy, own: &str) -> (bool, usize) {
    // A stale local instance loses its traffic through its health, on which clients of all releases agree.
    (entry.is_stale && entry.is_imported(), rank_in(&policy.failover_clusters, own, &entry.instance.cluster))
}

fn rank_in(order: &[String], own: &str, name: &str) -> usize {
    match name == own || name.is_empty() {
        true => 0,
        false => 1 + order.iter().position(|known| known == name).unwrap_or(order.len()),
    }
}
