//! Decides which instances receive a caller's traffic. The SDK and all frontends use [`Service::select`],
//! which applies these rules:
//!
//! 1. **Health.** Instances whose health is passing or warning are available. If too few are available, the
//!    service enters panic mode, which makes critical instances available too. Instances that are
//!    [withheld](super::state) from all traffic stay unavailable.
//! 2. **Nearness.** Instances are grouped by their [rank](super::locality), which is their distance from the
//!    caller. A group forms its own failover tier if at least half of its instances are available. Otherwise
//!    the group shares a tier with the next group. The nearest tier receives all traffic.
//! 3. **Staleness.** Instances imported from an unreachable cluster never share a tier with other instances.
//! 4. **Split.** The service's policy can split the nearest tier's traffic between software versions. A
//!    version with no instance in that tier gets no traffic. The split is ignored if none of its versions has
//!    an instance there.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::locality::{Locale, Rank, rank};
use super::policy::Split;
use super::{Entry, InstanceState, Policy, Service};

/// The instances that receive a caller's traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Selection<'a> {
    /// The available instances of all versions as failover tiers, nearest first. A tier is used only when all
    /// earlier tiers have failed. No tier is empty, and each is sorted by id.
    pub tiers: Vec<Vec<&'a Arc<Entry>>>,
    /// The instances that receive the traffic, in weighted groups. There is one group per software version if
    /// the policy splits traffic by version, and a single group otherwise. Empty if no instance is available.
    pub pools: Vec<Pool<'a>>,
    /// Whether the service is in panic mode: too few instances are healthy, so unhealthy ones receive traffic
    /// too.
    pub is_panicking: bool,
}

/// A group of instances that together receive a weighted share of a service's traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pool<'a> {
    /// The version of the pool's instances, or `None` if traffic is not split.
    pub version: Option<String>,
    /// The pool's part of the traffic, relative to the other pools. Never 0.
    pub weight: u32,
    /// The instances that receive the traffic, sorted by id. Never empty.
    pub entries: Vec<&'a Arc<Entry>>,
}

impl<'a> Pool<'a> {
    /// Returns the only pool of a tier whose traffic is not split.
    pub(super) fn of_all(tier: &[&'a Arc<Entry>]) -> Pool<'a> {
        Pool { version: None, weight: 1, entries: tier.to_vec() }
    }
}

/// A group of instances that are equally near to the caller, based on their cluster, failover priority and
/// zone.
#[derive(Default)]
struct Group<'a> {
    available: Vec<&'a Arc<Entry>>,
    /// The number of healthy instances in `available`. In panic mode, `available` also contains unhealthy
    /// ones.
    healthy: usize,
    /// The number of instances that should be serving, available or not.
    size: usize,
}

impl Service {
    /// Selects the instances that receive the traffic of a caller in the zone and cluster given by `locale`.
    ///
    /// `entries` are this service's instances that the caller may use, whatever their status. An instance for
    /// which `is_reachable` returns `false` counts as failed. If `policy` names a port to call, instances
    /// that have no port of that name are ignored.
    pub fn select<'a>(
        &self,
        policy: &Policy,
        locale: &Locale,
        entries: impl IntoIterator<Item = &'a Arc<Entry>>,
        is_reachable: impl Fn(&Entry) -> bool,
    ) -> Selection<'a> {
        let is_panicking = self.is_panicking();
        let mut groups: BTreeMap<Rank, Group<'a>> = BTreeMap::new();
        for entry in entries {
            let instance = &entry.instance;
            let has_port = policy.port.is_empty() || instance.ports.contains_key(&policy.port);
            let state = InstanceState::from(instance);
            if !state.counts_for_failover() || !has_port || self.is_shadowed(entry) {
                continue;
            }
            let group = groups.entry(rank(entry, policy, locale)).or_default();
            group.size += 1;
            let is_healthy = instance.status().is_usable();
            if state.may_serve(is_panicking) && is_reachable(entry) {
                group.available.push(entry);
                group.healthy += usize::from(is_healthy);
            }
        }
        let tiers = tiers(groups);
        let pools = tiers.first().map(|nearest| pools(policy, nearest)).unwrap_or_default();
        Selection { tiers, pools, is_panicking }
    }
}

