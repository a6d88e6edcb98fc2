//! This member's in-memory copy of the service registry, called the catalog. All clients share it, and a
//! watch on the registry's znodes keeps it up to date.
//!
//! [`Directory::service`] returns a service and [`Directory::subscribe`] subscribes to it. Records are
//! decoded once and shared by all subscribers. A slow subscriber skips versions, but always gets the latest
//! one.
//!
//! Invariants:
//! - Watch events are queued while the state machine is locked. A refresh of the catalog after a read barrier
//!   therefore includes every write that the barrier covers.
//! - The znodes are read as the superuser. [`Directory::visible`] applies the caller's permissions when an
//!   instance is delivered, using the ACLs at that time.
//! - The catalog's lock is always taken before the state machine's lock.

mod addresses;
mod aliases;
pub mod fan_out;
pub(crate) mod feed;
mod gauges;
pub mod pacing;
pub mod readers;
mod rings;
mod shards;
pub mod subscribers;
#[cfg(test)]
mod tests;
mod views;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_coordination::Coordinator;
use quorate_coordination::restore_grace::Grace;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::{ChildFields, Consistency, ReadRequest, WatchId, WatchKind};
use quorate_core::registry::names::check_label;
use quorate_core::registry::{Catalog, Delta, Service, ServiceName, layout};
use quorate_core::state::{Caller, State};
use quorate_core::tree::znode::Stat;
use quorate_core::watches::WatcherId;
use quorate_core::watches::change::{EventKind, Value};
use quorate_runtime::opaque::Opaque;
use quorate_state::client_memory::Backlog;
use quorate_state::local_state::LocalState;
use quorate_state::sessions::outbox::{OutboxReader, Outgoing, client_outbox};
use tokio::sync::{Notify, watch};

pub use self::aliases::Found;

use self::addresses::Addresses;
use self::aliases::Aliases;
use self::fan_out::FanOut;
use self::pacing::Pacer;
use self::readers::Readers;
use self::subscribers::{Change, Subscribers};

/// Maximum number of watch events taken in one batch.
const EVENT_BATCH_MAX: usize = 4096;
/// How often a member checks whether the service registry's root znode has been created. The member starts to
/// watch the registry once that znode exists.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How many times one refresh may reload the catalog after losing its watch. Any further reload is left to
/// the next refresh.
const RELOADS_MAX: usize = 3;
/// The size of the pages in which the registry is loaded. Without pages, a list fails above the size of a response.
const PAGE_CHILDREN: u32 = 1000;

/// This member's in-memory copy of the service registry, and the subscribers to its changes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Directory {
    shared: Opaque<Shared>,
    coordinator: Coordinator,
}

#[derive(Debug, Default)]
struct Shared {
    inner: Mutex<Inner>,
    first_use: Notify,
    pacer: Pacer,
    fan_out: FanOut,
    sightings: Mutex<gauges::Sightings>,
}

#[derive(Debug)]
struct Inner {
    subscribers: Arc<Mutex<Subscribers>>,
    registry_watch: Option<RegistryWatch>,
    catalog: Catalog,
    aliases: Aliases,
    /// Built at the first lookup by address, which most clusters never make.
    addresses: Option<Addresses>,
    /// The registry's version: the zxid of the last transaction that changed any service, or the zxid at
    /// which the whole registry was last loaded, if that is later.
    version: Zxid,
    /// The zxid at which the catalog was last loaded in full.
    loaded: Zxid,
    subscriptions: HashMap<ServiceName, Subscription>,
    /// The threshold for cleaning up `subscriptions`. When the map reaches this many entries, the services
    /// that no longer have subscribers are removed from it.
    sweep_at: usize,
}

/// A service that has subscribers.
#[derive(Debug)]
struct Subscription {
    now: watch::Sender<Arc<Service>>,
    /// Caches the last result of `Directory::delta` for this service: the old version, the new version and
    /// the changes between them.
    compared: Option<(Arc<Service>, Arc<Service>, Arc<Delta>)>,
    readers: Arc<Readers>,
}

impl Default for Inner {
    fn default() -> Inner {
        Inner {
            subscribers: Arc::default(),
            registry_watch: None,
            catalog: Catalog::default(),
            aliases: Aliases::default(),
            addresses: None,
            version: Zxid(0),
            loaded: Zxid(0),
            subscriptions: HashMap::new(),
            sweep_at: 0,
        }
    }
}

#[derive(Debug)]
struct RegistryWatch {
    watcher: WatcherId,
    reader: OutboxReader,
}

