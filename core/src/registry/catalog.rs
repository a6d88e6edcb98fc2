//! An in-memory index of the services that are registered in the znode tree, updated incrementally.
//!
//! Each cluster member keeps one catalog for all its clients. The SDK keeps one for each service that it
//! watches. The caller feeds znodes and their changes to the catalog in order. It then calls
//! [`Catalog::settle`], which builds a new [`Service`] for each service that changed.
//!
//! Invariants:
//! - A service's version is the zxid of the last transaction that modified the service. That is the highest
//!   `mzxid` (last data change) or `pzxid` (last child change) among the service's znodes.
//! - The version depends only on the tree. All members therefore report the same version, whether they
//!   applied each change or just loaded the tree.
//! - A request for an older version returns exactly that version or fails.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use super::import::{Parts, parse_node_name};
use super::layout::{RegistryPath, classify};
use super::routes::{self, Route};
use super::service::{Entry, PolicyEntry, Service};
use super::{Import, KeyOptions, Policy, ServiceIdentity, ServiceName};
use crate::error::{Error, ErrorKind};
use crate::id::{Timestamp, Zxid};
use crate::tree::znode::Stat;

/// The number of earlier versions retained for each service.
const HISTORY: usize = 16;

/// An index of all services by name.
#[derive(Debug, Default)]
pub struct Catalog {
    services: BTreeMap<ServiceName, Tracked>,
    /// The services that are imported or exported, so that the work for a link does not grow with the others.
    linked: BTreeSet<ServiceName>,
    dirty: BTreeMap<ServiceName, Pending>,
    zxid: Zxid,
}

#[derive(Debug)]
struct Tracked {
    current: Arc<Service>,
    /// Earlier versions, oldest first, each with the zxid that superseded it.
    history: VecDeque<(Arc<Service>, Zxid)>,
    /// Whether the service's node exists.
    exists: bool,
    /// The service's znodes whose data cannot be decoded, each with the zxid of its last change. An
    /// instance's znode is keyed by the instance id. A znode that stores instances imported from another
    /// cluster is keyed by `.<znode name>`.
    unreadable: BTreeMap<String, Zxid>,
    /// The instances imported from each linked cluster, by link name.
    imports: BTreeMap<String, ImportState>,
    /// The decoded contents of the nodes that store the instances imported from each linked cluster, by link
    /// name.
    import_parts: BTreeMap<String, Parts>,
    /// The names of the clusters that may import the service.
    exports: BTreeSet<String>,
}

/// A summary of a service imported from a linked cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportState {
    /// The id of the exporting cluster.
    pub cluster: u128,
    /// The service's version in the exporting cluster.
    pub version: u64,
    /// The number of imported instances.
    pub instances: usize,
    /// When the import was marked stale because the exporting cluster was unreachable.
    pub stale_since: Option<Timestamp>,
}

/// The changes to one service since the last [`Catalog::settle`].
#[derive(Debug, Default)]
struct Pending {
    entries: BTreeMap<String, Option<Arc<Entry>>>,
    unreadable: BTreeMap<String, Option<Zxid>>,
    policy: Option<Option<Arc<PolicyEntry>>>,
    routes: Option<Arc<[Route]>>,
    keys: Option<KeyOptions>,
    identity: Option<Option<Arc<ServiceIdentity>>>,
    exists: Option<bool>,
    /// Changes to the znodes that store instances imported from other clusters, by znode name. Each value
    /// holds the new contents, and a flag that is true if the source cluster is marked as unreachable. The
    /// value is `None` if the znode was deleted or cannot be decoded.
    imports: BTreeMap<String, Option<(Import, bool)>>,
    stale: BTreeMap<String, Option<Timestamp>>,
    exports: BTreeMap<String, bool>,
    first: Zxid,
    last: Zxid,
}

impl Catalog {
    /// Frees the rings of the earlier versions of the services in the namespace of `building`, except the one from
    /// which that service's next ring is built. They are built again when needed.
    #[doc(hidden)]
    pub fn free_earlier_rings(&mut self, building: &ServiceName) {
        for (_, tracked) in
            self.services.iter_mut().filter(|(name, _)| name.namespace() == building.namespace())
        {
            if tracked.current.name() != building && tracked.current.has_earlier_ring() {
                tracked.current = Arc::new(tracked.current.without_base());
            }
            for (earlier, _) in
                tracked.history.iter_mut().filter(|(earlier, _)| earlier.known_ring().is_some())
            {
                *earlier = Arc::new(earlier.without_rings());
            }
        }
    }

    /// Creates an empty catalog that is current as of `zxid`.
    pub fn new(zxid: Zxid) -> Catalog {
        Catalog { zxid, ..Catalog::default() }
    }

