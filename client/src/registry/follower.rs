//! Keeps a local copy of a service and its shards up to date.

use std::sync::Arc;

use arc_swap::ArcSwap;
use futures_util::FutureExt;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::reply::ReadResult;
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_core::registry::Catalog;
use quorate_core::registry::shards::{Queue, ShardTable};
use quorate_core::ring::{Placement, hash_key};
use quorate_core::tree::znode::Stat;
use quorate_core::watches::change::{EventKind, Value};
use tokio::sync::watch;

use super::drains::Drains;
use super::{Liveness, OwnInstances, Service, ServiceName, ShardMap};
use crate::calls::{read_result, unexpected};
use crate::client::Client;
use crate::error::{Error, Result, if_exists};
use crate::failover::Backoff;
use crate::sync::OwnedTask;
use crate::watch::{NodeEvent, Watch, WatchEvent};

/// The capacity of a [`ServiceFollower`]'s event queue.
const EVENT_QUEUE_CAPACITY: usize = 16_384;
/// The number of children to list per request.
const PAGE_SIZE: u32 = 1000;
/// The number of shards to read per request, unless the member has a lower limit.
const SHARDS_PER_READ: usize = 256;

/// A copy of a service in memory, kept up to date by a watch. Dropping it ends the watch.
///
/// Reading the copy needs no network access and takes no lock.
#[derive(Debug)]
pub struct ServiceFollower {
    pub(crate) view: Arc<ArcSwap<View>>,
    /// The error that ended the updates.
    pub(crate) changes: watch::Receiver<Option<Error>>,
    _task: OwnedTask,
}

/// What a subscriber knows of a service after one transaction.
#[derive(Debug)]
pub(crate) struct View {
    pub(crate) service: Arc<Service>,
    pub(crate) shards: Option<Arc<ShardMap>>,
    pub(super) table: ShardTable,
    pub(crate) session: Liveness,
    drains: Drains,
    own_instances: Arc<OwnInstances>,
}

impl View {
    /// Implements [`ServiceFollower::may_own`].
    pub(crate) fn may_own(&self, id: &str, key: &[u8]) -> bool {
        let (hash, ring) = (hash_key(key), self.service.ring());
        let Some(owner) = ring.ring.owner(hash).map(|owner| &ring.entries[owner]) else { return false };
        owner.instance.id == id
            && !self.own_instances.is_replaced_by(self.service.name(), owner)
            && self.service.handing_over(hash).is_none()
            && !self.drains.retains(hash)
            && self.session.is_live()
    }
}

/// Reads a service without its shards.
pub(super) async fn read_once(client: Client, name: ServiceName) -> Result<Arc<Service>> {
    let mut source = Updater::new(client, name).await?;
    source.read_service().await?;
    Ok(source.catch_up().await?.service.clone())
}

impl ServiceFollower {
    pub(super) async fn start(client: Client, name: ServiceName) -> Result<ServiceFollower> {
        let mut source = Updater::new(client.attached().await?, name).await?;
        source.read_all().await?;
        let view = Arc::new(ArcSwap::new(source.catch_up().await?));
        let (sender, changes) = watch::channel(None);
        let shared = view.clone();
        let task = tokio::spawn(async move {
            let mut backoff = Backoff::default();
            let error = loop {
                match source.step().await {
                    Ok(view) => {
                        backoff.reset();
                        shared.store(view);
                        sender.send_replace(None);
                    }
                    // A read failed with a transient error, such as a full request queue. The local copy of
                    // the service stays stale until a full reload succeeds.
                    Err(error) if error.is_retryable() => {
                        source.needs_reload = true;
                        backoff.wait().await;
                    }
                    Err(error) => match source.continue_after(&client, error).await {
                        Ok(next) => source = next,
                        Err(error) => break error,
                    },
                }
            };
            sender.send_replace(Some(error));
        });
        Ok(ServiceFollower { view, changes, _task: OwnedTask(task) })
    }

    /// Returns the newest known version of the service.
    pub fn current(&self) -> Arc<Service> {
        self.view.load().service.clone()
    }

    /// Returns whether updates are interrupted or have ended, so that the copy may be outdated.
    pub fn is_stale(&self) -> bool {
        !self.view.load().session.is_connected() || self.changes.borrow().is_some()
    }

    /// Returns the newest known holders of the service's shards, or `None` if it is not sharded.
    pub fn shards(&self) -> Option<Arc<ShardMap>> {
        self.view.load().shards.clone()
    }

    /// Waits until the service or its shards have changed since the last call (or since the start).
    ///
    /// # Errors
    /// Fails with `NoAuth` if the client may no longer read the service.
    ///
    /// Also fails if the [client does not continue](Client) after an expiry. The copy is then no longer updated.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Result<Arc<Service>> {
        self.changes.changed().await.map_err(|_| Error::Closed)?;
        let end = self.changes.borrow_and_update().clone();
        match end {
            None => Ok(self.current()),
            Some(error) => Err(error),
        }
    }
}

