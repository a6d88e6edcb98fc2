//! Exports local service instances and configuration to linked clusters. Changes are collected at most once
//! per second.
//!
//! An importer receives what is exported to it and what its identities may read. Both are checked for as long
//! as its stream lives, and whatever it may no longer read is sent as removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::access::acl::{AclEntry, Identity, Permissions};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Create, Operation};
use quorate_core::operations::request::Consistency;
use quorate_core::registry::names::check_label;
use quorate_core::registry::plan::with_modes;
use quorate_core::registry::{Entry, Service, ServiceName, configuration};
use quorate_core::tree::znode::CreateMode;
use quorate_proto::v1;
use tokio::time::{Instant, sleep_until};

use super::acceptance::Item;
use super::send_queue::{SendQueue, Update, service_version};
use super::{Links, cluster_text, digest};
use crate::directory::subscribers::Subscriber;

/// Minimum interval between two comparisons of the exports with what an importer has.
const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between two messages. An empty message serves as a heartbeat.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How often the importing cluster's permission to read unchanged services is checked again. This is needed
/// because a change of a role or an ACL does not change a service's version.
const RECHECK_INTERVAL: Duration = Duration::from_secs(4);

impl Links {
    /// Allows the linked cluster named `to` to import `service`. With `stop`, revokes that permission.
    ///
    /// # Errors
    /// The write fails, for example with `NoAuth` if `identities` lack permission.
    pub async fn export(
        &self,
        service: &ServiceName,
        to: &str,
        stop: bool,
        identities: &[Identity],
    ) -> Result<(), Error> {
        check_label("to", to)?;
        let path = service.export_path(to);
        if stop {
            self.writer.directory.wait_fresh(Consistency::Linearizable).await?;
            let exports = self.exports();
            self.revoke_export(path, identities).await?;
            let is_exported = exports.values().any(|services| services.contains(service));
            let is_readable = self.writer.directory.check_readable(service, identities).is_ok();
            return match is_exported && is_readable && !exports.contains_key(to) {
                true => Err(unknown_importer(&service.to_string(), to)),
                false => Ok(()),
            };
        }
        self.coordinator()
            .writes()
            .create_missing_nodes(with_modes(&service.export_parents()), identities)
            .await?;
        let create = Create { path, data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
        match self.writer.committer().write(identities, None, &Operation::Create(create), None).await {
            Err(error) if error.kind != ErrorKind::NodeExists => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the exported services, keyed by the name of the importing cluster.
    pub fn exports(&self) -> BTreeMap<String, Vec<ServiceName>> {
        let mut exports: BTreeMap<String, Vec<ServiceName>> = BTreeMap::new();
        self.writer.directory.with_catalog(|catalog| {
            for (service, to) in catalog.all_exports() {
                exports.entry(to.to_owned()).or_default().push(service.clone());
            }
        });
        exports
    }
}

/// Returns the error for a request to stop exporting the service or configuration prefix `exported` to the
/// cluster `to`, which has no exports at all. The operator has probably misspelt the cluster's name.
/// Reporting success would hide that the data is still exported to the intended cluster.
pub(super) fn unknown_importer(exported: &str, to: &str) -> Error {
    let detail = format!(
        "no export to {to} exists, so nothing was stopped; {exported} is still exported to another \
         cluster: check the cluster name with `quorate link list`"
    );
    Error::new(ErrorKind::NoNode, detail)
}

/// The exporting side of one stream to a linked cluster. It computes the changes to send.
#[derive(Debug)]
pub struct ExportStream {
    links: Links,
    name: String,
    identities: Vec<Identity>,
    /// What the importer had when the stream started. Empty after the first comparison.
    known: BTreeMap<Item, Known>,
    is_incremental: bool,
    queue: SendQueue,
    /// For each exported service, its version and the part that the importer may see, as last computed. That
    /// part is `None` if the importer may read nothing of the service.
    views: BTreeMap<ServiceName, (Zxid, Option<View>)>,
    /// The configuration values that the importing cluster has, by name. Each has its version, and a flag
    /// that is set if some clients of this cluster may not read the value.
    sent_values: BTreeMap<String, (Zxid, bool)>,
    registry: Subscriber,
    /// The number of services and values that are exported to the importer, but that it may not read.
    withheld: u32,
    /// The zxid of the restore, if the last comparison was in its grace period.
    restored: Option<Zxid>,
    is_synced: bool,
    opened: Instant,
    compared: Option<Instant>,
    rechecked: Instant,
}

/// Identifies the copy of a service or a value that an importer has.
#[derive(Debug)]
struct Known {
    version: u64,
    /// Importers up to release 0.3.0 send no digest.
    digest: Option<u64>,
}

impl Known {
    fn matches(&self, version: Zxid, digest: impl FnOnce() -> u64) -> bool {
        self.digest.map_or(version.0 > 0 && self.version == version.0, |known| known == digest())
    }
}

/// What an importer may see of a service.
#[derive(Clone, Debug, PartialEq)]
struct View {
    /// The local instances that the importer may read.
    instances: Vec<Arc<Entry>>,
    /// Whether some clients of this cluster may not read the service or some of `instances`.
    is_restricted: bool,
    /// Whether `instances` has all of the service's local instances, with none hidden from the importer.
    is_complete: bool,
}

impl ExportStream {
    /// Starts a stream for the linked cluster that has sent `request`.
    ///
    /// # Errors
    /// `BadArguments` if the request has an invalid service name.
    pub fn new(
        links: Links,
        request: v1::FollowRequest,
        identities: Vec<Identity>,
    ) -> Result<ExportStream, Error> {
        let mut known = BTreeMap::new();
        // Copies from another cluster, or from before a restore (which changes the id), are sent again.
        if request.known_cluster_id == cluster_text(links.coordinator().view().link_id()) {
            for v1::ServiceVersion { namespace, service, version, digest } in request.known {
                known.insert(
                    Item::Service(ServiceName::new(&namespace, &service)?),
                    Known { version, digest },
                );
            }
            for v1::ValueVersion { name, version, digest } in request.known_values {
                known.insert(Item::Value(name), Known { version, digest });
            }
        }
        Ok(ExportStream {
            registry: links.writer.directory.follow_all(),
            links,
            name: request.name,
            identities,
            known,
            is_incremental: request.incremental,
            queue: SendQueue::new(request.incremental),
            views: BTreeMap::new(),
            sent_values: BTreeMap::new(),
            withheld: 0,
            restored: None,
            is_synced: false,
            opened: Instant::now(),
            compared: None,
            rechecked: Instant::now(),
        })
    }

    /// Builds the next message. Call this only when the connection has room, so that the message has the newest
    /// state. It has no updates if nothing changes within the heartbeat interval.
    ///
    /// # Errors
    /// This member cannot reach a quorum, so its data may be stale.
    pub async fn next(&mut self) -> Result<v1::FollowResponse, Error> {
        if let Some(compared) = self.compared.filter(|_| self.queue.is_empty()) {
            sleep_until(compared + SEND_INTERVAL).await;
            tokio::select! {
                () = self.registry.changed() => {}
                () = sleep_until(compared + HEARTBEAT_INTERVAL) => {}
            }
        }
        // tonic would otherwise collect many messages before it sends the first.
        tokio::task::yield_now().await;
        if self.compared.is_none_or(|compared| compared.elapsed() >= SEND_INTERVAL) {
            self.compare().await?;
        }
        let (updates, coordinator) = (self.queue.pop(), self.links.coordinator());
        let sent_until = self.queue.sent_until(self.compared);
        let is_nothing_shared =
            self.sent_values.is_empty() && self.views.values().all(|(_, view)| view.is_none());
        let restored_from = coordinator.view().with_state(|state| state.cluster().ancestors.last().copied());
        Ok(v1::FollowResponse {
            cluster_id: cluster_text(coordinator.view().link_id()),
            former_cluster_ids: coordinator.view().former_link_ids().into_iter().map(cluster_text).collect(),
            restored_from: restored_from.map(cluster_text).unwrap_or_default(),
            restored_zxid: self.restored.unwrap_or_default().0,
            time_ms: coordinator.view().cluster_time().0,
            sent_ms: Some(self.opened.elapsed().as_millis() as u64),
            backlog_ms: sent_until.unwrap_or(self.opened).elapsed().as_millis() as u64,
            complete: sent_until.is_some() && !std::mem::replace(&mut self.is_synced, true),
            withheld: self.withheld,
            denied: self.withheld > 0 && is_nothing_shared,
            ..updates
        })
    }

    /// Queues what has changed since the last comparison.
    async fn compare(&mut self) -> Result<(), Error> {
        self.registry.take();
        self.links.writer.directory.wait_fresh(Consistency::Linearizable).await?;
        (self.withheld, self.restored) =
            (0, self.links.writer.directory.restore_grace().map(|grace| grace.zxid));
        self.compare_services().await;
        self.compare_values();
        std::mem::take(&mut self.known).into_keys().for_each(|item| self.queue.remove(item));
        self.compared = Some(Instant::now());
        Ok(())
    }

    async fn compare_services(&mut self) {
        let services: Vec<Arc<Service>> = self
            .links
            .writer
            .directory
            .with_catalog(|catalog| catalog.exported(&self.name).cloned().collect());
        // A change of a role or an ACL does not change the version of a service.
        let is_recheck_due = self.rechecked.elapsed() >= RECHECK_INTERVAL;
        if is_recheck_due {
            self.rechecked = Instant::now();
        }
        let mut before = std::mem::take(&mut self.views);
        let shared = before.iter().filter(|(_, (_, view))| view.is_some()).map(|(name, _)| name);
        let mut removed: BTreeSet<ServiceName> = shared.cloned().collect();
        for service in services {
            let (name, version) = (service.name().clone(), service.version());
            let view = match before.remove(&name) {
                Some((checked, view)) if checked == version && !is_recheck_due => view,
                sent => {
                    let view = self.view(&service);
                    // Skip versions that leave the view unchanged, such as a change of the policy or of imports.
                    let sent = sent.and_then(|(_, sent)| sent);
                    if let Some(view) = view.as_ref().filter(|view| sent.as_ref() != Some(view)) {
                        self.queue_service(&name, version, view);
                    }
                    tokio::task::coop::consume_budget().await;
                    view
                }
            };
            match view {
                Some(_) => drop(removed.remove(&name)),
                None => self.withheld += 1,
            }
            self.views.insert(name, (version, view));
        }
        removed.into_iter().for_each(|name| self.queue.remove(Item::Service(name)));
    }

    fn queue_service(&mut self, name: &ServiceName, version: Zxid, view: &View) {
        // A version does not identify a partial view, so the importer must not resume from it.
        let (item, version) = (Item::Service(name.clone()), if view.is_complete { version } else { Zxid(0) });
        let digest =
            || digest::of_instances(view.instances.iter().map(|entry| (&entry.instance, entry.changed.0)));
        let header = v1::ExportedService {
            service: Some(service_version(name, version)),
            unchanged: self.known.remove(&item).is_some_and(|known| known.matches(version, digest)),
            restricted: view.is_restricted,
            // During the grace period, the importer has more instances than it was sent.
            incremental: self.is_incremental && self.restored.is_none(),
            ..Default::default()
        };
        self.queue.put(item, Update::Service(header, view.instances.clone()), self.compared);
    }

    /// Returns what the importer may see of a service, or `None` if it may read nothing of it.
    fn view(&self, service: &Service) -> Option<View> {
        let (coordinator, name) = (self.links.coordinator(), service.name());
        let roles_permit = |identities| {
            coordinator.authorizer().roles_permit(&name.instances_path(), Permissions::READ, identities)
        };
        let mut view = View { instances: Vec::new(), is_restricted: !roles_permit(&[]), is_complete: true };
        for entry in service.entries().iter().filter(|entry| !entry.is_imported()) {
            let path = entry.path(name);
            // An instance that was just removed is omitted. The service's next version reports the removal.
            match self.may_read(&path, &self.identities) {
                Some(true) => {
                    view.is_restricted = view.is_restricted || self.may_read(&path, &[]) == Some(false);
                    view.instances.push(entry.clone());
                }
                Some(false) => view.is_complete = false,
                None => {}
            }
        }
        let is_readable = !view.instances.is_empty() || view.is_complete && roles_permit(&self.identities);
        is_readable.then_some(view)
    }

    fn compare_values(&mut self) {
        let before = std::mem::take(&mut self.sent_values);
        for (name, version) in self.links.values_for(&self.name) {
            let path = format!("{}/{name}", configuration::ROOT);
            if self.may_read(&path, &self.identities) == Some(false) {
                self.withheld += 1;
                continue;
            }
            let is_restricted = self.may_read(&path, &[]) == Some(false);
            if before.get(&name) != Some(&(version, is_restricted)) {
                let Some(value) = self.links.value(&name, &self.identities, is_restricted) else { continue };
                let (item, digest) = (Item::Value(name.clone()), || digest::of_revisions(&value.revisions));
                let unchanged =
                    self.known.remove(&item).is_some_and(|known| known.matches(value.version, digest));
                let revisions = value.revisions.into_iter().filter(|_| !unchanged);
                let update = v1::ExportedValue {
                    value: Some(v1::ValueVersion {
                        name: name.clone(),
                        version: value.version.0,
                        digest: None,
                    }),
                    revisions: revisions
                        .map(|(revision, data)| v1::ValueRevision { revision, data })
                        .collect(),
                    unchanged,
                    restricted: is_restricted,
                    continued: false,
                };
                self.queue.put(item, Update::Value(update), self.compared);
            }
            self.sent_values.insert(name, (version, is_restricted));
        }
        let removed = before.into_keys().filter(|name| !self.sent_values.contains_key(name));
        removed.for_each(|name| self.queue.remove(Item::Value(name)));
    }

    /// Returns whether these identities may read a node, or `None` if it does not exist.
    fn may_read(&self, path: &str, identities: &[Identity]) -> Option<bool> {
        self.links
            .coordinator()
            .view()
            .with_state(|state| state.permits_path(path, Permissions::READ, identities))
    }
}