    /// Returns the last transaction that the catalog reflects.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Marks the catalog as current up to `zxid`, even if no service changed.
    pub fn advance(&mut self, zxid: Zxid) {
        self.zxid = self.zxid.max(zxid);
    }

    /// Records a node that was loaded, created or changed.
    pub fn put(&mut self, path: &str, data: Option<&[u8]>, stat: &Stat) {
        match classify(path) {
            RegistryPath::Service(name) => {
                let pending = self.pending(name, stat.pzxid);
                pending.exists = Some(true);
            }
            RegistryPath::Instances(name) | RegistryPath::Links(name) => {
                // Creating this node also set the pzxid of the service's node, so its czxid counts towards
                // the service's version.
                self.pending(name, stat.pzxid.max(stat.czxid));
            }
            RegistryPath::Import(name, link) => {
                let import = Import::decode(data.unwrap_or_default()).ok();
                let pending = self.pending(name, stat.mzxid.max(stat.pzxid));
                let unreadable = import.is_none().then_some(stat.mzxid);
                pending.unreadable.insert(format!(".{link}"), unreadable);
                let import = import.map(|import| (import, stat.num_children > 0));
                pending.imports.insert(link.into(), import);
            }
            RegistryPath::Stale(name, link) => {
                self.pending(name, stat.czxid).stale.insert(link.into(), Some(stat.ctime));
            }
            RegistryPath::Export(name, to) => {
                self.pending(name, stat.czxid).exports.insert(to.into(), true);
            }
            RegistryPath::Instance(name, id) => {
                let entry = Entry::decode(data.unwrap_or_default(), stat).ok();
                let entry = entry.filter(|entry| entry.instance.id == id).map(Arc::new);
                let unreadable = entry.is_none().then_some(stat.mzxid);
                let pending = self.pending(name, stat.mzxid);
                pending.unreadable.insert(id.into(), unreadable);
                pending.entries.insert(id.into(), entry);
            }
            RegistryPath::Policy(name) => {
                let policy = Policy::decode(data.unwrap_or_default()).ok();
                let (changed, version) = (stat.mzxid, stat.version);
                let entry = policy.map(|policy| Arc::new(PolicyEntry { policy, changed, version }));
                self.pending(name, stat.mzxid.max(stat.pzxid)).policy = Some(entry);
            }
            RegistryPath::Routes(name) => {
                let routes = routes::decode(data.unwrap_or_default()).unwrap_or_default();
                self.pending(name, stat.mzxid).routes = Some(routes.into());
            }
            RegistryPath::Keys(name) => {
                self.pending(name, stat.mzxid).keys = Some(KeyOptions::decode(data.unwrap_or_default()));
            }
            RegistryPath::Identity(name) => {
                let identity = ServiceIdentity::decode(data.unwrap_or_default());
                self.pending(name, stat.mzxid).identity = Some(Some(Arc::new(identity)));
            }
            RegistryPath::Unrecognized(name) => {
                self.pending(name, stat.czxid);
            }
            RegistryPath::Outside => {}
        }
        self.advance(stat.mzxid);
    }

    /// Records that transaction `zxid` changed the data at `path`, and advances the version of the affected
    /// service. Call this for a change notification that does not include the new data.
    ///
    /// Fetching the znode later may not reveal `zxid`, because the znode can change again or be deleted
    /// first.
    pub fn touch(&mut self, path: &str, zxid: Zxid) {
        // Only the data of instances, policies and imports is part of a service.
        if let RegistryPath::Instance(name, _)
        | RegistryPath::Policy(name)
        | RegistryPath::Routes(name)
        | RegistryPath::Keys(name)
        | RegistryPath::Identity(name)
        | RegistryPath::Import(name, _) = classify(path)
        {
            self.pending(name, zxid);
        }
        self.advance(zxid);
    }

    /// Records that a node was deleted.
    pub fn remove(&mut self, path: &str, zxid: Zxid) {
        match classify(path) {
            RegistryPath::Service(name) => self.pending(name, zxid).exists = Some(false),
            RegistryPath::Instance(name, id) => {
                let pending = self.pending(name, zxid);
                pending.entries.insert(id.into(), None);
                pending.unreadable.insert(id.into(), None);
            }
            RegistryPath::Policy(name) => self.pending(name, zxid).policy = Some(None),
            RegistryPath::Routes(name) => self.pending(name, zxid).routes = Some(Arc::default()),
            RegistryPath::Keys(name) => self.pending(name, zxid).keys = Some(KeyOptions::default()),
            RegistryPath::Identity(name) => self.pending(name, zxid).identity = Some(None),
            RegistryPath::Import(name, link) => {
                let pending = self.pending(name, zxid);
                pending.unreadable.insert(format!(".{link}"), None);
                pending.imports.insert(link.into(), None);
            }
            RegistryPath::Stale(name, link) => drop(self.pending(name, zxid).stale.insert(link.into(), None)),
            RegistryPath::Export(name, to) => drop(self.pending(name, zxid).exports.insert(to.into(), false)),
            RegistryPath::Instances(name) | RegistryPath::Links(name) | RegistryPath::Unrecognized(name) => {
                self.pending(name, zxid);
            }
            RegistryPath::Outside => {}
        }
        self.advance(zxid);
    }