/// Whether a node has children, and whether this client may read any of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Listing {
    Empty,
    Denied,
    Readable,
}

/// Applies watch events to the local copy of one service.
struct Updater {
    client: Client,
    name: ServiceName,
    watch: Watch,
    /// A watch event that was received but not applied yet. A transaction's events must be applied together,
    /// and the rest of this event's transaction may still be in flight.
    held: Option<NodeEvent>,
    catalog: Catalog,
    table: ShardTable,
    last: Option<Arc<View>>,
    /// Whether a node was read from the server since `catch_up` last reset this flag. The node's data may be
    /// newer than the watch events applied so far, so `catch_up` must then apply more events before it
    /// returns.
    has_read: bool,
    /// Whether an event was dropped because a read failed. If so, the whole service must be reloaded.
    needs_reload: bool,
}

impl Updater {
    async fn new(client: Client, name: ServiceName) -> Result<Updater> {
        let watch =
            client.watch(&name.path()).recursive().with_value().capacity(EVENT_QUEUE_CAPACITY).await?;
        let (catalog, table) = (Catalog::default(), ShardTable::new(&name, Zxid(0)));
        Ok(Updater {
            client,
            name,
            watch,
            held: None,
            catalog,
            table,
            last: None,
            has_read: false,
            needs_reload: false,
        })
    }

    /// Returns an updater in the session with which `client` continues after `error`.
    async fn continue_after(&mut self, client: &Client, mut error: Error) -> Result<Updater> {
        let mut backoff = Backoff::default();
        loop {
            let next = client.continued_after(error).await?;
            let start = async {
                // After a restore, the instances must first register again.
                tokio::time::sleep(next.registry().restore_grace().await?).await;
                Updater::new(next, self.name.clone()).await
            };
            error = match start.await {
                Ok(updater) => return Ok(Updater { needs_reload: true, ..updater }),
                Err(error) if error.is_retryable() => Error::SessionExpired,
                Err(error) => error,
            };
            backoff.wait().await;
        }
    }

    /// Waits for a change, applies all events that have arrived, and returns the new version of the service.
    async fn step(&mut self) -> Result<Arc<View>> {
        if self.needs_reload {
            self.held = None;
            self.read_all().await?;
            self.needs_reload = false;
            return self.catch_up().await;
        }
        match self.held.take() {
            Some(event) => self.apply(event).await?,
            None => {
                let first = self.watch.next().await;
                self.handle_event(first).await?;
            }
        }
        self.catch_up().await
    }

    /// Applies the watch events that have arrived, and returns the updated service. The result never reflects
    /// only part of a transaction.
    ///
    /// To find a transaction boundary, this method sends a read request and notes the zxid of the response.
    /// The server delivers all events up to that zxid before the response. Events with a later zxid stay
    /// queued.
    async fn catch_up(&mut self) -> Result<Arc<View>> {
        loop {
            self.has_read = false;
            let applied_zxid = self.applied_zxid().await?;
            let is_current = self.watch.is_current().await;
            // Bypass tokio's cooperative scheduling budget. Otherwise the poll could return `Pending` even
            // though events are queued.
            while self.held.is_none()
                && let Some(event) = tokio::task::unconstrained(self.watch.next()).now_or_never()
            {
                match event {
                    Some(Ok(WatchEvent::Node(event))) if event.position.zxid > applied_zxid => {
                        self.held = Some(event)
                    }
                    event => self.handle_event(event).await?,
                }
            }
            if is_current && !self.has_read {
                return Ok(self.settle());
            }
            // A read in this round may have returned data that is newer than the applied events, and a
            // paused watch may have stopped within a transaction, so run another round.
            if let Some(event) = self.held.take() {
                self.apply(event).await?;
            }
        }
    }

    /// Returns the last zxid that the member has applied, by sending a read.
    async fn applied_zxid(&self) -> Result<Zxid> {
        let request = ReadRequest::Exists { path: self.name.path(), watch: None };
        match self.client.session_read(request, |response| response).await {
            Ok(response) => Ok(response.zxid),
            Err(Error::Refused { error, zxid }) if error.kind == ErrorKind::NoNode => Ok(zxid),
            Err(error) => Err(error),
        }
    }

    fn settle(&mut self) -> Arc<View> {
        self.catalog.settle();
        let known = self.catalog.service(&self.name).cloned();
        let service =
            known.unwrap_or_else(|| Arc::new(Service::empty(self.name.clone(), self.catalog.zxid())));
        let view = View {
            drains: match &self.last {
                Some(last) => last.drains.updated(&last.service, &service),
                None => Drains::of(&service),
            },
            shards: ShardMap::new(service.clone(), self.table.clone()).map(Arc::new),
            table: self.table.clone(),
            session: Liveness::of(&self.client),
            own_instances: self.client.handle.shared.own_instances.clone(),
            service,
        };
        self.last.insert(Arc::new(view)).clone()
    }

