//! A selection: the instances of a service that are currently eligible for requests.
//!
//! An eligible instance is healthy and connected, and runs a version that the service's policy sends traffic
//! to. Among such instances, only those in the most preferred cluster, zone and priority level are eligible.
//!
//! A selection is immutable. The load-balanced channel builds a new one after each change.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub use quorate_core::registry::locality::Locale;
use quorate_core::registry::policy::Split;
use quorate_core::registry::{Balancing, Policy, selection};
use quorate_core::ring::{Maglev, Placement};

use super::dialer::ConnectFailure;
use super::picker::{self, Choice, Picker};
use super::target::Target;
use crate::registry::{Entry, Route, Service, ShardMap};

/// An instance that may be picked.
#[derive(Clone)]
pub struct Candidate {
    /// The instance's registry entry.
    pub entry: Arc<Entry>,
    /// The instance's effective weight: its registered weight times 1000, scaled down during slow start.
    pub weight: u64,
    pub(super) target: Arc<Target>,
}

impl Candidate {
    fn new(entry: &Arc<Entry>, target: &Arc<Target>, part: f64) -> Candidate {
        let weight = (f64::from(entry.instance.weight) * 1000.0 * part) as u64;
        Candidate { weight: weight.max(1), entry: entry.clone(), target: target.clone() }
    }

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

/// An instance's registry entry, its connection state, and its slow-start weight factor (0 to 1).
pub(super) type WeightedTarget = (Arc<Entry>, Arc<Target>, f64);

/// An immutable view of the instances that are currently eligible.
pub struct Selection {
    policy: Policy,
    /// The groups of eligible instances: one for each release if the policy splits the traffic, and otherwise one. Empty
    /// if no instance is available.
    pools: Vec<Pool>,
    /// The relative shares of the traffic, each after the index of its pool.
    shares: Vec<(usize, u32)>,
    picker: Arc<dyn Picker>,
    /// Whether a key goes only to its owner. The pools then include instances that are not connected.
    pub(super) enforces_ownership: bool,
    /// The service's routing rules, which match requests by path and headers. Each rule is paired with the
    /// instances that serve its requests. A rule is omitted if none of its instances is available.
    routes: Vec<(Route, Selection)>,
    holders: Option<Holders>,
    /// All instances, including those without a connection. Empty in the selection of a route.
    known: Vec<WeightedTarget>,
}

/// The holders of a sharded service's keys.
pub(super) struct Holders {
    map: Arc<ShardMap>,
    /// All instances, sorted by id.
    candidates: Vec<Candidate>,
}

impl Holders {
    pub(super) fn new(map: Arc<ShardMap>, known: &[WeightedTarget]) -> Holders {
        let candidates = known.iter().map(|(entry, target, part)| Candidate::new(entry, target, *part));
        Holders { map, candidates: candidates.collect() }
    }