impl RegistryWatch {
    /// Takes all queued watch events.
    fn take_all(&mut self) -> Option<Result<Vec<Outgoing>, Error>> {
        let mut all = self.reader.try_take(EVENT_BATCH_MAX)?;
        while let Ok(taken) = &mut all
            && let Some(Ok(more)) = self.reader.try_take(EVENT_BATCH_MAX)
            && !more.is_empty()
        {
            taken.extend(more);
        }
        Some(all)
    }
}

impl Directory {
    pub(crate) fn new(coordinator: Coordinator) -> Directory {
        Directory { shared: Opaque::new(Shared::default()), coordinator }
    }

    /// Returns the coordinator that stores the registry.
    pub fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Returns this member's current view of a service. An unknown service has no instances.
    pub fn service(&self, name: &ServiceName) -> Arc<Service> {
        self.refreshed().service(name)
    }

    /// Returns a service as of `version`.
    ///
    /// # Errors
    /// `WatchGap` if the catalog does not retain that version.
    pub fn service_at(&self, name: &ServiceName, version: Zxid) -> Result<Arc<Service>, Error> {
        let inner = self.refreshed();
        let found = inner.catalog.service_at(name, version)?;
        Ok(found.cloned().unwrap_or_else(|| Arc::new(Service::empty(name.clone(), Zxid(0)))))
    }

    /// Returns all services, sorted by name.
    pub fn services(&self) -> Vec<Arc<Service>> {
        self.refreshed().catalog.services().cloned().collect()
    }

    /// Returns the services of one namespace, sorted by name.
    pub fn services_in(&self, namespace: &str) -> Vec<Arc<Service>> {
        self.refreshed().catalog.services_in(namespace).cloned().collect()
    }

    /// Returns the services that match a namespace and a name, where `None` matches all. They are sorted by name.
    pub fn services_matching(&self, namespace: Option<&str>, service: Option<&str>) -> Vec<Arc<Service>> {
        let Some(service) = service else {
            return namespace.map_or_else(|| self.services(), |namespace| self.services_in(namespace));
        };
        let catalog = &self.refreshed().catalog;
        let find = |namespace: &str| {
            let found = catalog.service(&ServiceName::new(namespace, service).ok()?)?;
            // An empty namespace would otherwise match the default one.
            (found.name().namespace() == namespace).then(|| found.clone())
        };
        match namespace {
            Some(namespace) => find(namespace).into_iter().collect(),
            None => catalog.namespaces().filter_map(find).collect(),
        }
    }

    /// Returns a zxid that increases whenever a service changes or is removed. It never decreases on one member,
    /// but members may return different values for the same state.
    pub fn registry_version(&self) -> Zxid {
        // The watch reports nothing while the registry's root is missing.
        let root = self.coordinator.view().with_state(|state| state.children_changed(layout::ROOT));
        self.refreshed().version.max(root)
    }

    /// Waits until this member's copy of the service registry is fresh enough for a read at `consistency`.
    /// Returns the zxid that the copy has reached.
    pub async fn wait_fresh(&self, consistency: Consistency) -> Result<Zxid, Error> {
        self.coordinator.reads().wait_fresh(consistency).await?;
        let applied = self.coordinator.local().progress_now().zxid;
        let mut inner = self.refreshed();
        inner.catalog.advance(applied);
        Ok(inner.catalog.zxid())
    }

    /// Subscribes to a service. The receiver starts with the current version.
    pub fn subscribe(&self, name: &ServiceName) -> watch::Receiver<Arc<Service>> {
        let mut inner = self.refreshed();
        if inner.subscriptions.len() >= inner.sweep_at {
            inner.subscriptions.retain(|_, subscription| subscription.now.receiver_count() > 0);
            inner.sweep_at = 2 * inner.subscriptions.len() + 64;
        }
        let current = inner.service(name);
        let subscription = inner.subscriptions.entry(name.clone());
        subscription
            .or_insert_with(|| Subscription {
                now: watch::Sender::new(current),
                compared: None,
                readers: Arc::default(),
            })
            .now
            .subscribe()
    }

    /// Returns the pacer for the updates of subscribed clients.
    pub fn pacer(&self) -> &Pacer {
        &self.shared.pacer
    }

    /// Returns the queue in which subscribers wait to send an update.
    pub fn fan_out(&self) -> &FanOut {
        &self.shared.fan_out
    }

    /// Returns the changes between two versions of a service. The result is cached, because subscribers
    /// usually compare the same pair.
    pub fn delta(&self, old: &Arc<Service>, new: &Arc<Service>) -> Arc<Delta> {
        let mut inner = self.shared.inner.lock();
        let Some(subscription) = inner.subscriptions.get_mut(new.name()) else {
            return Arc::new(new.since(old));
        };
        match &subscription.compared {
            Some((from, to, delta)) if Arc::ptr_eq(from, old) && Arc::ptr_eq(to, new) => delta.clone(),
            _ => {
                let delta = Arc::new(new.since(old));
                subscription.compared = Some((old.clone(), new.clone(), delta.clone()));
                delta
            }
        }
    }

