//! The instances that are currently eligible for requests: healthy, connected, in the nearest failover tier,
//! and running a version that the policy routes traffic to.
//!
//! A selection is immutable. The channel builds a new one after each change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub use quorate_core::registry::locality::Locale;
use quorate_core::registry::locality::tiers;
use quorate_core::registry::{Balancing, Policy, Status};
use quorate_core::ring::{Maglev, Placement};

use super::picker::{self, Choice, Picker};
use super::target::Target;
use crate::registry::{Entry, Service};

/// An instance that may be picked.
#[derive(Clone)]
pub struct Candidate {
    /// The instance's registry entry.
    pub entry: Arc<Entry>,
    /// The instance's effective weight, in thousandths. It is reduced during slow start.
    pub weight: u64,
    pub(super) target: Arc<Target>,
}

impl Candidate {
    /// Returns the number of this client's requests in flight to the instance.
    pub fn in_flight(&self) -> u64 {
        self.target.in_flight.load(Ordering::Relaxed)
    }

    /// Returns the peak EWMA of the instance's latency in seconds, or `None` before the first response.
    pub fn latency(&self) -> Option<f64> {
        self.target.latency()
    }

    /// Returns whether the instance is connected and not ejected.
    pub fn is_available(&self) -> bool {
        self.target.is_available()
    }
}

impl fmt::Debug for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Candidate")
            .field("id", &self.entry.instance.id)
            .field("weight", &self.weight)
            .finish_non_exhaustive()
    }
}

/// An instance's registry entry, its target, and its slow-start weight factor (0 to 1).
pub(super) type WeightedTarget = (Arc<Entry>, Arc<Target>, f64);

/// An immutable view of the instances that are currently eligible.
pub struct Selection {
    policy: Policy,
    /// One weighted pool per version if the policy splits traffic, otherwise a single pool.
    pools: Vec<(u32, Pool)>,
    picker: Arc<dyn Picker>,
}

/// The candidates of one version, with the lookup tables that pickers need.
pub struct Pool {
    /// The candidates, sorted by instance id.
    pub candidates: Vec<Candidate>,
    /// The cumulative weights of the candidates.
    pub(super) weights: Vec<u64>,
    ring: Option<KeyedPlacement>,
}

/// A consistent hash ring or Maglev table over *all* serving instances, including those that are not
/// candidates. `candidates` maps each of these instances to its candidate index, if it has one.
struct KeyedPlacement {
    placement: Arc<dyn Placement>,
    candidates: Vec<Option<usize>>,
}

impl Selection {
    pub(super) fn new(
        service: &Service,
        policy: Policy,
        known: Vec<WeightedTarget>,
        locale: &Locale,
        picker: Option<&Arc<dyn Picker>>,
    ) -> Selection {
        let near = nearest(service, known, &policy, locale);
        let weighed = near.into_iter().map(|(entry, target, part)| {
            let weight = (f64::from(entry.instance.weight) * 1000.0 * part) as u64;
            Candidate { weight: weight.max(1), entry, target }
        });
        let candidates: Vec<Candidate> = weighed.collect();
        let of_version = |version: &str| -> Vec<Candidate> {
            let is_one = |candidate: &&Candidate| candidate.entry.instance.version == version;
            candidates.iter().filter(is_one).cloned().collect()
        };
        let mut pools: Vec<(u32, Pool)> = policy
            .split
            .iter()
            .filter(|part| part.weight > 0)
            .map(|part| (part.weight, Pool::new(of_version(&part.version), service, &policy)))
            // The traffic share of a version without instances is spread over the other versions.
            .filter(|(_, pool)| !pool.candidates.is_empty())
            .collect();
        if pools.is_empty() {
            pools.push((1, Pool::new(candidates, service, &policy)));
        }
        let picker = picker.cloned().unwrap_or_else(|| picker::of(policy.balancing));
        Selection { policy, pools, picker }
    }

    /// Returns the service's current policy.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns all candidates.
    pub fn candidates(&self) -> impl Iterator<Item = &Candidate> {
        self.pools.iter().flat_map(|(_, pool)| &pool.candidates)
    }

