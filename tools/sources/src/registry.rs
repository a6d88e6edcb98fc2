//! Reads and writes one source's part of the registry.
//!
//! Every write of an instance is fenced by the source's lock, and conditional on what was read. So reads need no quorum.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::stream::{self, Stream};
use quorate::{
    AclEntry, Child, Client, Consistency, CreateMode, Error, ErrorKind, EventKind, NodeEvent, Result,
    Transaction, Value, Watch, WatchEvent, Zxid,
};
use quorate_core::access::teams;
use quorate_core::registry::Mode;
use quorate_core::registry::layout::{self, RegistryPath, classify};
use quorate_core::registry::plan::{Inheritance, with_modes};
use quorate_core::registry::source::{self, SourceRecord};
use quorate_core::registry::{Entry, Instance, KeyOptions, RingKey, ServiceName};
use quorate_core::tree::path::join;

use crate::departed::Departed;
use crate::{Desired, Extent, Scope};

/// The number of instances that one transaction changes.
const BATCH_MAX: usize = 100;
const PAGE_SIZE: u32 = 1000;
/// The delay before a failed watch is registered again.
const WATCH_DELAY: Duration = Duration::from_secs(2);

/// The registry, as the holder of a source's lock uses it.
#[derive(Clone, Copy)]
pub(crate) struct Registry<'a> {
    pub client: &'a Client,
    pub source: &'a str,
    /// The lock's fencing token.
    pub token: Zxid,
    /// The source's [merge](crate::Source::merge).
    pub merge: fn(&Instance, &Instance) -> Instance,
    pub departed: &'a Departed,
}

/// The outcome of a reconciliation after which the source's stored instances are current.
pub(crate) struct Reconciled {
    pub deleted: usize,
    /// Whether the new instances and the policy could be written too.
    pub additions: Result<()>,
}

/// The reasons in a service's [maintenance nodes](ServiceName::maintenance_path), by instance id.
#[derive(Default)]
struct Markers(BTreeMap<String, Vec<u8>>);

impl Markers {
    /// Returns the record of a new process, which is in maintenance if its predecessor was.
    fn apply(&self, mut instance: Instance) -> Instance {
        let reason = self.0.get(&instance.id).map(Vec::as_slice);
        Inheritance::Maintenance.pass_on_mode(&mut instance, None, reason);
        instance
    }
}

fn is_draining(entry: &Entry) -> bool {
    matches!(entry.instance.mode, Mode::Draining { .. })
}

/// An instance's path, its stored entry, and its new record unless it is deleted.
type Write<'a> = (String, &'a Entry, Option<Instance>);

