//! An immutable, shareable view of a service at one version: its instances, its policy and its hash ring.
//!
//! All members and clients that have the same version of a service have the same instances and the same ring.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use super::entries::Entries;
use super::id_hashing::IdHashing;
use super::locality::rank_of_cluster;
use super::ownership::Warning;
use super::routes::Route;
use super::{
    Filter, Instance, KeyOptions, ParsedEntry, Policy, RingKey, ServiceIdentity, ServiceName, Status,
};
use crate::error::Error;
use crate::id::{SessionId, Zxid};
use crate::ring::{Member, Placement, Ring};
use crate::tree::znode::Stat;

/// A registered instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The instance's record.
    pub instance: Instance,
    /// The transaction that registered the instance.
    pub registered: Zxid,
    /// The transaction that last changed the record.
    pub changed: Zxid,
    /// The record's version, for conditional writes.
    pub version: i32,
    /// The session that owns the instance; 0 for a persistent instance.
    pub owner: SessionId,
    /// Whether the instance was imported from a linked cluster that has become unreachable, or comes from a
    /// Kubernetes cluster whose syncer is gone.
    pub is_stale: bool,
}

impl Entry {
    /// Creates the entry of a local instance from its node's data and `stat`.
    #[doc(hidden)]
    pub fn decode(data: &[u8], stat: &Stat) -> Result<Entry, Error> {
        let instance = Instance::decode(data)?;
        Ok(Entry {
            is_stale: super::source::is_stale(&instance),
            instance,
            registered: stat.czxid,
            changed: stat.mzxid,
            version: stat.version,
            owner: stat.ephemeral_owner,
        })
    }

    /// Returns whether the instance was imported from a linked cluster.
    pub fn is_imported(&self) -> bool {
        self.instance.id.contains('.')
    }

    /// Returns the path of the node that stores the instance. READ on that node is required to see the
    /// instance.
    pub fn path(&self, service: &ServiceName) -> String {
        match self.is_imported() {
            true => service.import_path(&self.instance.cluster),
            false => service.instance_path(&self.instance.id),
        }
    }
}

/// A service's policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyEntry {
    /// The policy's record.
    pub policy: Policy,
    /// The transaction that last changed the policy.
    pub changed: Zxid,
    /// The version of the policy's node, for conditional writes.
    pub version: i32,
}

/// An immutable view of a service at one version.
#[derive(Debug)]
pub struct Service {
    name: ServiceName,
    version: Zxid,
    pub(super) entries: Entries,
    /// A contiguous copy of `entries`, made on first use.
    contiguous: OnceLock<Vec<Arc<Entry>>>,
    policy: Option<Arc<PolicyEntry>>,
    pub(super) routes: Arc<[Route]>,
    pub(super) keys: KeyOptions,
    pub(super) identity: Option<Arc<ServiceIdentity>>,
    pub(super) warnings: OnceLock<Vec<Warning>>,
    /// The number of this service's znodes that should hold local or imported instances, but cannot be
    /// decoded.
    unreadable: u32,
    id_hashing: OnceLock<IdHashing>,
    ring: OnceLock<Arc<ServiceRing>>,
    /// A lazily built second hash ring that also contains the draining instances, or `None` if no local
    /// instance is draining. A draining instance owns its keys until it deregisters, and this ring finds
    /// those keys' owners.
    owning: OnceLock<Option<Arc<Ring>>>,
    /// The ring of an earlier version, from which this version's ring is built incrementally.
    base: Option<Arc<ServiceRing>>,
}

/// A service's hash ring, which contains the instances that may receive new requests.
#[derive(Debug)]
pub struct ServiceRing {
    /// The hash ring. Its member ids are instance ids.
    pub ring: Arc<Ring>,
    /// The instances, in the order of the ring's members.
    pub entries: Vec<Arc<Entry>>,
    /// Whether the service is in panic mode: too few instances are healthy, so the ring includes unhealthy
    /// ones too. It still excludes instances that are draining, are in maintenance, have never passed their
    /// health checks, or have opted out of panic mode.
    pub is_panicking: bool,
}

/// The difference between two versions of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    /// The instances that were added or changed.
    pub put: Vec<Arc<Entry>>,
    /// The ids of the instances that were removed.
    pub removed: Vec<String>,
    /// The new policy if it changed, or `Some(None)` if it was deleted.
    pub policy: Option<Option<Arc<PolicyEntry>>>,
}