    /// Picks an instance for a request whose key has this hash. Returns `None` if none is available.
    pub fn pick(&self, hash: Option<u64>) -> Option<&Candidate> {
        let pool = self.pool()?;
        let limit = self.policy.circuit_breaker.map_or(u64::MAX, |breaker| breaker.requests.into());
        let choice = Choice { pool, hash, limit };
        let picked = self.picker.pick(&choice).filter(|picked| choice.is_eligible(*picked));
        // The picked instance may have failed since the selection was built, or reached the circuit breaker's
        // limit. In that case fall back to any eligible candidate.
        let picked = picked.or_else(|| {
            let (count, start) = (pool.candidates.len(), fastrand::usize(..pool.candidates.len().max(1)));
            (0..count).map(|step| (start + step) % count).find(|index| choice.is_eligible(*index))
        });
        picked.map(|index| &pool.candidates[index])
    }

    fn pool(&self) -> Option<&Pool> {
        if let [(_, only)] = &self.pools[..] {
            return Some(only);
        }
        let total: u64 = self.pools.iter().map(|(weight, _)| u64::from(*weight)).sum();
        let mut point = fastrand::u64(..total.max(1));
        self.pools.iter().find_map(|(weight, pool)| match point.checked_sub((*weight).into()) {
            None => Some(pool),
            Some(rest) => {
                point = rest;
                None
            }
        })
    }
}

impl fmt::Debug for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let candidates: Vec<&Candidate> = self.candidates().collect();
        f.debug_struct("Selection").field("candidates", &candidates).finish_non_exhaustive()
    }
}

impl Pool {
    fn new(candidates: Vec<Candidate>, service: &Service, policy: &Policy) -> Pool {
        let mut total = 0;
        let sum = |candidate: &Candidate| {
            total += candidate.weight;
            total
        };
        let weights = candidates.iter().map(sum).collect();
        let ring = || service.ring_among(candidates.iter().map(|candidate| &candidate.entry));
        let ring = match policy.balancing {
            Balancing::RingHash => Some(KeyedPlacement::new(ring(), &candidates)),
            Balancing::Maglev => {
                let maglev = Maglev::new(ring().members().to_vec());
                Some(KeyedPlacement::new(Arc::new(maglev), &candidates))
            }
            _ => None,
        };
        Pool { candidates, weights, ring }
    }

    /// Returns the candidate indexes for a key's hash: first the instance that owns the key, then its
    /// fallbacks. Returns nothing unless the policy uses consistent hashing.
    pub fn walk(&self, hash: u64) -> impl Iterator<Item = usize> + '_ {
        let ring = self.ring.as_ref();
        ring.into_iter()
            .flat_map(move |ring| ring.placement.walk(hash).filter_map(|member| ring.candidates[member]))
    }

    /// Returns the total number of requests in flight to the candidates.
    pub fn in_flight(&self) -> u64 {
        self.candidates.iter().map(Candidate::in_flight).sum()
    }
}

impl KeyedPlacement {
    fn new(placement: Arc<dyn Placement>, candidates: &[Candidate]) -> KeyedPlacement {
        let by_id: BTreeMap<&str, usize> = candidates
            .iter()
            .enumerate()
            .map(|(index, candidate)| (candidate.entry.instance.id.as_str(), index))
            .collect();
        let candidates = placement.members().iter().map(|member| by_id.get(&*member.id).copied()).collect();
        KeyedPlacement { placement, candidates }
    }
}

/// Returns the instances in the caller's nearest usable failover tier. Instances whose health is critical
/// count towards the size of their tier, but are not returned.
fn nearest(
    service: &Service,
    known: Vec<WeightedTarget>,
    policy: &Policy,
    locale: &Locale,
) -> Vec<WeightedTarget> {
    let is_known: BTreeSet<String> = known.iter().map(|(entry, ..)| entry.instance.id.clone()).collect();
    let critical = service.entries().iter().filter(|entry| {
        entry.instance.status() == Status::Critical && !is_known.contains(&entry.instance.id)
    });
    let critical = critical.map(|entry| ((entry.clone(), None), false));
    let known = known.into_iter().map(|(entry, target, part)| {
        let is_available = target.is_available();
        ((entry, Some((target, part))), is_available)
    });
    let tiers = tiers(policy, locale, known.chain(critical), |(entry, _)| entry);
    let first = tiers.into_iter().next().into_iter().flatten();
    let mut near: Vec<WeightedTarget> =
        first.filter_map(|(entry, target)| target.map(|(target, part)| (entry, target, part))).collect();
    near.sort_by(|a, b| a.0.instance.id.cmp(&b.0.instance.id));
    near
}