    /// Builds and returns a new version of each service that has changed.
    pub fn settle(&mut self) -> Vec<Arc<Service>> {
        let dirty = std::mem::take(&mut self.dirty);
        dirty.into_iter().filter_map(|(name, pending)| self.settle_one(name, pending)).collect()
    }

    /// Returns the current version of the service `name`, or `None` if the service does not exist. A service
    /// exists as long as it has a znode, an instance or a policy.
    pub fn service(&self, name: &ServiceName) -> Option<&Arc<Service>> {
        self.services.get(name).map(|tracked| &tracked.current)
    }

    /// Returns a service as it was after transaction `zxid`. Returns `None` only if `zxid` is 0 and the
    /// service does not exist.
    ///
    /// # Errors
    /// Returns [`ErrorKind::WatchGap`] if the catalog does not retain that version. It retains no versions of
    /// a deleted service.
    pub fn service_at(&self, name: &ServiceName, zxid: Zxid) -> Result<Option<&Arc<Service>>, Error> {
        let Some(tracked) = self.services.get(name) else {
            return match zxid {
                Zxid(0) => Ok(None),
                _ => Err(Error::new(
                    ErrorKind::WatchGap,
                    format!("version {zxid} of service {name} is not retained"),
                )),
            };
        };
        if tracked.current.version() <= zxid {
            return Ok(Some(&tracked.current));
        }
        let earlier = tracked.history.iter().find(|(old, passed)| old.version() <= zxid && zxid < *passed);
        match earlier {
            Some((old, _)) => Ok(Some(old)),
            None => Err(Error::new(
                ErrorKind::WatchGap,
                format!(
                    "version {zxid} of service {name} is no longer retained; the current version is {}",
                    tracked.current.version()
                ),
            )),
        }
    }

