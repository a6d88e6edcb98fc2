//! Caches the encoded result of each Consul catalog or health query. Callers that may see the same instances
//! share one cached result.
//!
//! Invariants:
//! - A result's index (`X-Consul-Index`) is a zxid at which the query had that result. It depends only on
//!   the replicated state, so it is the same on every member and never falls.
//! - Every caller may read what an anonymous caller may read. So a caller's permissions are checked only for
//!   the remaining, *restricted* instances.
//! - The cache remembers which instances are restricted. It rechecks an instance only if the instance, an ACL
//!   or the roles have changed. Services with instances imported from another cluster are rechecked in full
//!   on every change.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::access::Access;
use quorate_core::access::acl::Identity;
use quorate_core::id::Zxid;
use quorate_core::registry::{ParsedEntry, Service, layout};
use quorate_discovery::Directory;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::Xxh3;

use crate::body::SharedBody;
use crate::failure::Failure;
use crate::items::Items;
use crate::query::{Query, Selection, Shape};
use crate::request::Call;

/// How long a query's cached results (its view) are kept after its last request began. This must exceed the
/// pause between a client's queries.
const RETENTION: Duration = Duration::from_secs(60);
/// Each time this many bytes have been added to the query cache, all entries that no request is using are
/// evicted.
const GROWTH_BYTES_MAX: usize = 64 << 20;
/// While the cache holds more than this, a query that starts to wait drops the results that few others share. It exceeds
/// [`GROWTH_BYTES_MAX`], which unused results may take.
const HELD_BYTES_MAX: usize = 96 << 20;
/// What the cache may hold for each waiting query in any case. `consul_blocking_queries` limits their number.
const WAITER_BYTES_MAX: usize = 16 << 10;
/// The estimated memory that a query's cache needs for each instance, apart from its encoding.
const INSTANCE_BYTES: usize = 200;
/// The estimated fixed overhead of one cached query, in bytes, excluding the query itself and its results.
const VIEW_BYTES: usize = 1024;
/// The maximum number of cached results per query. Callers with different permissions need different results.
/// Beyond this limit, all of the query's results are dropped.
const RESULTS_MAX: usize = 64;

/// The cache of the results of recent queries, with one `View` per query.
#[derive(Default)]
pub struct Views {
    /// The cached results of each query, and when they were last seen in use.
    by_query: Mutex<HashMap<Query, (Arc<View>, Instant)>>,
    /// The bytes added to the cache since it last evicted all queries that no request was using.
    growth: AtomicUsize,
    /// The sum of all [`Held`].
    held: Arc<AtomicUsize>,
}

/// The bytes that one query's cache holds, which count towards a total until this is dropped.
struct Held {
    bytes: usize,
    total: Arc<AtomicUsize>,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The cached results of one query. Callers wait for the lock while the first of them encodes a new result.
#[derive(Default)]
pub struct View(tokio::sync::Mutex<Cached>);

#[derive(Default)]
struct Cached {
    /// The version of the registry and permissions that `services` reflects, as a zxid; 0 before the first
    /// load.
    version: u64,
    /// The state of the registry and permissions when `services` was last loaded; `None` before the first
    /// load.
    inputs: Option<Inputs>,
    /// The services that the query reads, sorted by name.
    services: Vec<Arc<Loaded>>,
    /// The encoded results, keyed by a hash of the access-restricted instances that the caller may read.
    /// Callers with the same permissions thus share a result.
    results: HashMap<u128, Encoded>,
    items: Items,
    /// The size of the first result of the last version, which the next one replaces.
    bytes: usize,
    held: Option<Held>,
}

/// Identifies the state of the registry and of the permissions that a query depends on.
struct Inputs {
    registry: Zxid,
    access: Arc<Access>,
    acl_changes: u64,
}

/// A service's instances, divided by who may read them. Both lists are sorted by id.
struct Loaded {
    service: Arc<Service>,
    /// The instances that every caller may read, without those that are irrelevant to the query.
    public: Vec<ParsedEntry>,
    restricted: Vec<ParsedEntry>,
    /// Whether any instance is imported from another cluster. The znode of such an instance can be recreated
    /// with a different ACL while its `Entry` stays the same, so its readability must be checked again on
    /// every update.
    has_imports: bool,
    /// The last version that added, removed or changed an instance, other than its status.
    redefined: Zxid,
}

/// A query's result. Cheap to clone.
#[derive(Clone)]
pub struct Encoded {
    /// The value of `X-Consul-Index`, which is at least 1.
    pub index: u64,
    /// A zxid since which the result has not changed. It is at most `index`.
    pub changed: u64,
    /// Equal for two results that have the same content.
    pub digest: u128,
    pub body: SharedBody,
    /// Whether the caller may not read some instances of the services that the query reads.
    pub is_filtered: bool,
}

impl Views {
    /// Returns the cache entry for `query`, creating an empty one if there is none.
    pub fn get(&self, query: &Query) -> Arc<View> {
        let mut views = self.by_query.lock();
        if self.growth.load(Ordering::Relaxed) > GROWTH_BYTES_MAX {
            self.growth.store(0, Ordering::Relaxed);
            views.retain(|_, (view, _)| Arc::strong_count(view) > 1);
        }
        let (view, used) = views.entry(query.clone()).or_insert_with(|| {
            self.growth.fetch_add(VIEW_BYTES + query.bytes(), Ordering::Relaxed);
            (Arc::default(), Instant::now())
        });
        *used = Instant::now();
        view.clone()
    }