impl<'a> Selection<'a> {
    /// Returns all instances that receive traffic.
    pub fn entries(&self) -> impl Iterator<Item = &'a Arc<Entry>> {
        self.pools.iter().flat_map(|pool| pool.entries.iter().copied())
    }

    /// Returns the failover tiers, keeping only the instances that run software version `version`, or all
    /// instances for `None`. Tiers that become empty are left out.
    pub fn tiers_of(&self, version: Option<&str>) -> Vec<Vec<&'a Arc<Entry>>> {
        let tiers = self.tiers.iter().map(|tier| of_version(tier, version));
        tiers.filter(|tier| !tier.is_empty()).collect()
    }

    /// Returns each instance's share of the traffic, from 0 to 1. Each pool's traffic is divided among its
    /// instances in proportion to the values that `weight` returns for them.
    pub fn shares(&self, weight: impl Fn(&Entry) -> u32) -> Vec<(&'a Arc<Entry>, f64)> {
        let mut shares = Vec::new();
        for pool in &self.pools {
            let part = f64::from(pool.weight) / self.total_weight() as f64;
            let total: f64 = pool.entries.iter().map(|entry| f64::from(weight(entry).max(1))).sum();
            let share = |entry: &&'a Arc<Entry>| (*entry, part * f64::from(weight(entry).max(1)) / total);
            shares.extend(pool.entries.iter().map(share));
        }
        shares
    }

    /// Returns each instance's expected share of the traffic, from 0 to 1, under the policy's algorithm.
    pub fn expected_shares(&self, policy: &Policy) -> Vec<(&'a Arc<Entry>, f64)> {
        use super::Balancing::{Random, RoundRobin};
        let is_unweighted = matches!(policy.balancing, RoundRobin | Random);
        self.shares(|entry| if is_unweighted { 1 } else { entry.instance.weight })
    }

    fn total_weight(&self) -> u64 {
        self.pools.iter().map(|pool| u64::from(pool.weight)).sum()
    }
}

/// Builds the failover tiers, nearest first, from groups of instances that are equally near to the caller. A
/// group in which less than half of the instances are available shares a tier with the next group.
fn tiers(groups: BTreeMap<Rank, Group<'_>>) -> Vec<Vec<&Arc<Entry>>> {
    let mut healthy_farther: usize = groups.values().map(|group| group.healthy).sum();
    let (mut tiers, mut tier) = (Vec::new(), Vec::new());
    let mut was_stale = false;
    for (((is_stale, _), ..), group) in groups {
        if is_stale != std::mem::replace(&mut was_stale, is_stale) {
            tiers.push(std::mem::take(&mut tier));
        }
        healthy_farther -= group.healthy;
        // In panic mode, critical instances must not keep traffic away from healthy ones in farther groups.
        let counted = if healthy_farther > 0 { group.healthy } else { group.available.len() };
        tier.extend(group.available);
        if 2 * counted >= group.size {
            tiers.push(std::mem::take(&mut tier));
        }
    }
    tiers.push(tier);
    tiers.retain(|tier| !tier.is_empty());
    tiers.iter_mut().for_each(|tier| tier.sort_by(|a, b| a.instance.id.cmp(&b.instance.id)));
    tiers
}

/// Groups the instances in `tier` by software version, with the weights of the policy's traffic split.
/// Returns a single pool of all the instances if the split matches none of them.
pub(super) fn pools<'a>(policy: &Policy, tier: &[&'a Arc<Entry>]) -> Vec<Pool<'a>> {
    let mut pools = split_pools(&policy.split, tier);
    if pools.is_empty() {
        pools.push(Pool::of_all(tier));
    }
    pools
}

/// Groups the instances in `tier` into one weighted pool for each software version in `split`. Leaves out
/// versions that have weight 0 or no instances.
pub(super) fn split_pools<'a>(split: &[Split], tier: &[&'a Arc<Entry>]) -> Vec<Pool<'a>> {
    let pool = |(version, weight): (&str, u32)| Pool {
        version: Some(version.into()),
        weight,
        entries: of_version(tier, Some(version)),
    };
    release_weights(split).into_iter().map(pool).filter(|pool| !pool.entries.is_empty()).collect()
}

/// Divides the hashes of keys, modulo the total weight, between the `pools` of `split`. Returns consecutive ranges, each
/// as the index of its pool and its length.
///
/// The range of a release without instances is divided between the others. Leaving it out would change the modulus, and
/// so move keys between the releases that remain.
pub fn key_ranges(split: &[Split], pools: &[Pool<'_>]) -> Vec<(usize, u32)> {
    if let [only] = pools {
        return vec![(0, only.weight)];
    }
    let mut ranges = Vec::new();
    for (version, weight) in release_weights(split) {
        if let Some(index) = pools.iter().position(|pool| pool.version.as_deref() == Some(version)) {
            ranges.push((index, weight));
            continue;
        }
        let mut length_left = u64::from(weight);
        let mut weight_left: u64 = pools.iter().map(|pool| u64::from(pool.weight)).sum();
        for (index, pool) in pools.iter().enumerate() {
            let length = (length_left * u64::from(pool.weight) + weight_left / 2) / weight_left;
            ranges.extend((length > 0).then_some((index, length as u32)));
            length_left -= length;
            weight_left -= u64::from(pool.weight);
        }
    }
    ranges
}

/// Returns each release that has weight in `split` once, with its total weight.
pub fn release_weights(split: &[Split]) -> Vec<(&str, u32)> {
    let mut weights: Vec<(&str, u32)> = Vec::new();
    for part in split.iter().filter(|part| part.weight > 0) {
        match weights.iter_mut().find(|(version, _)| *version == part.version) {
            Some((_, weight)) => *weight = weight.saturating_add(part.weight),
            None => weights.push((&part.version, part.weight)),
        }
    }
    weights
}

fn of_version<'a>(entries: &[&'a Arc<Entry>], version: Option<&str>) -> Vec<&'a Arc<Entry>> {
    let matches = |entry: &&Arc<Entry>| version.is_none_or(|version| version == entry.instance.version);
    entries.iter().copied().filter(matches).collect()
}

