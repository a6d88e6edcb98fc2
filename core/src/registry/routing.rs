//! A routing table: the [selection] of a service for one zone, in a form that callers can follow
//! without knowing its rules.
//!
//! Tiers name groups of instances instead of listing the instances. A change to one instance therefore changes one
//! target, even if it makes a tier appear or vanish.

use std::collections::{BTreeMap, BTreeSet};

use super::locality::{Locale, rank};
use super::policy::Split;
use super::routes::Route;
use super::selection::{self, key_ranges, split_pools};
use super::{Entry, Policy, Service};
use crate::ring::hash_key;

/// The id of the service's own ring.
const OWN_RING: u64 = 0;

/// Where the requests of the callers in one zone go.
#[derive(Debug)]
pub struct RoutingTable<'a> {
    /// All instances, by id.
    pub targets: BTreeMap<&'a str, Target<'a>>,
    /// The routes, followed by a rule for all requests.
    pub rules: Vec<Rule<'a>>,
}

/// An instance's place in a table.
#[derive(Debug)]
pub struct Target<'a> {
    /// The instance.
    pub entry: &'a Entry,
    /// The id that equally near instances share, or 0 if the instance is in no tier.
    pub group: u64,
    /// The instance's number of points on each of its rings, by the ring's id.
    pub rings: BTreeMap<u64, u32>,
}

/// Where some requests go.
#[derive(Debug)]
pub struct Rule<'a> {
    /// The route whose conditions the requests meet, or `None` for all requests.
    pub route: Option<&'a Route>,
    /// The tiers, in the order in which a caller tries them.
    pub tiers: Vec<Tier>,
}

/// The instances that get a rule's requests while the caller reaches none of an earlier tier.
#[derive(Debug)]
pub struct Tier {
    /// The groups from which the pools take their instances.
    pub groups: BTreeSet<u64>,
    /// Never empty.
    pub pools: Vec<Pool>,
    /// See [`key_ranges`]. Empty unless the policy balances by key.
    pub key_ranges: Vec<(usize, u32)>,
}

/// The instances of a tier that run one release, or all of them.
#[derive(Debug)]
pub struct Pool {
    /// The release, if the traffic is split.
    pub release: Option<String>,
    /// The share of the tier's requests, relative to the other pools.
    pub weight: u32,
    /// The id of the ring that assigns the pool's keys.
    pub ring: u64,
}

impl<'a> RoutingTable<'a> {
    /// Builds the table for callers at `locale` that follow `policy` and `routes`. It builds no ring.
    pub fn new(service: &'a Service, policy: &Policy, routes: &'a [Route], locale: &Locale) -> Self {
        let selection = service.select(policy, locale, service.entries(), |_| true);
        let mut builder = Builder::new(service, policy);
        for entry in selection.tiers.iter().flatten() {
            builder.target(entry).group = group_id(entry, policy, locale);
        }

        let mut rules = Vec::new();
        for route in routes {
            let pools = selection.tiers.iter().map(|tier| split_pools(&route.split, tier));
            let tiers =
                pools.filter(|pools| !pools.is_empty()).map(|pools| builder.tier(&route.split, &pools));
            rules.push(Rule { route: Some(route), tiers: tiers.collect() });
        }

        let mut tiers = Vec::new();
        let mut last_resort = Vec::new();
        for tier in &selection.tiers {
            let pools = selection::pools(policy, tier);
            tiers.push(builder.tier(&policy.split, &pools));
            // As in `Service::select`, a split is ignored if the caller reaches none of its releases.
            if pools.iter().map(|pool| pool.entries.len()).sum::<usize>() < tier.len() {
                last_resort.push(builder.tier(&[], &[selection::Pool::of_all(tier)]));
            }
        }
        tiers.extend(last_resort);
        rules.push(Rule { route: None, tiers });
        RoutingTable { targets: builder.targets, rules }
    }
}

struct Builder<'a> {
    service: &'a Service,
    is_keyed: bool,
    targets: BTreeMap<&'a str, Target<'a>>,
}

impl<'a> Builder<'a> {
    fn new(service: &'a Service, policy: &Policy) -> Self {
        let target = |entry: &'a Entry| Target { entry, group: 0, rings: BTreeMap::new() };
        let targets = service.entries().iter().map(|entry| (entry.instance.id.as_str(), target(entry)));
        let mut builder =
            Builder { service, is_keyed: policy.balancing.is_keyed(), targets: targets.collect() };
        let (serving, _) = service.serving();
        builder.add_ring(OWN_RING, &serving);
        builder
    }

    fn tier(&mut self, split: &[Split], pools: &[selection::Pool<'_>]) -> Tier {
        let entries = pools.iter().flat_map(|pool| &pool.entries);
        let groups = entries.map(|entry| self.target(entry).group).collect();
        let convert = |pool: &selection::Pool<'_>| Pool {
            release: pool.version.clone(),
            weight: pool.weight,
            ring: self.ring_of(pool, &groups),
        };
        Tier {
            pools: pools.iter().map(convert).collect(),
            key_ranges: if self.is_keyed { key_ranges(split, pools) } else { Vec::new() },
            groups,
        }
    }

    /// Returns the ring that [`Service::ring_among`] would return for a pool.
    fn ring_of(&mut self, pool: &selection::Pool<'_>, groups: &BTreeSet<u64>) -> u64 {
        if !self.is_keyed || pool.entries.iter().all(|entry| self.target(entry).rings.contains_key(&OWN_RING))
        {
            return OWN_RING;
        }
        // The id does not depend on the pool's instances, so that callers can update the ring.
        let ring = hash_key(format!("{groups:?}{:?}", pool.version)) | 1;
        self.add_ring(ring, &pool.entries);
        ring
    }

    fn add_ring(&mut self, ring: u64, members: &[impl AsRef<Entry>]) {
        let weights = Vec::from_iter(members.iter().map(|entry| entry.as_ref().instance.weight.max(1)));
        let (_, points) = self.service.policy().sizing().allocate(&weights, self.service.points_per_weight());
        for (entry, points) in members.iter().zip(points) {
            self.target(entry.as_ref()).rings.insert(ring, points);
        }
    }

    fn target(&mut self, entry: &Entry) -> &mut Target<'a> {
        self.targets.get_mut(entry.instance.id.as_str()).expect("every instance is a target")
    }
}

/// Packs an instance's rank into a number other than 0. Each part has far fewer than 16 bits.
fn group_id(entry: &Entry, policy: &Policy, locale: &Locale) -> u64 {
    let ((is_stale, cluster), priority, zone) = rank(entry, policy, locale);
    let parts = [u64::from(is_stale), cluster as u64, priority.into(), zone as u64];
    1 + parts.into_iter().fold(0, |id, part| id << 16 | part)
}