    /// Drops the results of a query that starts to wait, if the cache is too large. They are encoded again on demand.
    pub async fn limit_waiting(&self, view: &Arc<View>) {
        if self.held.load(Ordering::Relaxed) <= HELD_BYTES_MAX {
            return;
        }
        let mut cached = view.0.lock().await;
        if cached.held.as_ref().is_some_and(|held| held.bytes > Arc::strong_count(view) * WAITER_BYTES_MAX) {
            *cached = Cached { version: cached.version, bytes: cached.bytes, ..Cached::default() };
        }
    }

    fn hold(&self, bytes: usize) -> Held {
        self.held.fetch_add(bytes, Ordering::Relaxed);
        Held { bytes, total: self.held.clone() }
    }

    /// Periodically evicts the cached results of queries that have not been used for [`RETENTION`].
    pub async fn run_eviction(&self) {
        loop {
            sleep(RETENTION / 2).await;
            self.by_query.lock().retain(|_, (view, used)| {
                if Arc::strong_count(view) > 1 {
                    *used = Instant::now();
                }
                used.elapsed() < RETENTION
            });
        }
    }
}

impl View {
    /// Returns the size of a recent result.
    pub async fn bytes(&self) -> usize {
        self.0.lock().await.bytes
    }

    /// Returns the caller's current result.
    pub async fn read(&self, call: &Call<'_>, query: &Query) -> Result<Encoded, Failure> {
        let mut cached = self.0.lock().await;
        let registry_version = call.directory().registry_version();
        cached.refresh(call, query, registry_version);
        let Cached { version, services, results, items, bytes, held, .. } = &mut *cached;

        let (mut granted, mut key) = (HashSet::new(), Xxh3::new());
        for loaded in services.iter().filter(|loaded| !loaded.restricted.is_empty()) {
            let Loaded { service, restricted, .. } = loaded.as_ref();
            for entry in readable(call.directory(), service, restricted, &call.identities) {
                granted.insert(Arc::as_ptr(entry.entry()).addr());
                key.update(entry.path(service.name()).as_bytes());
            }
        }
        let key = key.digest128();
        let is_filtered = granted.len() < services.iter().map(|loaded| loaded.restricted.len()).sum();
        if results.len() >= RESULTS_MAX && !results.contains_key(&key) {
            results.clear();
        }
        let is_first = results.is_empty();
        let result = match results.entry(key) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let visible = || {
                    services.iter().flat_map(|loaded| {
                        let own = loaded
                            .restricted
                            .iter()
                            .filter(|entry| granted.contains(&Arc::as_ptr(entry.entry()).addr()));
                        loaded.public.iter().chain(own).map(move |entry| (loaded.service.name(), entry))
                    })
                };
                let kept_bytes = items.bytes();
                let encoded = query.filter.run(|| items.encode(query, visible(), call.datacenter())).await;
                call.shared
                    .views
                    .growth
                    .fetch_add(items.bytes().saturating_sub(kept_bytes), Ordering::Relaxed);
                let (body, mut digest) = encoded?;
                if query.selection == Selection::Services {
                    // Gateways such as APISIX watch this list to learn that any instance has changed.
                    digest ^= services.iter().map(|loaded| u128::from(loaded.redefined.0)).sum::<u128>();
                }
                let replaced = if is_first { std::mem::replace(bytes, body.len()) } else { 0 };
                call.shared.views.growth.fetch_add(body.len().saturating_sub(replaced), Ordering::Relaxed);
                place.insert(Encoded {
                    index: *version,
                    changed: *version,
                    digest,
                    body: SharedBody::new(body),
                    is_filtered,
                })
            }
        };
        // Consul's index for a service's checks, and for a service without instances, rises with other services too.
        if matches!(query.selection, Selection::Service { shape: Shape::Checks, .. })
            || !services.iter().any(|loaded| loaded.service.has_instances())
        {
            result.index = result.index.max(registry_version.0);
        }
        let result = result.clone();
        let instances: usize =
            services.iter().map(|loaded| loaded.public.len() + loaded.restricted.len()).sum();
        let encoded: usize = results.values().map(|result| result.body.json.len()).sum();
        *held = Some(call.shared.views.hold(instances * INSTANCE_BYTES + encoded));
        Ok(result)
    }
}

