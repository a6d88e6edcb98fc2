//! The `Routing` service. A table and its updates are computed once for all streams that need the same one.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_coordination::client_memory::Backlog;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::names::check_label;
use quorate_core::registry::{Policy, Service, ServiceName};
use quorate_discovery::Directory;
use quorate_discovery::directory::pacing::Api;
use quorate_proto::convert::routing::{changes, snapshot};
use quorate_proto::v1;
use quorate_runtime::weak_table::WeakTable;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, to_status};
use super::large_responses::{Reply, Streamed, framed_if_large, streaming_replies};

/// The updates that a table caches. Streams that come from yet another version compute their own.
const UPDATES_MAX: usize = 8;
/// Stands for every zone that has no instance. It is no DNS label, so no instance has it.
const OTHER_ZONE: &str = "-";
/// What the pacer charges for each instance of a table that a stream had to compute, in bytes.
const TARGET_COST: usize = 2048;

type Update = Reply<v1::WatchRoutingResponse>;

/// The `Routing` service.
#[derive(Debug)]
pub struct RoutingService {
    context: ServiceContext,
    tables: Arc<WeakTable<TableKey, Table>>,
}

impl RoutingService {
    pub fn new(context: ServiceContext) -> RoutingService {
        RoutingService { context, tables: Arc::default() }
    }

    async fn start(
        &self,
        request: v1::WatchRoutingRequest,
        identities: Vec<Identity>,
    ) -> Result<RoutingWatch, Error> {
        let name = ServiceName::new(&request.namespace, &request.service)?;
        if !request.zone.is_empty() {
            check_label("zone", &request.zone)?;
        }
        let directory = self.context.discovery.directory().clone();
        directory.wait_fresh(Consistency::Linearizable).await?;
        directory.check_readable(&name, &identities)?;
        let versions = directory.subscribe(&name);
        directory.check_all_visible(&name, &identities)?;
        let grace = directory.restore_grace();
        let grace = grace.filter(|grace| request.known_version.is_some_and(|known| known < grace.zxid.0));
        Ok(RoutingWatch {
            directory,
            name,
            zone: request.zone,
            identities,
            versions,
            tables: self.tables.clone(),
            sent: None,
            cost: 0,
            grace: grace.map(|grace| grace.left),
        })
    }
}

#[tonic::async_trait]
impl v1::routing_server::Routing for RoutingService {
    type WatchStream = Streamed<v1::WatchRoutingResponse>;

    async fn watch(
        &self,
        request: Request<v1::WatchRoutingRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (message, identities) = self.context.open(request, |message| &message.credentials)?;
        let watch = self.start(message, identities).await.map_err(to_status)?;
        let updates = futures_util::stream::try_unfold(watch, |mut watch| async move {
            Ok(watch.next().await.map_err(to_status)?.map(|update| (update, watch)))
        });
        Ok(streaming_replies(updates, Backlog::default()))
    }
}

/// The state of one stream.
struct RoutingWatch {
    directory: Directory,
    name: ServiceName,
    zone: String,
    identities: Vec<Identity>,
    versions: watch::Receiver<Arc<Service>>,
    tables: Arc<WeakTable<TableKey, Table>>,
    /// The table that the caller has.
    sent: Option<Arc<Table>>,
    /// The work that the pacer has yet to charge.
    cost: usize,
    /// How long the caller keeps the instances that it knew before a restore.
    grace: Option<Duration>,
}

impl RoutingWatch {
    /// Waits for the next update. Returns `None` when the member shuts down.
    async fn next(&mut self) -> Result<Option<Update>, Error> {
        let RoutingWatch { directory, identities, .. } = self;
        if let Some(grace) = self.grace.take() {
            tokio::time::sleep(grace).await;
        }
        loop {
            if self.sent.is_some() {
                directory.pacer().wait(Api::Routing, &self.name, std::mem::take(&mut self.cost)).await;
                if self.versions.changed().await.is_err() {
                    return Ok(None);
                }
            }
            let service = self.versions.borrow_and_update().clone();
            if !directory.may_read_all(&service, identities)
                && !directory.confirm_visible(&service, service.entries(), identities)?
            {
                continue;
            }
            let policy = directory.visible_policy(&service, identities).map(|entry| &entry.policy);
            let key = TableKey::new(&service, policy, &self.zone);
            let table = self.tables.get_or_create(key.clone(), || Table::new(key, &service));
            table.snapshot.get_or_init(|| {
                self.cost = TARGET_COST * service.entries().len();
                snapshot(&service, policy, &table.key.locale)
            });
            let earlier = self.sent.replace(table.clone());
            if let Some(update) = table.update_from(earlier.as_deref()) {
                return Ok(Some(update));
            }
        }
    }
}

/// Everything on which a table depends.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct TableKey {
    /// The address of the service's version in memory.
    service: usize,
    /// Distinguishes versions that have had the same address.
    version: u64,
    has_policy: bool,
    locale: Locale,
}

impl TableKey {
    fn new(service: &Arc<Service>, policy: Option<&Policy>, zone: &str) -> TableKey {
        let zone = if zone.is_empty() || !policy.is_some_and(|policy| policy.is_zone_aware) {
            ""
        } else if service.entries().iter().any(|entry| entry.instance.locality.zone == zone) {
            zone
        } else {
            // Otherwise callers could make the member hold any number of tables.
            OTHER_ZONE
        };
        TableKey {
            service: Arc::as_ptr(service).addr(),
            version: service.version().0,
            has_policy: policy.is_some(),
            locale: Locale { zone: zone.into(), ..Locale::default() },
        }
    }
}

#[derive(Debug)]
struct Table {
    key: TableKey,
    /// Keeps the address from being reused.
    _service: Weak<Service>,
    /// Computed by the first stream, outside the lock of all tables.
    snapshot: OnceLock<v1::WatchRoutingResponse>,
    /// The update from each earlier table, or from none.
    updates: Mutex<BTreeMap<Option<TableKey>, Option<Update>>>,
}

impl Table {
    fn new(key: TableKey, service: &Arc<Service>) -> Table {
        Table { key, _service: Arc::downgrade(service), snapshot: OnceLock::new(), updates: Mutex::default() }
    }

    /// Returns what a caller with the `earlier` table needs, if anything.
    fn update_from(&self, earlier: Option<&Table>) -> Option<Update> {
        let key = earlier.map(|earlier| earlier.key.clone());
        let mut updates = self.updates.lock();
        if let Some(update) = updates.get(&key) {
            return update.clone();
        }
        let message = match earlier {
            Some(earlier) => changes(earlier.snapshot.get()?, self.snapshot.get()?),
            None => self.snapshot.get().cloned(),
        };
        let update =
            message.map(|message| framed_if_large(&message).map_or(Reply::Message(message), Reply::Framed));
        if updates.len() < UPDATES_MAX || key.is_none() {
            updates.insert(key, update.clone());
        }
        update
    }
}