    fn put(&mut self, path: &str, data: Option<&[u8]>, stat: &Stat) {
        self.catalog.put(path, data, stat);
        self.table.put(path, data, stat);
    }

    async fn handle_event(&mut self, event: Option<Result<WatchEvent>>) -> Result<()> {
        match event.unwrap_or(Err(Error::Closed))? {
            WatchEvent::Node(event) => self.apply(event).await,
            WatchEvent::Gap(_) => self.read_all().await,
        }
    }

    async fn apply(&mut self, event: NodeEvent) -> Result<()> {
        match (event.kind, event.value) {
            (EventKind::NodeDeleted, _) => {
                self.catalog.remove(&event.path, event.position.zxid);
                self.table.remove(&event.path, &event.stat, event.position.zxid);
            }
            (EventKind::NodeCreated | EventKind::NodeDataChanged, Some(Value::Kept(data))) => {
                self.put(&event.path, data.as_deref(), &event.stat);
            }
            (EventKind::NodeCreated | EventKind::NodeDataChanged, _) => {
                self.catalog.touch(&event.path, event.position.zxid);
                self.read(&event.path).await?;
            }
            (EventKind::NodeChildrenChanged, _) => {}
        }
        Ok(())
    }

    /// Reads the whole service again.
    async fn read_all(&mut self) -> Result<()> {
        self.read_service().await?;
        self.read_shards().await
    }

    async fn read_shards(&mut self) -> Result<()> {
        let mut queues = self.table.count().map(Queue::all).unwrap_or_default();
        let (mut limit, mut backoff) = (SHARDS_PER_READ, Backoff::default());
        while !queues.is_empty() {
            let start = queues.len().saturating_sub(limit);
            let request =
                ReadRequest::Multi(queues[start..].iter().map(|queue| self.table.listing(*queue)).collect());
            match self.client.session_read(request, read_result).await {
                Ok(ReadResult::Multi(results)) if start + results.len() == queues.len() => {
                    for (queue, result) in queues.drain(start..).zip(results) {
                        self.table
                            .put_listing(queue, result)
                            .map_err(|error| self.client.registry().rejected(error))?;
                    }
                }
                Ok(other) => return Err(unexpected(&other)),
                Err(error) if error.kind() == ErrorKind::TooLarge && limit > 1 => limit /= 2,
                // Under a rate quota, a load that started over would never finish.
                Err(error) if error.kind() == ErrorKind::Throttled => backoff.wait().await,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn read_service(&mut self) -> Result<()> {
        self.catalog = Catalog::default();
        self.table = ShardTable::new(&self.name, self.client.last_zxid());
        self.has_read = true;
        let service = self.name.path();
        self.read(&service).await?;
        // The service's direct children are its policy and the parents of its instances and imports.
        self.read_children(&service).await?;
        self.read(&self.name.routes_path()).await?;
        self.read(&self.name.keys_path()).await?;
        self.read(&self.name.identity_path()).await?;
        let local = self.read_children(&self.name.instances_path()).await?;
        let imported = self.read_children(&format!("{service}/imports")).await?;
        match local.max(imported) {
            Listing::Denied => Err(Error::Refused {
                error: Rejection::new(ErrorKind::NoAuth, service),
                zxid: self.client.last_zxid(),
            }),
            Listing::Empty | Listing::Readable => Ok(()),
        }
    }

    async fn read_children(&mut self, parent: &str) -> Result<Listing> {
        let mut listing = Listing::Empty;
        let mut after: Option<String> = None;
        loop {
            let mut list = self.client.list(parent).with_stat().with_data().limit(PAGE_SIZE);
            if let Some(after) = &after {
                list = list.after(after);
            }
            let Some(list) = if_exists(list.consistency(Consistency::Session).await)? else {
                return Ok(listing);
            };
            after = list.children.last().map(|child| child.name.clone());
            for child in list.children {
                listing = listing.max(if child.stat.is_some() { Listing::Readable } else { Listing::Denied });
                let stat = child.stat.unwrap_or_default();
                self.put(&format!("{parent}/{}", child.name), child.data.as_deref(), &stat);
            }
            if !list.more {
                return Ok(listing);
            }
        }
    }

    async fn read(&mut self, path: &str) -> Result<()> {
        self.has_read = true;
        if let Some(node) = if_exists(self.client.get(path).consistency(Consistency::Session).await)? {
            self.put(path, node.data.as_deref(), &node.stat);
        }
        Ok(())
    }
}