    /// Returns all services in name order.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values().map(|tracked| &tracked.current)
    }

    /// Returns the services of one namespace in name order.
    pub fn services_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<Service>> {
        let later = self.services.range(ServiceName::lower_bound(namespace)..);
        later.take_while(move |(name, _)| name.namespace() == namespace).map(|(_, tracked)| &tracked.current)
    }

    /// Returns the namespaces that have a service, in name order. Does not visit each service.
    pub fn namespaces(&self) -> impl Iterator<Item = &str> {
        std::iter::successors(self.services.keys().next().map(ServiceName::namespace), |previous| {
            let mut later = self.services.range(ServiceName::lower_bound(&format!("{previous}\0"))..);
            later.next().map(|(name, _)| name.namespace())
        })
    }

    /// Returns every service that is imported from a linked cluster, with the link's name and a summary of
    /// what was imported. The result is sorted by service, then by link.
    pub fn imports(&self) -> impl Iterator<Item = (&ServiceName, &str, &ImportState)> {
        self.linked().flat_map(|(name, tracked)| {
            tracked.imports.iter().map(move |(link, state)| (name, link.as_str(), state))
        })
    }

    /// Returns the services that the linked cluster `to` may import, in name order.
    pub fn exported<'a>(&'a self, to: &'a str) -> impl Iterator<Item = &'a Arc<Service>> {
        let exported = self.linked().filter(move |(_, tracked)| tracked.exports.contains(to));
        exported.map(|(_, tracked)| &tracked.current)
    }

    /// Returns each exported service with each cluster that may import it, in name order.
    pub fn all_exports(&self) -> impl Iterator<Item = (&ServiceName, &str)> {
        self.linked().flat_map(|(name, tracked)| tracked.exports.iter().map(move |to| (name, to.as_str())))
    }

    /// Returns the names of the clusters that may import a service.
    pub fn exports(&self, name: &ServiceName) -> impl Iterator<Item = &str> {
        self.services.get(name).into_iter().flat_map(|tracked| tracked.exports.iter().map(String::as_str))
    }

    fn linked(&self) -> impl Iterator<Item = (&ServiceName, &Tracked)> {
        self.linked.iter().filter_map(|name| self.services.get_key_value(name))
    }

    fn pending(&mut self, name: ServiceName, zxid: Zxid) -> &mut Pending {
        let pending = self.dirty.entry(name).or_insert_with(|| Pending { first: zxid, ..Pending::default() });
        pending.first = pending.first.min(zxid);
        pending.last = pending.last.max(zxid);
        pending
    }

    fn settle_one(&mut self, name: ServiceName, mut pending: Pending) -> Option<Arc<Service>> {
        let tracked = self.services.entry(name.clone()).or_insert_with(|| Tracked {
            current: Arc::new(Service::empty(name.clone(), Zxid(0))),
            history: VecDeque::new(),
            exists: false,
            unreadable: BTreeMap::new(),
            imports: BTreeMap::new(),
            import_parts: BTreeMap::new(),
            exports: BTreeSet::new(),
        });
        let old = tracked.current.clone();
        let exists = pending.exists.unwrap_or(tracked.exists);
        let is_idle = pending.entries.is_empty() && pending.policy.is_none() && pending.unreadable.is_empty();
        let is_idle = is_idle
            && pending.stale.is_empty()
            && pending.exports.is_empty()
            && pending.routes.is_none()
            && pending.keys.is_none()
            && pending.identity.is_none();
        let version = old.version().max(pending.last);
        // A write to the data of the service's own node does not change the service, so it must not push an
        // earlier version out of the history.
        if is_idle && exists == tracked.exists && version == old.version() {
            return None;
        }
        tracked.exists = exists;
        for (to, is_exported) in std::mem::take(&mut pending.exports) {
            match is_exported {
                true => drop(tracked.exports.insert(to)),
                false => drop(tracked.exports.remove(&to)),
            }
        }
        tracked.merge_imports(&mut pending);
        if tracked.imports.is_empty() && tracked.exports.is_empty() {
            self.linked.remove(&name);
        } else {
            self.linked.insert(name.clone());
        }
        for (id, unreadable) in pending.unreadable {
            match unreadable {
                Some(zxid) => drop(tracked.unreadable.insert(id, zxid)),
                None => drop(tracked.unreadable.remove(&id)),
            }
        }
        let mut entries = old.entries.clone();
        for (id, entry) in pending.entries {
            entries.set(&id, entry);
        }
        let policy = pending.policy.unwrap_or_else(|| old.policy_entry().cloned());
        let unreadable = tracked.unreadable.len() as u32;
        let base = old.known_ring();
        let routes = pending.routes.unwrap_or_else(|| old.routes.clone());
        let mut service = Service::new(name.clone(), version, entries, policy, unreadable, base);
        service.routes = routes;
        service.keys = pending.keys.unwrap_or(old.keys);
        service.identity = pending.identity.unwrap_or_else(|| old.identity.clone());
        let service = Arc::new(service);
        tracked.current = service.clone();
        if old.version() > Zxid(0) {
            // A ring takes far more memory than its instances, and callers seldom ask for an earlier one.
            tracked.history.push_back((Arc::new(old.without_rings()), pending.first));
        }
        if tracked.history.len() > HISTORY {
            tracked.history.pop_front();
        }
        let is_over = !service.has_instances() && service.policy_entry().is_none();
        if is_over && !tracked.exists && tracked.unreadable.is_empty() {
            self.services.remove(&name);
            self.linked.remove(&name);
        }
        Some(service)
    }
}

impl Tracked {
    /// Applies the pending changes to the instances that this service imports from other clusters. Records
    /// the added and removed instances in `pending.entries`.
    fn merge_imports(&mut self, pending: &mut Pending) {
        let mut stale = std::mem::take(&mut pending.stale);
        // The changed links, each with whether its main node has a child, if that node was read.
        let mut links: BTreeMap<String, Option<bool>> =
            stale.keys().map(|link| (link.clone(), None)).collect();
        for (node, import) in std::mem::take(&mut pending.imports) {
            let Some((link, part)) = parse_node_name(&node) else { continue };
            let (import, has_child) = import.unzip();
            let is_marked = links.entry(link.into()).or_default();
            if part == 0 {
                *is_marked = has_child;
            }
            self.import_parts.entry(link.into()).or_default().set(link, part, import);
        }
        self.import_parts.retain(|_, parts| !parts.is_empty());
        for (link, is_marked) in links {
            let since = self.imports.remove(&link).and_then(|known| known.stale_since);
            let stale_since = match (stale.remove(&link), is_marked) {
                (Some(marked_since), _) => marked_since,
                // The import has a `stale` child, but the catalog did not see that child being created. Use
                // timestamp 0 if the creation time is unknown.
                (None, Some(true)) => since.or(Some(Timestamp(0))),
                (None, Some(false)) => None,
                (None, None) => since,
            };
            let old = self.current.entries().iter();
            let old = old.filter(|entry| entry.is_imported() && entry.instance.cluster == link);
            pending.entries.extend(old.map(|entry| (entry.instance.id.clone(), None)));
            let Some(parts) = self.import_parts.get(&link) else { continue };
            let Some((cluster, version)) = parts.source() else { continue };
            let entries = parts.entries(stale_since.is_some());
            self.imports
                .insert(link, ImportState { cluster, version, instances: entries.len(), stale_since });
            pending.entries.extend(entries.into_iter().map(|(id, entry)| (id, Some(entry))));
        }
    }
}