/// Keeps the stored generation and the syncer's own metadata, which records of release 0.9.0 lack. Returns `None` if
/// nothing else changes.
fn without_bookkeeping((path, entry, mut instance): Write<'_>) -> Option<Write<'_>> {
    if let Some(instance) = &mut instance {
        instance.generation = entry.instance.generation;
        for key in [source::ORIGINAL_ID_KEY, source::WEIGHT_KEY] {
            instance.metadata.remove(key);
            instance
                .metadata
                .extend(entry.instance.metadata.get(key).map(|value| (key.into(), value.clone())));
        }
    }
    (instance.as_ref() != Some(&entry.instance)).then_some((path, entry, instance))
}

/// Services that may have changed in the registry.
type Changed = (Vec<ServiceName>, Extent);

impl<'a> Registry<'a> {
    /// Makes the source's instances within `extent` equal to `desired`. Writes nothing if they are.
    pub async fn reconcile(
        self,
        name: &ServiceName,
        extent: &Extent,
        desired: &Desired,
    ) -> Result<Reconciled> {
        // The policy comes first, so that a new service's keys never move. Its failure must not hold the instances back.
        let mut additions = match desired.ring_key {
            Some(ring_key) => self.set_ring_key(name, ring_key).await,
            None => Ok(()),
        };
        let stored = self.instances(name, extent).await?;
        let decode = |child: &Child| {
            Some((child.name.clone(), Entry::decode(child.data.as_ref()?, &child.stat?).ok()?))
        };
        let mut own = BTreeMap::from_iter(stored.iter().filter_map(decode));
        own.retain(|_, entry| source::of(&entry.instance) == Some(self.source));

        let is_taken =
            |instance: &&Instance| stored.binary_search_by(|child| child.name.cmp(&instance.id)).is_ok();
        let missing = desired.instances.values().filter(|instance| !own.contains_key(&instance.id));
        let (taken, added): (Vec<_>, Vec<_>) = missing.partition(is_taken);
        // The record of a drained instance does not show whether its successor is in maintenance.
        let needs_markers = !added.is_empty() || own.values().any(is_draining);
        let markers = if needs_markers { self.markers(name).await? } else { Markers::default() };
        let record = |instance: &Instance| match self.departed.recall(&name.instance_path(&instance.id)) {
            Some(last) => markers.apply((self.merge)(instance, &last)),
            None => markers.apply(instance.clone()),
        };
        let mut added = Vec::from_iter(added.into_iter().map(record));
        if let Some(instance) = taken.first() {
            additions =
                Err(Error::BadArguments(format!("an instance of another origin has the id {}", instance.id)));
        }
        // New instances come first, so that a service is never empty in between. Each kind of change has its own
        // transactions, so that a full quota keeps no dead instance in service.
        added.sort_by_key(|instance| instance.status());
        for batch in added.chunks(BATCH_MAX) {
            additions = additions.and(match self.create(name, batch, None).await {
                Err(error) if error.kind() == ErrorKind::QuotaExceeded => {
                    self.create_within_quota(name, batch, &mut own, desired).await
                }
                created => created,
            });
        }
        Ok(Reconciled { deleted: self.update(name, &own, desired, &markers).await?, additions })
    }

    /// Creates as many instances as fit. A usable one takes the place of one that gets no traffic.
    async fn create_within_quota(
        self,
        name: &ServiceName,
        added: &[Instance],
        own: &mut BTreeMap<String, Entry>,
        desired: &Desired,
    ) -> Result<()> {
        let mut outcome = Ok(());
        for instance in added {
            let Err(full) = self.create(name, slice::from_ref(instance), None).await else { continue };
            let is_spare = |id: &String, entry: &mut Entry| {
                instance.status().is_usable()
                    && entry.instance.mode != Mode::Maintenance
                    && !desired.undetermined.contains(id)
                    && desired.instances.get(id).is_none_or(|other| !other.status().is_usable())
            };
            let Some((id, spare)) = own.extract_if(.., is_spare).next() else { return Err(full) };
            if let Err(error) = self.create(name, slice::from_ref(instance), Some(&spare)).await {
                own.insert(id, spare);
                return Err(error);
            }
            outcome = Err(full);
        }
        outcome
    }

    async fn set_ring_key(self, name: &ServiceName, ring_key: RingKey) -> Result<()> {
        let stored = match self.client.get(&name.keys_path()).consistency(Consistency::Session).await {
            Err(error) if error.kind() == ErrorKind::NoNode => KeyOptions::default(),
            node => KeyOptions::decode(&node?.data.unwrap_or_default()),
        };
        if stored.ring_key == ring_key {
            return Ok(());
        }
        self.client.registry().set_key_options(&name.to_string(), stored.with_ring_key(ring_key)).await
    }

    /// Returns the stored instances of any origin within `extent`, in the order of their ids.
    async fn instances(self, name: &ServiceName, extent: &Extent) -> Result<Vec<Child>> {
        let Extent::Only(ids) = extent else {
            return children(self.client, &name.instances_path(), Consistency::Session).await;
        };
        let read = |id: String| async move {
            match self.client.get(&name.instance_path(&id)).consistency(Consistency::Session).await {
                Err(error) if error.kind() == ErrorKind::NoNode => Ok(None),
                node => node.map(|node| Some(Child { name: id, stat: Some(node.stat), data: node.data })),
            }
        };
        Ok(try_join_all(ids.iter().cloned().map(read)).await?.into_iter().flatten().collect())
    }

    /// Returns the maintenance nodes that the syncer may read.
    async fn markers(self, name: &ServiceName) -> Result<Markers> {
        let nodes = match children(self.client, &name.path(), Consistency::Session).await {
            Err(error) if error.kind() == ErrorKind::NoAuth => Vec::new(),
            nodes => nodes?,
        };
        let prefix = name.maintenance_path("");
        let marker = |node: Child| {
            let id = join(&name.path(), &node.name).strip_prefix(&prefix)?.to_owned();
            node.stat.map(|_| (id, node.data.unwrap_or_default().to_vec()))
        };
        Ok(Markers(nodes.into_iter().filter_map(marker).collect()))
    }

    /// Changes and deletes instances, and returns how many it has deleted.
    async fn update(
        self,
        name: &ServiceName,
        own: &BTreeMap<String, Entry>,
        desired: &Desired,
        markers: &Markers,
    ) -> Result<usize> {
        let mut changed = Vec::new();
        let mut removed = Vec::new();
        for (id, entry) in own {
            let merged = desired.instances.get(id).map(|instance| (self.merge)(instance, &entry.instance));
            match merged.map(|merged| if is_draining(entry) { markers.apply(merged) } else { merged }) {
                Some(instance) if instance == entry.instance => {}
                Some(instance) => changed.push((name.instance_path(id), entry, Some(instance))),
                None if desired.keeps_missing || desired.undetermined.contains(id) => {}
                None => {
                    self.departed.remember(&name.instance_path(id), &entry.instance);
                    removed.push((name.instance_path(id), entry, None));
                }
            }
        }
        // Changes come first, because they may put the last instances into service. But they also clear the marks of stale
        // instances, which must stay for as long as deletions fail.
        let is_stale = own.values().any(|entry| source::is_stale(&entry.instance));
        let order = if is_stale { [&removed, &changed] } else { [&changed, &removed] };
        let mut outcome = Ok(removed.len());
        for batch in order.into_iter().flat_map(|writes| writes.chunks(BATCH_MAX)) {
            let written = match self.write(batch).await {
                // A full quota admits a change of status only if the rest of the record does not grow.
                Err(error) if error.kind() == ErrorKind::QuotaExceeded => {
                    self.write(&Vec::from_iter(batch.iter().cloned().filter_map(without_bookkeeping))).await
                }
                written => written,
            };
            outcome = written.and(outcome);
            if is_stale && outcome.is_err() {
                break;
            }
        }
        outcome
    }

    async fn write(self, writes: &[Write<'_>]) -> Result<()> {
        let mut transaction = self.transaction();
        for (path, entry, instance) in writes {
            transaction = transaction.guard_modified(path, entry.changed);
            transaction = match instance {
                Some(instance) => transaction.set(path, instance.encode()),
                None => transaction.delete(path),
            };
        }
        transaction.await.map(drop)
    }

    /// Returns whether a team has this name.
    pub async fn is_team(self, name: &str) -> Result<bool> {
        match self.client.exists(&format!("{}/{name}", teams::ROOT)).await {
            // Only an existing node is denied.
            Err(error) if error.kind() == ErrorKind::NoAuth => Ok(true),
            stat => Ok(stat?.is_some()),
        }
    }

    pub async fn set_record(self, record: &SourceRecord) -> Result<()> {
        self.transaction().set(&source::path(self.source), record.encode()).await.map(drop)
    }

    /// Returns the services of a scope, without those that the syncer may not read.
    pub async fn services(self, scope: &Scope) -> Result<Vec<ServiceName>> {
        let namespaces = match scope {
            Some(namespace) => vec![namespace.clone()],
            None => self.readable_names(layout::ROOT).await?,
        };
        let mut services = Vec::new();
        for namespace in namespaces {
            let names = self.readable_names(&format!("{}/{namespace}", layout::ROOT)).await?;
            services.extend(names.iter().filter_map(|name| ServiceName::new(&namespace, name).ok()));
        }
        Ok(services)
    }

    /// Reports the services in which the source's instances may have changed: all of them at first and after an error.
    pub fn changes(self, scope: Scope) -> impl Stream<Item = (Scope, Result<Changed>)> + use<'a> {
        stream::unfold((scope, None, false), move |(scope, mut watch, has_failed)| async move {
            if has_failed {
                watch = None;
                tokio::time::sleep(WATCH_DELAY).await;
            }
            let changed = self.next_change(&scope, &mut watch).await;
            let next = (scope.clone(), watch, changed.is_err());
            Some(((scope, changed), next))
        })
    }

    async fn next_change(self, scope: &Scope, watch: &mut Option<Watch>) -> Result<Changed> {
        let Some(events) = watch else {
            let root = scope
                .as_ref()
                .map_or(layout::ROOT.into(), |namespace| format!("{}/{namespace}", layout::ROOT));
            *watch = Some(self.client.watch(&root).recursive().with_value().await?);
            return Ok((self.services(scope).await?, Extent::All));
        };
        loop {
            let WatchEvent::Node(event) = events.next().await.unwrap_or(Err(Error::Closed))? else {
                return Ok((self.services(scope).await?, Extent::All));
            };
            if let RegistryPath::Instance(name, id) = classify(&event.path)
                && self.may_be_own(&event)
            {
                return Ok((vec![name], Extent::Only([id.into()].into())));
            }
        }
    }

    fn may_be_own(self, event: &NodeEvent) -> bool {
        match &event.value {
            Some(Value::Kept(Some(data))) if event.kind != EventKind::NodeDeleted => {
                Instance::decode(data).is_ok_and(|instance| source::of(&instance) == Some(self.source))
            }
            _ => true,
        }
    }

    async fn create(
        self,
        name: &ServiceName,
        instances: &[Instance],
        replaced: Option<&Entry>,
    ) -> Result<()> {
        let mut transaction = self.transaction();
        if let Some(entry) = replaced {
            transaction =
                transaction.guard_modified(&entry.path(name), entry.changed).delete(&entry.path(name));
        }
        for (path, mode) in self.missing_parents(name).await? {
            transaction = transaction.create_with(&path, "", mode, AclEntry::open()).without_data();
        }
        for instance in instances {
            transaction = transaction.create(&name.instance_path(&instance.id), instance.encode());
        }
        transaction.await.map(drop)
    }

    async fn missing_parents(self, name: &ServiceName) -> Result<Vec<(String, CreateMode)>> {
        let mut missing = Vec::new();
        for (path, mode) in with_modes(&name.parents()).into_iter().rev() {
            match self.client.exists(&path).consistency(Consistency::Session).await {
                Ok(None) => missing.insert(0, (path, mode)),
                Err(error) if error.kind() != ErrorKind::NoAuth => return Err(error),
                // Only an existing node is denied.
                _ => break,
            }
        }
        Ok(missing)
    }

    fn transaction(self) -> Transaction<'a> {
        self.client.transaction().guard_lock(&source::lock_path(self.source), self.token)
    }

    async fn readable_names(self, path: &str) -> Result<Vec<String>> {
        match children(self.client, path, Consistency::Session).await {
            Err(error) if error.kind() == ErrorKind::NoAuth => Ok(Vec::new()),
            children => Ok(children?
                .into_iter()
                .filter(|child| child.stat.is_some())
                .map(|child| child.name)
                .collect()),
        }
    }
}

/// Returns a node's children in the order of their names. A missing node has none.
pub async fn children(client: &Client, path: &str, consistency: Consistency) -> Result<Vec<Child>> {
    let mut children: Vec<Child> = Vec::new();
    loop {
        let after = children.last().map(|last| last.name.clone()).unwrap_or_default();
        let list = client.list(path).after(after).limit(PAGE_SIZE).with_stat().with_data();
        let page = match list.consistency(consistency).await {
            Err(error) if error.kind() == ErrorKind::NoNode => return Ok(Vec::new()),
            page => page?,
        };
        children.extend(page.children);
        if !page.more {
            return Ok(children);
        }
    }
}