impl Service {
    /// Creates a service with no instances and no policy.
    pub fn empty(name: ServiceName, version: Zxid) -> Service {
        Service::new(name, version, Entries::default(), None, 0, None)
    }

    pub(super) fn new(
        name: ServiceName,
        version: Zxid,
        entries: Entries,
        policy: Option<Arc<PolicyEntry>>,
        unreadable: u32,
        base: Option<Arc<ServiceRing>>,
    ) -> Service {
        Service {
            name,
            version,
            entries,
            contiguous: OnceLock::new(),
            policy,
            routes: Arc::default(),
            keys: KeyOptions::default(),
            identity: None,
            warnings: OnceLock::new(),
            unreadable,
            id_hashing: OnceLock::new(),
            ring: OnceLock::new(),
            owning: OnceLock::new(),
            base,
        }
    }

    /// Returns the service's name.
    pub fn name(&self) -> &ServiceName {
        &self.name
    }

    /// Returns the last transaction that changed the service. This is also the version of its ring.
    pub fn version(&self) -> Zxid {
        self.version
    }

    /// Returns all instances, sorted by id.
    pub fn entries(&self) -> &[Arc<Entry>] {
        self.contiguous.get_or_init(|| self.entries.iter().cloned().collect())
    }

    /// Returns whether the service has any instance. Cheaper than [`Service::entries`].
    pub fn has_instances(&self) -> bool {
        !self.entries.is_empty()
    }

    /// Returns the instance with this id.
    pub fn entry(&self, id: &str) -> Option<&Arc<Entry>> {
        self.entries.get(id)
    }

    /// Like [`Service::entries`], with typed attributes.
    #[doc(hidden)]
    pub fn parsed_entries(&self) -> impl Iterator<Item = &ParsedEntry> {
        self.entries.iter_parsed()
    }

    /// Like [`Service::entry`], with typed attributes.
    #[doc(hidden)]
    pub fn parsed(&self, id: &str) -> Option<&ParsedEntry> {
        self.entries.get_parsed(id)
    }

    /// Returns the instances that `delta`, a result of this version's [`Service::since`], adds or changes.
    #[doc(hidden)]
    pub fn parsed_changes<'a>(&'a self, delta: &'a Delta) -> impl Iterator<Item = &'a ParsedEntry> {
        delta.put.iter().filter_map(|entry| self.parsed(&entry.instance.id))
    }

    /// Returns the instances that match `filter`.
    pub fn filtered(&self, filter: &Filter) -> impl Iterator<Item = &Arc<Entry>> {
        self.parsed_entries().filter(|entry| filter.matches_parsed(entry)).map(ParsedEntry::entry)
    }

    /// Returns the stored policy, if one was set.
    pub fn policy_entry(&self) -> Option<&Arc<PolicyEntry>> {
        self.policy.as_ref()
    }

    /// Returns the effective policy: the stored one, or the default.
    pub fn policy(&self) -> Policy {
        self.policy.as_ref().map_or_else(Policy::default, |entry| entry.policy.clone())
    }

    /// Returns the routes of the policy, in the order in which they are tried.
    pub fn routes(&self) -> &[Route] {
        if self.policy.is_some() { &self.routes } else { &[] }
    }

    /// Returns the policy's options for keys.
    pub fn key_options(&self) -> KeyOptions {
        if self.policy.is_some() { self.keys } else { KeyOptions::default() }
    }

    /// Returns the names that the instances must prove, those of linked clusters included. An application that makes
    /// its own connections must verify them.
    pub fn identity(&self) -> Option<&ServiceIdentity> {
        // Unlike the routes, the identity also applies if the policy's own record is damaged.
        self.identity.as_deref()
    }

    /// Returns whether clients must send each key to its owner, even if that instance fails.
    pub fn enforces_ownership(&self) -> bool {
        self.policy.as_ref().is_some_and(|entry| entry.policy.balancing.is_keyed()) && !self.keys.failover
    }

