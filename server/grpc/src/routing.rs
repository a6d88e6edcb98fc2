//! The `Routing` service. A table and its updates are computed and encoded once for all streams that need the same one.
//!
//! A caller resumes by its table's digest. The version only says where to look for that table: a rebuilt cluster reuses
//! versions, and a table also depends on the caller's rights and on the member's release.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_coordination::client_memory::Backlog;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_core::registry::locality::Locale;
use quorate_core::registry::names::check_label;
use quorate_core::registry::{Policy, Service, ServiceName};
use quorate_discovery::Directory;
use quorate_discovery::directory::pacing::Api;
use quorate_proto::convert::routing::Table;
use quorate_proto::v1;
use quorate_runtime::weak_table::WeakTable;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::caller::{ServiceContext, to_status};
use super::large_responses::{Reply, Streamed, framed, streaming_replies};

/// The updates that a table caches. Streams that come from yet another version compute their own.
const UPDATES_MAX: usize = 8;
/// Stands for every zone that has no instance. It is no DNS label, so no instance has it.
const OTHER_ZONE: &str = "-";
/// What the pacer charges for each instance that a stream had to select or authorize, in bytes.
const INSTANCE_BYTES: usize = 256;

/// The `Routing` service.
#[derive(Debug)]
pub struct RoutingService {
    context: ServiceContext,
    tables: Arc<WeakTable<TableKey, SharedTable>>,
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
            known: request.known_version.map(Zxid).zip(request.known_digest),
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
            Ok(watch.next().await.map_err(to_status)?.map(|update| (Reply::Framed(update), watch)))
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
    tables: Arc<WeakTable<TableKey, SharedTable>>,
    /// The version and digest of the caller's table from an earlier stream.
    known: Option<(Zxid, u64)>,
    /// The table that this stream has sent last.
    sent: Option<Arc<SharedTable>>,
    /// The work that the pacer has yet to charge.
    cost: usize,
    /// How long the caller keeps the instances that it knew before a restore.
    grace: Option<Duration>,
}

impl RoutingWatch {
    /// Waits for the next update, and returns it framed. Returns `None` when the member shuts down.
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        if let Some(grace) = self.grace.take() {
            tokio::time::sleep(grace).await;
        }
        loop {
            if self.sent.is_some() {
                self.directory.pacer().wait(Api::Routing, &self.name, std::mem::take(&mut self.cost)).await;
                if self.versions.changed().await.is_err() {
                    return Ok(None);
                }
                self.directory.fan_out().admit(1).await;
            }
            let service = self.versions.borrow_and_update().clone();
            if !self.directory.may_read_all(&service, &self.identities) {
                self.cost += INSTANCE_BYTES * service.entries().len();
                if !self.directory.confirm_visible(&service, service.entries(), &self.identities)? {
                    continue;
                }
            }
            let earlier = self.sent.take();
            let shared = self.table_of(&service, earlier.as_ref().map(|earlier| earlier.table()));
            self.sent = Some(shared.clone());
            let update = match earlier {
                None => self.first_update(&shared),
                Some(earlier) if earlier.table().digest() == shared.table().digest() => continue,
                Some(earlier) => shared.update_from(Some(earlier.table())),
            };
            self.cost += update.len();
            return Ok(Some(update));
        }
    }

    /// Returns what a resuming caller lacks of `current`, or else a snapshot.
    fn first_update(&mut self, current: &SharedTable) -> Bytes {
        let Some((version, digest)) = self.known else { return current.update_from(None) };
        // This needs no history, so it also serves after a member's restart.
        if digest == current.table().digest() {
            return current.update_from(Some(current.table()));
        }
        if let Some(update) = current.updates.lock().get(&Some(digest)) {
            return update.clone();
        }
        let service = self.directory.service_at(&self.name, version).ok();
        let earlier = service.map(|service| self.table_of(&service, Some(current.table())));
        let earlier = earlier.as_ref().map(|earlier| earlier.table());
        current.update_from(earlier.filter(|earlier| earlier.digest() == digest))
    }

    /// Returns this caller's table for a version of the service. If no stream has it yet, builds it from `base`.
    fn table_of(&mut self, service: &Arc<Service>, base: Option<&Table>) -> Arc<SharedTable> {
        let policy = self.directory.visible_policy(service, &self.identities).map(|entry| &entry.policy);
        let key = TableKey::new(service, policy, &self.zone);
        let locale = key.locale.clone();
        let shared = self.tables.get_or_create(key, || SharedTable {
            _service: Arc::downgrade(service),
            table: OnceLock::new(),
            updates: Mutex::default(),
        });
        shared.table.get_or_init(|| {
            self.cost += INSTANCE_BYTES * service.entries().len();
            Table::new(service, policy, &locale, base)
        });
        shared
    }
}

/// Everything on which a table depends.
#[derive(Debug, PartialEq, Eq, Hash)]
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

/// A table with its encoded updates.
#[derive(Debug)]
struct SharedTable {
    /// Keeps the address from being reused.
    _service: Weak<Service>,
    /// Computed by the first stream, outside the lock of all tables.
    table: OnceLock<Table>,
    /// The update from each earlier table, by that table's digest, and the snapshot.
    updates: Mutex<BTreeMap<Option<u64>, Bytes>>,
}

impl SharedTable {
    fn table(&self) -> &Table {
        self.table.get().expect("a stream computes a table before it uses it")
    }

    /// Returns the update for a caller that has the `earlier` table, or none.
    fn update_from(&self, earlier: Option<&Table>) -> Bytes {
        let key = earlier.map(Table::digest);
        let mut updates = self.updates.lock();
        if let Some(update) = updates.get(&key) {
            return update.clone();
        }
        let table = self.table();
        let update =
            framed(&earlier.map_or_else(|| table.snapshot(), |earlier| table.changes_since(earlier)));
        if updates.len() < UPDATES_MAX || key.is_none() {
            updates.insert(key, update.clone());
        }
        update
    }
}