    /// Returns the current grace period after a restore, if there is one.
    pub fn restore_grace(&self) -> Option<Grace> {
        self.coordinator.sessions().restore_grace()
    }

    /// Checks that a result without instances can be trusted.
    ///
    /// # Errors
    /// `Unavailable` during the grace period.
    pub fn check_absence(&self) -> Result<(), Error> {
        self.restore_grace().map_or(Ok(()), |grace| Err(grace.into()))
    }

    /// Brings the catalog (this member's in-memory index of all services) up to date, and runs `inspect` on
    /// it.
    pub(crate) fn with_catalog<T>(&self, inspect: impl FnOnce(&Catalog) -> T) -> T {
        inspect(&self.refreshed().catalog)
    }

    /// Brings the catalog up to date if the registry is being watched, and returns whether it is.
    fn refresh_if_watching(&self) -> bool {
        let is_watching = self.shared.inner.lock().registry_watch.is_some();
        if is_watching {
            drop(self.refreshed());
        }
        is_watching
    }

    /// Runs the directory's background work, until the future is dropped.
    pub(crate) async fn run(&self) {
        tokio::join!(self.keep_current(), self.shared.fan_out.run());
    }

    /// Keeps this member's in-memory copy of the service registry up to date. It stays idle until a service is
    /// registered or a client queries the registry.
    async fn keep_current(&self) {
        loop {
            let signal = self.shared.inner.lock().registry_watch.as_ref().map(|watch| watch.reader.signal());
            match signal {
                Some(signal) => {
                    signal.ready().await;
                    drop(self.refreshed());
                }
                None => {
                    if self.stat(layout::ROOT).is_some() && self.refreshed().registry_watch.is_some() {
                        continue;
                    }
                    tokio::select! {
                        () = self.shared.first_use.notified() => {}
                        () = self.coordinator.replica().ticker().next(POLL_INTERVAL) => {}
                    }
                }
            }
        }
    }

    /// Returns the stat of a node of the registry, whatever its ACL.
    pub(crate) fn stat(&self, path: &str) -> Option<Stat> {
        self.coordinator.view().with_state(|state| state.peek(path).map(|(stat, _)| stat))
    }

    /// Returns the data of an instance's [maintenance node](ServiceName::maintenance_path), if it has one.
    pub(crate) fn maintenance_marker(&self, service: &ServiceName, id: &str) -> Option<Bytes> {
        check_label("id", id).ok()?;
        let (data, _) =
            self.coordinator.view().with_state(|state| read_node(state, &service.maintenance_path(id)))?;
        Some(data.unwrap_or_default())
    }

    /// Locks this member's in-memory copy of the service registry, and updates it with all writes that the
    /// member has applied.
    fn refreshed(&self) -> MutexGuard<'_, Inner> {
        let mut inner = self.shared.inner.lock();
        let is_first = inner.registry_watch.is_none();
        inner.refresh(self.coordinator.local());
        if is_first {
            self.shared.first_use.notify_one();
        }
        inner
    }
}

impl Inner {
    fn service(&self, name: &ServiceName) -> Arc<Service> {
        let known = self.catalog.service(name);
        known.cloned().unwrap_or_else(|| Arc::new(Service::empty(name.clone(), Zxid(0))))
    }

    /// Applies all queued watch events to the catalog, reloading it if the watch was lost.
    fn refresh(&mut self, local: &LocalState) {
        let mut reloads = 0;
        loop {
            if self.registry_watch.is_none() {
                if reloads == RELOADS_MAX {
                    return;
                }
                reloads += 1;
                self.reload(local);
            }
            let Some(registry_watch) = &mut self.registry_watch else { return };
            // Hold the state lock, so that the batch contains only whole transactions.
            match local.with_state(|_| registry_watch.take_all()) {
                None => break,
                Some(Ok(taken)) if !taken.is_empty() => self.apply_events(local, taken),
                // The watch was closed by a snapshot install or a queue overflow, so reload everything.
                Some(_) => {
                    local.remove_watcher(registry_watch.watcher);
                    self.registry_watch = None;
                }
            }
        }
        self.settle();
    }