    /// Returns the text that the ring hashes instead of the instance's endpoint, if it hashes ids.
    pub fn hash_key<'a>(&self, entry: &'a Entry) -> Option<&'a str> {
        Some(self.id_hashing()?.key(entry))
    }

    /// Returns an instance as a member of this service's ring.
    #[doc(hidden)]
    pub fn ring_member(&self, entry: &Entry) -> Member {
        let instance = &entry.instance;
        let port = self.policy.as_ref().map_or("", |stored| &stored.policy.port);
        let key = self.hash_key(entry).map_or_else(|| instance.endpoint(port), Into::into);
        Member::new(instance.id.as_str(), key, instance.weight)
    }

    /// Returns whether the instance gets no traffic, because the ring hashes ids and another has the same address.
    pub(super) fn is_shadowed(&self, entry: &Entry) -> bool {
        self.id_hashing().is_some_and(|hashing| hashing.is_shadowed(entry))
    }

    fn id_hashing(&self) -> Option<&IdHashing> {
        let hashes_ids = self.key_options().ring_key == RingKey::Id;
        hashes_ids.then(|| self.id_hashing.get_or_init(|| IdHashing::of(self)))
    }

    /// Returns the weights of the ring's members, without building the ring.
    pub fn ring_weights(&self) -> Vec<u32> {
        self.serving().0.iter().map(|entry| entry.instance.weight).collect()
    }

    pub(super) fn points_per_weight(&self) -> Option<u32> {
        let is_used = self.policy.as_ref().is_some_and(|entry| entry.policy.ring_points_min == 0);
        self.keys.points_per_weight.fixed().filter(|_| is_used)
    }

    /// Returns the number of this service's znodes that should hold local or imported instances, but cannot
    /// be decoded.
    pub fn unreadable(&self) -> u32 {
        self.unreadable
    }

    /// Returns the newest hash ring that has already been built: this version's, or else an earlier
    /// version's. The next version of the service uses it to build its own ring incrementally.
    pub(super) fn known_ring(&self) -> Option<Arc<ServiceRing>> {
        self.ring.get().or(self.base.as_ref()).cloned()
    }

    /// Returns the instances that may receive new requests, and whether the service is in panic mode. In
    /// panic mode too few instances are usable, so unhealthy instances are returned too, unless they are
    /// draining, in maintenance or [withheld](Instance::is_withheld).
    ///
    /// Instances of linked clusters are included only while nearer clusters have too few usable instances.
    pub fn serving(&self) -> (Vec<Arc<Entry>>, bool) {
        let policy = self.policy();
        let (farthest, is_panicking) = self.failover_limit(&policy);
        let serves = |entry: &&ParsedEntry| {
            entry.state().may_serve(is_panicking)
                && !self.is_shadowed(entry)
                && farthest.is_none_or(|farthest| cluster(entry, &policy) <= farthest)
        };
        (self.parsed_entries().filter(serves).map(ParsedEntry::entry).cloned().collect(), is_panicking)
    }

    /// Returns whether the service is in panic mode, in which unhealthy instances receive traffic too. That
    /// happens when the fraction of usable instances is below the policy's threshold and no linked cluster
    /// can take over.
    pub fn is_panicking(&self) -> bool {
        self.failover_limit(&self.policy()).1
    }

    /// Returns the instances that may receive requests, in the local cluster and in all linked clusters.
    /// Unlike [`Service::serving`], it includes farther clusters even while nearer ones are healthy, so that
    /// a client can fall back to them if it cannot reach the nearer ones.
    pub fn candidates(&self) -> Vec<Arc<Entry>> {
        let is_panicking = self.is_panicking();
        let serving = self.parsed_entries().filter(|entry| entry.state().may_serve(is_panicking));
        serving.map(ParsedEntry::entry).cloned().collect()
    }

    /// Determines which clusters receive this service's traffic, given the policy's failover order. Returns
    /// two values:
    /// - the sort key of the last cluster in that order that receives traffic, or `None` if all clusters do;
    /// - whether the service is in panic mode, in which unhealthy instances receive traffic too.
    fn failover_limit(&self, policy: &Policy) -> (Option<ClusterRank>, bool) {
        let permille = u64::from(policy.panic_permille);
        let mut clusters: BTreeMap<ClusterRank, ClusterHealth> = BTreeMap::new();
        for entry in self.parsed_entries() {
            let health = clusters.entry(cluster(entry, policy)).or_default();
            health.usable += u64::from(entry.state().status().is_usable());
            health.in_rotation += u64::from(entry.state().is_in_rotation());
            health.size += u64::from(entry.state().counts_for_failover());
        }
        let is_enough = |usable: u64, total: u64| usable * 1000 >= permille * total;
        // Released SDKs build the ring too, so the rule for panic mode must not change: it decides which of this
        // cluster's instances own keys.
        if let [only] = clusters.values().collect::<Vec<_>>()[..] {
            return (None, !is_enough(only.usable, only.in_rotation));
        }
        let prevents_panic = |(rank, health): (&ClusterRank, &ClusterHealth)| {
            health.usable > 0 && (*rank != OWN || is_enough(health.usable, health.in_rotation))
        };
        let is_panicking = !clusters.is_empty() && !clusters.iter().any(prevents_panic);
        let last =
            clusters.iter().find(|(_, health)| health.usable > 0 && is_enough(health.usable, health.size));
        (last.map(|(rank, _)| *rank), is_panicking)
    }

    /// Returns a hash ring that contains every instance in `entries`. Reuses the service's own ring, which
    /// may contain other instances too, if it has them all. Otherwise builds a new ring from just `entries`.
    pub fn ring_among<'a>(&self, entries: impl IntoIterator<Item = &'a Arc<Entry>> + Clone) -> Arc<Ring> {
        let ring = self.ring();
        let is_member = |entry: &Arc<Entry>| {
            ring.entries.binary_search_by(|member| member.instance.id.cmp(&entry.instance.id)).is_ok()
        };
        if entries.clone().into_iter().all(is_member) {
            return ring.ring.clone();
        }
        let policy = self.policy();
        let members: Vec<Member> = entries.into_iter().map(|entry| self.ring_member(entry)).collect();
        Arc::new(Ring::with_points_per_weight(members, policy.sizing(), self.points_per_weight()))
    }

    /// Returns this version's ring. It is built on first use, incrementally from an earlier version's ring if
    /// possible.
    pub fn ring(&self) -> Arc<ServiceRing> {
        self.ring.get_or_init(|| Arc::new(self.build_ring())).clone()
    }

    /// Returns whether both of the service's lazily built hash rings are cached: one without the draining
    /// instances, and one with them. If so, [`Service::ring`] and [`Service::handing_over`] are cheap to
    /// call.
    pub fn has_built_rings(&self) -> bool {
        self.ring.get().is_some() && self.owning.get().is_some()
    }

    /// Returns the number of points that this version's rings have together, without building them.
    #[doc(hidden)]
    pub fn ring_points(&self) -> usize {
        let points = |weights: &[u32]| -> usize {
            let (_, counts) = self.policy().sizing().allocate(weights, self.points_per_weight());
            counts.iter().map(|count| *count as usize).sum()
        };
        let serving = self.ring_weights();
        let draining = self.entries.iter().filter(|entry| entry.instance.status() == Status::Draining);
        let owning: Vec<u32> =
            serving.iter().copied().chain(draining.map(|entry| entry.instance.weight)).collect();
        points(&serving) + if owning.len() > serving.len() { points(&owning) } else { 0 }
    }

    /// Returns this version's rings that have been built, or else the earlier ring that they will replace.
    #[doc(hidden)]
    pub fn cached_rings(&self) -> Vec<Arc<Ring>> {
        let serving = self.known_ring().map(|known| known.ring.clone());
        serving.into_iter().chain(self.owning.get().cloned().flatten()).collect()
    }

    /// Returns a copy that holds no ring.
    #[doc(hidden)]
    pub fn without_rings(&self) -> Service {
        let bare = Service::new(
            self.name.clone(),
            self.version,
            self.entries.clone(),
            self.policy.clone(),
            self.unreadable,
            None,
        );
        Service { routes: self.routes.clone(), keys: self.keys, identity: self.identity.clone(), ..bare }
    }

    pub(super) fn has_earlier_ring(&self) -> bool {
        self.base.is_some()
    }

    /// Returns a copy that holds no ring of an earlier version.
    pub(super) fn without_base(&self) -> Service {
        Service { ring: self.ring.clone(), owning: self.owning.clone(), ..self.without_rings() }
    }

    fn build_ring(&self) -> ServiceRing {
        let (entries, is_panicking) = self.serving();
        let policy = self.policy();
        let members: Vec<Member> = entries.iter().map(|entry| self.ring_member(entry)).collect();
        let (sizing, unit) = (policy.sizing(), self.points_per_weight());
        let ring = match &self.base {
            Some(base) if (base.ring.sizing(), base.ring.points_per_weight()) == (sizing, unit) => {
                match base.ring.members() == members {
                    true => base.ring.clone(),
                    false => Arc::new(base.ring.update(members)),
                }
            }
            _ => Arc::new(Ring::with_points_per_weight(members, sizing, unit)),
        };
        ServiceRing { ring, entries, is_panicking }
    }

    /// Returns the draining instance, if any, that is still responsible for the key with this `hash`. The
    /// hash ring already maps such a key to another instance, which must not take the key over until the
    /// draining instance has deregistered.
    pub fn handing_over(&self, hash: u64) -> Option<&Arc<Entry>> {
        let owning = self.owning.get_or_init(|| self.build_owning()).as_ref()?;
        let owner = owning.owner(hash)?;
        self.entry(&owning.members()[owner].id).filter(|entry| entry.instance.status() == Status::Draining)
    }

    fn build_owning(&self) -> Option<Arc<Ring>> {
        let draining = self.entries.iter().filter(|entry| entry.instance.status() == Status::Draining);
        let draining = draining.filter(|entry| !entry.is_imported());
        let leaving: Vec<Member> = draining.map(|entry| self.ring_member(entry)).collect();
        if leaving.is_empty() {
            return None;
        }
        let ring = self.ring();
        let all = ring.ring.members().iter().cloned().chain(leaving);
        Some(Arc::new(ring.ring.update(all)))
    }

    /// Returns the changes from `old`, an earlier version of the same service, to this version.
    pub fn since(&self, old: &Service) -> Delta {
        let mut delta = Delta::default();
        let mut before = old.entries.unshared(&self.entries).peekable();
        for entry in self.entries.unshared(&old.entries) {
            // Most entries are shared. Reading their ids would cost two cache misses each.
            if before.next_if(|old| Arc::ptr_eq(old, entry)).is_some() {
                continue;
            }
            while let Some(gone) = before.next_if(|old| old.instance.id < entry.instance.id) {
                delta.removed.push(gone.instance.id.clone());
            }
            match before.next_if(|old| old.instance.id == entry.instance.id) {
                Some(old) if old == entry => {}
                _ => delta.put.push(entry.clone()),
            }
        }
        delta.removed.extend(before.map(|gone| gone.instance.id.clone()));
        if self.policy != old.policy {
            delta.policy = Some(self.policy.clone());
        }
        delta
    }

    /// Returns whether a setting that [`Service::since`] does not report differs from `old`. [`Delta`] cannot get
    /// further fields, because programs may construct one.
    #[doc(hidden)]
    pub fn has_other_changes_since(&self, old: &Service) -> bool {
        // This pattern names every field, so that a new one cannot be forgotten.
        let Service {
            routes,
            keys,
            identity,
            unreadable: _,
            entries: _,
            policy: _,
            name: _,
            version: _,
            contiguous: _,
            warnings: _,
            id_hashing: _,
            ring: _,
            owning: _,
            base: _,
        } = self;
        *routes != old.routes || *keys != old.keys || *identity != old.identity
    }
}

impl ServiceRing {
    /// Returns up to `count` distinct instances for a key: its owner, followed by the fallbacks in order.
    pub fn locate(&self, key: &[u8], count: usize) -> Vec<&Arc<Entry>> {
        let owners = self.ring.replicas(crate::ring::hash_key(key), count);
        owners.into_iter().map(|owner| &self.entries[owner]).collect()
    }
}

/// Counts the instances of one cluster.
#[derive(Default)]
struct ClusterHealth {
    usable: u64,
    /// Those that would get traffic in panic mode.
    in_rotation: u64,
    /// Those that count for failover.
    size: u64,
}

/// A sort key that orders clusters for failover; lower is preferred. It consists of whether the cluster is
/// unreachable, and its position in the policy's failover order.
type ClusterRank = (bool, usize);

/// The failover sort key of the local cluster, which comes before all other clusters.
const OWN: ClusterRank = (false, 0);

fn cluster(entry: &Entry, policy: &Policy) -> ClusterRank {
    if entry.is_imported() { rank_of_cluster(entry, policy, "") } else { OWN }
}