impl Cached {
    /// Reloads the query's services, and determines which instances an anonymous caller may not read. Skips
    /// services for which neither the data nor the permissions have changed.
    fn refresh(&mut self, call: &Call<'_>, query: &Query, registry_version: Zxid) {
        let (directory, coordinator) = (call.directory(), call.coordinator());
        let (access, acl_changes, floor, namespace_changed) = coordinator.view().with_state(|state| {
            let namespace_changed = state.children_changed(&format!("{}/{}", layout::ROOT, query.namespace));
            (state.access().clone(), state.acl_changes(), state.cluster().indexes.floor(), namespace_changed)
        });
        let only = query.service().map(|name| directory.service(name));
        let registry = match only.as_ref().map(|only| only.version()) {
            // A service that was removed has no version of its own.
            Some(Zxid(0)) => namespace_changed,
            own => own.unwrap_or(registry_version),
        }
        .max(floor);
        let last = self.inputs.replace(Inputs { registry, access: access.clone(), acl_changes });
        let same_permissions =
            last.filter(|last| Arc::ptr_eq(&last.access, &access) && last.acl_changes == acl_changes);
        if same_permissions.as_ref().is_some_and(|last| last.registry == registry) {
            return;
        }
        let mut services = only.map_or_else(|| directory.services_in(&query.namespace), |only| vec![only]);
        services.retain(|service| service.name().namespace() == query.namespace);
        let newest = services.iter().map(|service| service.version()).max().unwrap_or(Zxid(0));
        self.version = self.version.max(registry.max(newest).0).max(1);
        let load = |service: Arc<Service>| {
            let index = self.services.binary_search_by(|known| known.service.name().cmp(service.name()));
            match index.map(|index| &self.services[index]) {
                Ok(known) if same_permissions.is_some() => match Arc::ptr_eq(&known.service, &service) {
                    true => known.clone(),
                    false => Arc::new(known.updated(directory, query, service)),
                },
                _ => Arc::new(Loaded::new(directory, query, service)),
            }
        };
        self.services = services.into_iter().map(load).collect();
        self.results.clear();
    }
}

impl Loaded {
    fn new(directory: &Directory, query: &Query, service: Arc<Service>) -> Loaded {
        let (public, restricted) = (Vec::new(), Vec::new());
        let mut loaded = Loaded {
            service: service.clone(),
            public,
            restricted,
            has_imports: false,
            redefined: service.version(),
        };
        loaded.add(directory, query, &Vec::from_iter(service.parsed_entries().cloned()));
        loaded
    }

    /// Returns a copy of `self` updated to `service`, a newer version of the same service. Where possible,
    /// only the changed instances are examined. The caller must therefore ensure that no ACL or role has
    /// changed since `self` was loaded.
    fn updated(&self, directory: &Directory, query: &Query, service: Arc<Service>) -> Loaded {
        let delta = service.since(&self.service);
        let changed: Vec<ParsedEntry> = service.parsed_changes(&delta).cloned().collect();
        let is_same = |new: &ParsedEntry| {
            self.service.parsed(&new.instance.id).is_some_and(|old| has_same_definition(old, new))
        };
        let redefined = if delta.removed.is_empty() && changed.iter().all(is_same) {
            self.redefined
        } else {
            service.version()
        };
        let (mut public, mut restricted) = (self.public.clone(), self.restricted.clone());
        for id in delta.removed.iter().chain(delta.put.iter().map(|entry| &entry.instance.id)) {
            for list in [&mut public, &mut restricted] {
                if let Ok(index) = list.binary_search_by(|entry| entry.instance.id.cmp(id)) {
                    list.remove(index);
                }
            }
        }
        // In the list of services, one instance represents all that have the same tags.
        let needs_dropped = query.selection == Selection::Services && public.len() < self.public.len();
        if self.has_imports || needs_dropped {
            return Loaded { redefined, ..Loaded::new(directory, query, service) };
        }
        let mut loaded = Loaded { service, public, restricted, has_imports: false, redefined };
        loaded.add(directory, query, &changed);
        loaded
    }

    fn add(&mut self, directory: &Directory, query: &Query, entries: &[ParsedEntry]) {
        let mut public = directory.public_entries(self.service.name(), entries).into_iter().peekable();
        for entry in entries {
            let is_public = public.next_if(|next| Arc::ptr_eq(next.entry(), entry.entry())).is_some();
            let list = if is_public { &mut self.public } else { &mut self.restricted };
            let index = list.partition_point(|other| other.instance.id < entry.instance.id);
            list.insert(index, entry.clone());
            self.has_imports |= entry.is_imported();
        }
        query.retain_relevant(self.service.name(), &mut self.public);
    }
}

fn has_same_definition(old: &ParsedEntry, new: &ParsedEntry) -> bool {
    let has_same_names = (old.tags(), old.alias()) == (new.tags(), new.alias());
    let (old, new) = (&old.instance, &new.instance);
    (&old.address, &old.ports, old.weight) == (&new.address, &new.ports, new.weight)
        && old.user_metadata().eq(new.user_metadata())
        && has_same_names
}

/// Returns those of a service's `entries` that the caller may read. Skips them all at once if the caller's
/// roles deny the service.
fn readable<'a>(
    directory: &Directory,
    service: &Service,
    entries: &'a [ParsedEntry],
    identities: &[Identity],
) -> Vec<&'a ParsedEntry> {
    match directory.check_readable(service.name(), identities) {
        Ok(()) => directory.visible(service.name(), entries, identities),
        Err(_) => Vec::new(),
    }
}