#[cfg(test)]
mod tests {
    use super::super::policy::Split;
    use super::super::{Health, Instance};
    use super::*;
    use crate::id::{SessionId, Zxid};

    /// Creates a test service from a description such as `"a b2 c!"`, in which each word is one instance. The
    /// first letter is the instance's zone, and a digit is its software version. `!` makes it critical, `-`
    /// opts it out of panic mode, and `?` marks it as imported from an unreachable cluster.
    fn service(words: &str) -> Service {
        let entries = words.split_whitespace().enumerate().map(|(number, word)| {
            let is_stale = word.contains('?');
            let link = if is_stale { ".west" } else { "" };
            let mut instance = Instance::new(format!("i-{number}{link}"), "10.0.0.1", 80);
            instance.cluster = link.trim_start_matches('.').into();
            instance.locality.zone = word[..1].into();
            instance.version = word.matches(|c: char| c.is_ascii_digit()).collect();
            instance.health = if word.contains('!') { Health::Critical } else { Health::Passing };
            instance.set_allows_panic(!word.contains('-'));
            let (registered, changed, owner) = (Zxid(1), Zxid(1), SessionId(0));
            Arc::new(Entry { instance, registered, changed, version: 0, owner, is_stale })
        });
        Service::new("orders".parse().expect("valid"), Zxid(1), entries.collect(), None, 0, None)
    }

    fn zone_aware() -> Policy {
        Policy { is_zone_aware: true, failover_zones: vec!["c".into()], ..Policy::default() }
    }

    /// Returns the failover tiers that a caller in `zone` gets for the test service described by `words`.
    /// Each tier is a string with the one-letter zone of each of its instances.
    fn tiers_of(words: &str, zone: &str) -> Vec<String> {
        let (service, locale) = (service(words), Locale { zone: zone.into(), ..Locale::default() });
        let tiers = service.select(&zone_aware(), &locale, service.entries(), |_| true).tiers;
        tiers.iter().map(|tier| tier.iter().map(|entry| &*entry.instance.locality.zone).collect()).collect()
    }

    #[test]
    fn the_own_zone_serves_while_half_of_it_is_available() {
        assert_eq!(tiers_of("a b c a", "a"), ["aa", "c", "b"]);
        assert_eq!(tiers_of("a b c a!", "a"), ["a", "c", "b"]);
        assert_eq!(tiers_of("a b c a! a!", "a"), ["ac", "b"]);
        assert_eq!(tiers_of("a b", ""), ["ab"], "the caller's zone is unknown");
        assert_eq!(tiers_of("", "a"), [""; 0]);
    }

    #[test]
    fn panic_mode_does_not_hide_healthy_instances() {
        assert_eq!(tiers_of("a! a! c b!", "a"), ["aac", "b"]);
        assert_eq!(tiers_of("a! c! b!", "a"), ["a", "c", "b"]);
        assert_eq!(tiers_of("a a!- a!- b", "a"), ["a", "b"], "replicas neither serve nor cause a failover");
    }

    #[test]
    fn stale_instances_serve_only_when_no_others_do() {
        assert_eq!(tiers_of("a a! a! b?", "a"), ["a", "b"]);
        assert_eq!(tiers_of("a! b?", "a"), ["b"]);
    }

    #[test]
    fn a_split_divides_the_nearest_tier() {
        let shares = |words: &str| {
            let part = |(version, weight): (&str, u32)| Split { version: version.into(), weight };
            let policy = Policy { split: [("1", 2), ("2", 1), ("1", 1)].map(part).into(), ..zone_aware() };
            let (service, locale) = (service(words), Locale { zone: "a".into(), ..Locale::default() });
            let shares = service.select(&policy, &locale, service.entries(), |_| true).shares(|_| 1);
            shares.iter().map(|(entry, share)| format!("{}={share}", entry.instance.id)).collect::<Vec<_>>()
        };
        assert_eq!(shares("a1 a1 a2 a3"), ["i-0=0.375", "i-1=0.375", "i-2=0.25"]);
        assert_eq!(shares("a1 b2 a2?"), ["i-0=1"]);
        assert_eq!(shares("a3 b1"), ["i-0=1"]);
    }
}
