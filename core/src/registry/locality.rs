//! Locality-aware routing: orders a service's instances into failover tiers, nearest first.
//!
//! Instances are grouped by cluster, then by priority, then by zone. A group receives all traffic while at
//! least half of its instances are available; otherwise traffic spills over to the next group. Instances of
//! unreachable linked clusters come last. The SDK and all frontends share this logic, so that they compute
//! the same owners for keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Entry, Policy, Service, Status};

/// The share of a group's instances, in thousandths, that must be available. Below this share, traffic spills
/// over to the next group.
const ENOUGH_PERMILLE: usize = 500;

/// The location of a caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Locale {
    /// The caller's zone; empty if unknown.
    pub zone: String,
    /// The caller's cluster; empty means the registry's own cluster.
    pub cluster: String,
}

/// Groups the available instances into failover tiers, nearest first. A tier is used only when all earlier
/// tiers have failed. Each item of `all` is an instance and whether it is available.
pub fn tiers<T>(
    policy: &Policy,
    locale: &Locale,
    all: impl IntoIterator<Item = (T, bool)>,
    entry: impl Fn(&T) -> &Entry,
) -> Vec<Vec<T>> {
    let mut groups: BTreeMap<Rank, Vec<(T, bool)>> = BTreeMap::new();
    for found in all {
        groups.entry(rank(entry(&found.0), policy, locale)).or_default().push(found);
    }
    let (mut tiers, mut tier) = (Vec::new(), Vec::new());
    for group in groups.into_values() {
        let (all, before) = (group.len(), tier.len());
        tier.extend(group.into_iter().filter(|(_, is_available)| *is_available).map(|(found, _)| found));
        if (tier.len() - before) * 1000 >= all * ENOUGH_PERMILLE {
            tiers.push(std::mem::take(&mut tier));
        }
    }
    if !tier.is_empty() {
        tiers.push(tier);
    }
    tiers
}

/// Returns the failover tiers of the instances in `seen`, which are those visible to the caller. Availability
/// is derived from each instance's status in the registry.
pub fn serving<'a>(
    service: &Service,
    policy: &Policy,
    locale: &Locale,
    seen: impl IntoIterator<Item = &'a Arc<Entry>>,
) -> Vec<Vec<&'a Arc<Entry>>> {
    let is_panicking = service.serving().1;
    let all = seen.into_iter().filter_map(|entry| match entry.instance.status() {
        status if status.is_usable() => Some((entry, true)),
        Status::Critical => Some((entry, is_panicking)),
        _ => None,
    });
    tiers(policy, locale, all, |entry| entry)
}

/// The sort key of an instance's group: cluster, priority, then zone. Lower is nearer.
type Rank = ((bool, usize), u32, usize);

fn rank(entry: &Entry, policy: &Policy, locale: &Locale) -> Rank {
    let instance = &entry.instance;
    let zone = match policy.is_zone_aware && !locale.zone.is_empty() {
        true => rank_in(&policy.failover_zones, &locale.zone, &instance.locality.zone),
        false => 0,
    };
    (rank_of_cluster(entry, policy, &locale.cluster), instance.priority, zone)
}

/// Returns the sort key of an instance's cluster, for a caller in the cluster `own`. Unreachable linked
/// clusters sort last.
pub(super) fn rank_of_cluster(entry: &Entry, policy: &Policy, own: &str) -> (bool, usize) {
    (entry.is_stale, rank_in(&policy.failover_clusters, own, &entry.instance.cluster))
}

fn rank_in(order: &[String], own: &str, name: &str) -> usize {
    match name == own || name.is_empty() {
        true => 0,
        false => 1 + order.iter().position(|known| known == name).unwrap_or(order.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Instance;
    use super::*;
    use crate::id::{SessionId, Zxid};

    fn entry(instance: Instance) -> Entry {
        let (registered, changed, owner) = (Zxid(1), Zxid(1), SessionId(0));
        Entry { instance, registered, changed, version: 0, owner, is_stale: false }
    }

    /// Creates one instance in each of `zones`, and returns the failover tiers for a caller in `zone`. Each
    /// tier is written as its instances' zone names, concatenated. A trailing `!` in `zones` marks an
    /// unavailable instance.
    fn tiers_of(zones: &[&str], policy: &Policy, zone: &str) -> Vec<String> {
        let all = zones.iter().enumerate().map(|(number, zone)| {
            let mut instance = Instance::new(format!("i-{number}"), "10.0.0.1", 80);
            instance.locality.zone = zone.trim_end_matches('!').into();
            (entry(instance), !zone.ends_with('!'))
        });
        let locale = Locale { zone: zone.into(), cluster: String::new() };
        let tiers = tiers(policy, &locale, all, |entry| entry);
        let names = |tier: &Vec<Entry>| tier.iter().map(|entry| &*entry.instance.locality.zone).collect();
        tiers.iter().map(names).collect()
    }

    #[test]
    fn the_own_zone_serves_while_half_of_it_is_available() {
        let policy = Policy { is_zone_aware: true, failover_zones: vec!["c".into()], ..Policy::default() };
        assert_eq!(tiers_of(&["a", "b", "c", "a"], &policy, "a"), ["aa", "c", "b"]);
        assert_eq!(tiers_of(&["a", "b", "c", "a!"], &policy, "a"), ["a", "c", "b"]);
        assert_eq!(tiers_of(&["a", "b", "c", "a!", "a!"], &policy, "a"), ["ac", "b"]);
        assert_eq!(tiers_of(&["a!", "b!", "c"], &policy, "a"), ["c"]);
        assert_eq!(tiers_of(&["a", "b"], &policy, ""), ["ab"], "the caller's zone is unknown");
        assert_eq!(tiers_of(&["a", "b"], &Policy::default(), "a"), ["ab"]);
        assert_eq!(tiers_of(&[], &policy, "a"), [""; 0]);
    }
}