    /// Reloads the whole registry. The watch is added before the load, so that no change in between is
    /// missed.
    fn reload(&mut self, local: &LocalState) {
        // These messages do not count towards the memory limit for clients.
        let (sender, reader) = client_outbox(None, Backlog::default());
        let watcher = local.add_watcher(sender, vec![Identity::superuser()]);
        let add = ReadRequest::AddWatch {
            id: WatchId(0),
            path: layout::ROOT.into(),
            kind: WatchKind::Recursive,
            since: None,
            with_value: true,
        };
        if let Err(error) = local.watch(watcher, &add) {
            tracing::warn!(%error, "failed to watch the service registry");
            local.remove_watcher(watcher);
            return;
        }
        let (zxid, root, nodes) =
            local.with_state(|state| (state.zxid(), state.children_changed(layout::ROOT), read_all(state)));
        self.catalog = Catalog::new(zxid);
        self.addresses = None;
        (self.loaded, self.version, self.aliases) = (zxid, root, Aliases::default());
        for (path, data, stat) in nodes {
            self.version = self.version.max(stat.mzxid).max(stat.pzxid);
            self.catalog.put(&path, data.as_deref(), &stat);
        }
        self.registry_watch = Some(RegistryWatch { watcher, reader });
        self.settle();
        self.subscribers.lock().notify_all();
        // Services that were deleted meanwhile are reported as empty.
        for (name, subscription) in &self.subscriptions {
            if self.catalog.service(name).is_none() {
                subscription.now.send_replace(Arc::new(Service::empty(name.clone(), zxid)));
            }
        }
    }

    fn apply_events(&mut self, local: &LocalState, taken: Vec<Outgoing>) {
        for outgoing in taken {
            let Outgoing::Event(event) = outgoing else { continue };
            let body = event.body;
            // Skip events up to the zxid of the last full load, which already includes their changes.
            if body.position.zxid <= self.loaded {
                continue;
            }
            if &*body.path != layout::ROOT {
                self.version = self.version.max(body.position.zxid);
            }
            match (body.kind, &body.value) {
                (EventKind::NodeDeleted, _) => self.catalog.remove(&body.path, body.position.zxid),
                (EventKind::NodeCreated | EventKind::NodeDataChanged, Value::Kept(data)) => {
                    self.catalog.put(&body.path, data.as_deref(), &body.stat);
                }
                (EventKind::NodeCreated | EventKind::NodeDataChanged, Value::NotKept) => {
                    // The value was too large for the event, so read the node's current data, but still
                    // record this event as a separate version. If the node has since been deleted, a delete
                    // event follows.
                    self.catalog.touch(&body.path, body.position.zxid);
                    if let Some((data, stat)) = local.with_state(|state| read_node(state, &body.path)) {
                        self.catalog.put(&body.path, data.as_deref(), &stat);
                    }
                }
                (EventKind::NodeChildrenChanged, _) => {}
            }
        }
    }

    fn settle(&mut self) {
        for service in self.catalog.settle() {
            self.version = self.version.max(service.version());
            let (old, delta) = self.aliases.update(&service);
            if let Some(addresses) = &mut self.addresses {
                addresses.update(&old, &delta);
            }
            self.subscribers.lock().notify(service.name(), Change::between(&old, &service, &delta));
            if let Some(subscription) = self.subscriptions.get_mut(service.name()) {
                // Without subscribers, it would only keep old versions and their rings in memory.
                if subscription.now.send(service.clone()).is_err() {
                    self.subscriptions.remove(service.name());
                }
            }
        }
    }
}

/// A node's path, data and Stat.
type LoadedNode = (String, Option<Bytes>, Stat);

fn read_node(state: &State, path: &str) -> Option<(Option<Bytes>, Stat)> {
    let identities = [Identity::superuser()];
    let caller = Caller { identities: &identities, session: None };
    state.read(&ReadRequest::Get { path: path.into(), watch: None }, &caller).ok()?.into_node().ok()
}

/// Returns all nodes below the registry's root, parents before children.
fn read_all(state: &State) -> Vec<LoadedNode> {
    let identities = [Identity::superuser()];
    let caller = Caller { identities: &identities, session: None };
    let mut found: Vec<LoadedNode> = Vec::new();
    let mut parents = vec![layout::ROOT.to_string()];
    while let Some(parent) = parents.pop() {
        let mut after = None;
        loop {
            let list = ReadRequest::list_page(parent.clone(), ChildFields::ALL, after.take(), PAGE_CHILDREN);
            let Ok(ReadResult::Children { children, more, .. }) = state.read(&list, &caller) else { break };
            after = children.last().map(|child| child.name.clone());
            for child in children {
                let Some(stat) = child.stat else { continue };
                let path = format!("{parent}/{}", child.name);
                if stat.num_children > 0 {
                    parents.push(path.clone());
                }
                found.push((path, child.data, stat));
            }
            if !more {
                break;
            }
        }
    }
    found
}