    fn of(&self, hash: u64) -> Option<&Candidate> {
        let id = &self.map.holder_of_hash(hash)?.instance.id;
        self.candidates.get(self.candidates.binary_search_by(|one| one.entry.instance.id.cmp(id)).ok()?)
    }
}

/// A group of instances from which a load-balancing algorithm picks one, with the lookup tables that it
/// needs. If traffic is split between versions of the service, each version has its own pool.
pub struct Pool {
    /// The candidates, sorted by instance id.
    pub candidates: Vec<Candidate>,
    /// The cumulative weights of the candidates.
    pub(super) weights: Vec<u64>,
    ring: Option<KeyedPlacement>,
}

/// A consistent hash ring or Maglev table that maps request keys to instances.
///
/// The ring or table may contain instances that this client cannot currently pick. `candidates` maps each
/// instance to its index in `Pool::candidates`, or to `None` if the instance cannot be picked.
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
        let targets: BTreeMap<&str, (&Arc<Target>, f64)> =
            known.iter().map(|(entry, target, part)| (entry.instance.id.as_str(), (target, *part))).collect();
        let enforces_ownership = service.enforces_ownership() && picker.is_none();
        let select = |is_usable: fn(&Target) -> bool| {
            service.select(&policy, locale, service.entries(), |entry| {
                let known = targets.get(entry.instance.id.as_str());
                known.is_some_and(|(target, _)| enforces_ownership || is_usable(target))
            })
        };
        let candidate = |entry: &Arc<Entry>| {
            let (target, part) = *targets.get(entry.instance.id.as_str())?;
            Some(Candidate::new(entry, target, part))
        };
        let among = |split: &[Split], pools: Vec<selection::Pool<'_>>, routes| {
            let shares = match policy.balancing.is_keyed() {
                true => selection::key_ranges(split, &pools),
                false => pools.iter().map(|pool| pool.weight).enumerate().collect(),
            };
            let pools = pools.into_iter().map(|pool| {
                let candidates = pool.entries.into_iter().filter_map(candidate).collect();
                Pool::new(candidates, service, &policy)
            });
            let picker = picker.cloned().unwrap_or_else(|| picker::of(policy.balancing));
            Selection {
                policy: policy.clone(),
                pools: pools.collect(),
                shares,
                picker,
                enforces_ownership,
                routes,
                holders: None,
                known: Vec::new(),
            }
        };
        let mut selected = select(Target::is_available);
        // An ejected instance is better than a certain failure.
        if selected.pools.is_empty() {
            selected = select(Target::is_connected);
        }
        let routes = service.routes().iter().filter_map(|route| {
            let pools = route.pools(&selected);
            (!pools.is_empty()).then(|| (route.clone(), among(&route.split, pools, Vec::new())))
        });
        let routes = routes.collect();
        let pools = weighted_pools(&policy.split, select).unwrap_or(selected.pools);
        let selection = among(&policy.split, pools, routes);
        Selection { known, ..selection }
    }

    /// Sends keys to `holders` if the service is sharded. Routes then do not apply.
    pub(super) fn with_holders(self, holders: Option<Holders>) -> Selection {
        match holders {
            Some(_) => Selection { holders, routes: Vec::new(), enforces_ownership: true, ..self },
            None => self,
        }
    }

    /// Returns why the channel can secure a connection to none of the instances, if that is so.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        let reason = |(_, target, _): &WeightedTarget| match target.connect_failure()? {
            ConnectFailure::Unverifiable(reason) => Some(reason),
            ConnectFailure::Attempt(_) => None,
        };
        self.known.iter().try_fold(None, |_, known| reason(known).map(Some))?
    }

    /// Describes the last failure to connect to some instance, as the end of a message.
    pub(super) fn connect_failure(&self) -> Option<String> {
        self.known.iter().find_map(|(entry, target, _)| {
            let reason = match target.connect_failure()? {
                ConnectFailure::Unverifiable(reason) => reason.to_owned(),
                ConnectFailure::Attempt(reason) => reason,
            };
            Some(format!("; cannot connect to {}: {reason}", entry.instance.id))
        })
    }

    /// Returns the shard of a key's hash, if the service is sharded.
    pub(super) fn shard_of(&self, hash: u64) -> Option<u32> {
        Some((hash % u64::from(self.holders.as_ref()?.map.count())) as u32)
    }

    /// Returns the instances that may serve a request with this path and these headers. These are the
    /// instances of the service's first routing rule that matches the request, or `self` if no rule matches.
    pub fn for_request(&self, path: &str, headers: &http::HeaderMap) -> &Selection {
        let header = |name: &str| {
            let values: Vec<&[u8]> = headers.get_all(name).iter().map(http::HeaderValue::as_bytes).collect();
            (!values.is_empty()).then(|| values.join(&b','))
        };
        let matching = self.routes.iter().find(|(route, _)| route.matches(path, header));
        matching.map_or(self, |(_, selection)| selection)
    }

    /// Returns the service's current policy.
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns the instances that may serve a request that matches none of the service's routing rules.
    pub fn candidates(&self) -> impl Iterator<Item = &Candidate> {
        self.pools.iter().flat_map(|pool| &pool.candidates)
    }

    /// Picks an instance for a request whose key has this hash. Returns `None` if none is available.
    pub fn pick(&self, hash: Option<u64>) -> Option<&Candidate> {
        self.pick_except(hash, &[])
    }

    /// Like [`Selection::pick`], but returns to an instance in `tried` only if there is no other.
    pub(super) fn pick_untried(&self, hash: Option<u64>, tried: &[String]) -> Option<&Candidate> {
        match self.pick_except(hash, tried) {
            None if !tried.is_empty() => self.pick(hash),
            picked => picked,
        }
    }

    fn pick_except(&self, hash: Option<u64>, tried: &[String]) -> Option<&Candidate> {
        let limit = self.policy.circuit_breaker.map_or(u64::MAX, |breaker| breaker.requests.into());
        if let Some((holders, hash)) = self.holders.as_ref().zip(hash) {
            return holders.of(hash).filter(|holder| holder.is_available() && holder.in_flight() < limit);
        }
        let pool = self.pool(hash.filter(|_| self.policy.balancing.is_keyed()))?;
        let accepts_ejected = !pool.candidates.iter().any(Candidate::is_available);
        let choice = Choice { pool, hash, limit, accepts_ejected, tried };
        if let Some(owner) = hash.filter(|_| self.enforces_ownership).and_then(|hash| pool.walk(hash).next())
        {
            return choice.is_eligible(owner).then(|| &pool.candidates[owner]);
        }
        let picked = self.picker.pick(&choice).filter(|picked| choice.is_eligible(*picked));
        // The picked instance may have failed since the selection was built, or reached the circuit breaker's
        // limit. In that case fall back to any eligible candidate.
        let picked = picked.or_else(|| {
            let (count, start) = (pool.candidates.len(), fastrand::usize(..pool.candidates.len().max(1)));
            (0..count).map(|step| (start + step) % count).find(|index| choice.is_eligible(*index))
        });
        picked.map(|index| &pool.candidates[index])
    }

    /// Picks a release by weight. With a `hash`, picks the same one as Envoy, so that a key stays with its release.
    fn pool(&self, hash: Option<u64>) -> Option<&Pool> {
        if let [only] = &self.pools[..] {
            return Some(only);
        }
        let total: u64 = self.shares.iter().map(|(_, weight)| u64::from(*weight)).sum();
        let mut point = hash.unwrap_or_else(|| fastrand::u64(..)) % total.max(1);
        self.shares.iter().find_map(|(index, weight)| match point.checked_sub((*weight).into()) {
            None => self.pools.get(*index),
            Some(rest) => {
                point = rest;
                None
            }
        })
    }
}

/// Returns the nearest pools of the releases that have a weight, even if their instances are ejected or still
/// connecting, so that errors move no traffic to another release. Returns `None` if the split does not apply.
fn weighted_pools<'a>(
    split: &[Split],
    select: impl Fn(fn(&Target) -> bool) -> selection::Selection<'a>,
) -> Option<Vec<selection::Pool<'a>>> {
    // The registry ignores a split that matches none of the nearest instances.
    if split.is_empty() || select(|_| true).pools.first()?.version.is_none() {
        return None;
    }
    let route = split
        .iter()
        .fold(Route::default(), |route, part| route.with_release(part.version.as_str(), part.weight));
    let standards: [fn(&Target) -> bool; 3] =
        [Target::is_available, Target::is_connected, |target| target.connect_failure().is_none()];
    standards.into_iter().map(|is_usable| route.pools(&select(is_usable))).find(|pools| !pools.is_empty())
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
