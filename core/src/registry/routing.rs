//! A routing table: the [selection] of a service for one zone, in a form that callers can follow
//! without knowing its rules.
//!
//! Tiers name groups of instances instead of listing the instances. A change to one instance therefore changes one
//! target, even if it makes a tier appear or vanish.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::locality::{Locale, rank};
use super::policy::Split;
use super::routes::Route;
use super::selection::{self, key_ranges, split_pools};
use super::{Entry, Policy, Service};
use crate::ring::hash_key;

/// The id of the service's own ring.
const OWN_RING: u64 = 0;

/// Where the requests of the callers in one zone go.
///
/// Instances are identified by their index in [`Service::entries`], so that a table allocates nothing for each.
#[derive(Debug)]
pub struct RoutingTable<'a> {
    /// For each instance, the id that equally near instances share, or 0 if it is in no tier.
    pub groups: Vec<u64>,
    /// For each ring's id, the number of points of each instance that is a member.
    pub rings: BTreeMap<u64, Vec<Option<u32>>>,
    /// The routes, followed by a rule for all requests.
    pub rules: Vec<Rule<'a>>,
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
            builder.groups[index_of(service, entry)] = group_id(entry, policy, locale);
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
        RoutingTable { groups: builder.groups, rings: builder.rings, rules }
    }
}

struct Builder<'a> {
    service: &'a Service,
    is_keyed: bool,
    groups: Vec<u64>,
    rings: BTreeMap<u64, Vec<Option<u32>>>,
}

impl<'a> Builder<'a> {
    fn new(service: &'a Service, policy: &Policy) -> Self {
        let entries = service.entries();
        let mut builder = Builder {
            service,
            is_keyed: policy.balancing.is_keyed(),
            groups: vec![0; entries.len()],
            rings: BTreeMap::new(),
        };
        let (serving, _) = service.serving();
        let mut serving = serving.iter().peekable();
        let members =
            entries.iter().filter(|entry| serving.next_if(|next| Arc::ptr_eq(next, entry)).is_some());
        builder.add_ring(OWN_RING, &Vec::from_iter(members));
        builder
    }

    fn tier(&mut self, split: &[Split], pools: &[selection::Pool<'_>]) -> Tier {
        let entries = pools.iter().flat_map(|pool| &pool.entries);
        let groups = entries.map(|entry| self.groups[index_of(self.service, entry)]).collect();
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
        let own = &self.rings[&OWN_RING];
        if !self.is_keyed || pool.entries.iter().all(|entry| own[index_of(self.service, entry)].is_some()) {
            return OWN_RING;
        }
        // The id does not depend on the pool's instances, so that callers can update the ring.
        let ring = hash_key(format!("{groups:?}{:?}", pool.version)) | 1;
        self.add_ring(ring, &pool.entries);
        ring
    }

    fn add_ring(&mut self, ring: u64, members: &[&Arc<Entry>]) {
        let weights = Vec::from_iter(members.iter().map(|entry| entry.instance.weight.max(1)));
        let (_, points) = self.service.policy().sizing().allocate(&weights, self.service.points_per_weight());
        let by_index = self.rings.entry(ring).or_insert_with(|| vec![None; self.groups.len()]);
        for (entry, points) in members.iter().zip(points) {
            by_index[index_of(self.service, entry)] = Some(points);
        }
    }
}

fn index_of(service: &Service, entry: &Arc<Entry>) -> usize {
    service.entries().element_offset(entry).expect("the selection refers to the service's own list")
}

/// Packs an instance's rank into a number other than 0. Each part has far fewer than 16 bits.
fn group_id(entry: &Entry, policy: &Policy, locale: &Locale) -> u64 {
    let ((is_stale, cluster), priority, zone) = rank(entry, policy, locale);
    let parts = [u64::from(is_stale), cluster as u64, priority.into(), zone as u64];
    1 + parts.into_iter().fold(0, |id, part| id << 16 | part)
}
