//! Exports local service instances and configuration to linked clusters. Changes are sent at most once per
//! second.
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
use quorate_core::registry::{Entry, Service, ServiceName, configuration};
use quorate_core::tree::znode::CreateMode;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, sleep_until};

use super::Links;
use super::values::Value;
use crate::directory::RegistryChange;

/// Minimum interval between two messages to an importer.
const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between two messages. An empty message serves as a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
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
            self.discovery.wait_directory(Consistency::Linearizable).await?;
            let exports = self.exports();
            self.revoke_export(path, identities).await?;
            let is_exported = exports.values().any(|services| services.contains(service));
            let is_readable = self.discovery.check_readable(service, identities).is_ok();
            return match is_exported && is_readable && !exports.contains_key(to) {
                true => Err(unknown_importer(&service.to_string(), to)),
                false => Ok(()),
            };
        }
        self.discovery.create_parents(service.export_parents(), identities).await?;
        let create = Create { path, data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
        match self.coordinator().write(identities.to_vec(), Operation::Create(create), None).await?.result {
            Err(error) if error.kind != ErrorKind::NodeExists => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the exported services, keyed by the name of the importing cluster.
    pub fn exports(&self) -> BTreeMap<String, Vec<ServiceName>> {
        let mut exports: BTreeMap<String, Vec<ServiceName>> = BTreeMap::new();
        self.discovery.with_catalog(|catalog| {
            for service in catalog.services() {
                for to in catalog.exports(service.name()) {
                    exports.entry(to.to_owned()).or_default().push(service.name().clone());
                }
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
    /// The versions that the importer already had when the stream started. `None` once the first batch has
    /// been computed.
    known: Option<Known>,
    /// For each exported service, its version and the part that the importer may see, as last computed. That
    /// part is `None` if the importer may read nothing of the service.
    views: BTreeMap<ServiceName, (Zxid, Option<View>)>,
    /// The configuration values that the importing cluster has, by name. Each has its version, and a flag
    /// that is set if some clients of this cluster may not read the value.
    sent_values: BTreeMap<String, (Zxid, bool)>,
    notifications: broadcast::Receiver<RegistryChange>,
    last: Instant,
    rechecked: Instant,
}

/// The versions of the services and values that an importer has.
#[derive(Debug, Default)]
struct Known {
    services: BTreeMap<ServiceName, Zxid>,
    values: BTreeMap<String, Zxid>,
}

/// What an importer may see of a service.
#[derive(Clone, Debug, PartialEq)]
pub struct View {
    /// The local instances that the importer may read.
    pub instances: Vec<Arc<Entry>>,
    /// Whether some clients of this cluster may not read the service or some of `instances`.
    pub is_restricted: bool,
    /// Whether `instances` has all of the service's local instances, with none hidden from the importer.
    is_complete: bool,
}

/// One batch of changes for an importer.
#[derive(Debug, Default)]
pub struct Exported {
    /// New and changed services.
    pub put: Vec<(ServiceName, Zxid, View)>,
    /// Services whose current version the importing cluster already has. The flag is set if some clients of
    /// this cluster may not read the service or some of its instances. Only a stream's first batch fills this
    /// list.
    pub unchanged: Vec<(ServiceName, Zxid, bool)>,
    /// Services that this importer may no longer import.
    pub removed: Vec<ServiceName>,
    /// New and changed configuration values.
    pub values: Vec<(String, Value)>,
    /// Configuration values whose current version the importing cluster already has. The flag is set if some
    /// clients of this cluster may not read the value. Only a stream's first batch fills this list.
    pub unchanged_values: Vec<(String, Zxid, bool)>,
    /// Configuration values that this importer may no longer import.
    pub removed_values: Vec<String>,
    /// The number of services and values that are exported to the importer, but that it may not read.
    pub withheld: usize,
    /// Whether services or values are exported to the importing cluster, but it lacks permission to read any
    /// of them.
    pub is_denied: bool,
}

impl ExportStream {
    /// Starts a stream for the linked cluster `name`, which already has the given versions of services and
    /// values.
    pub fn new(
        links: Links,
        name: String,
        identities: Vec<Identity>,
        services: BTreeMap<ServiceName, Zxid>,
        values: BTreeMap<String, Zxid>,
    ) -> ExportStream {
        ExportStream {
            notifications: links.discovery.subscribe_all(),
            links,
            name,
            identities,
            known: Some(Known { services, values }),
            views: BTreeMap::new(),
            sent_values: BTreeMap::new(),
            last: Instant::now(),
            rechecked: Instant::now(),
        }
    }

    /// Returns the next batch of changes. The batch is empty if nothing changes within the heartbeat
    /// interval.
    ///
    /// # Errors
    /// This member cannot reach a quorum, so its data may be stale.
    pub async fn next(&mut self) -> Result<Exported, Error> {
        if self.known.is_none() {
            sleep_until(self.last + SEND_INTERVAL).await;
            tokio::select! {
                // Ignore the result: a `Lagged` error also means that something has changed.
                _ = self.notifications.recv() => {}
                () = sleep(HEARTBEAT_INTERVAL - SEND_INTERVAL) => {}
            }
            while self.notifications.try_recv().is_ok() {}
        }
        self.links.discovery.wait_directory(Consistency::Linearizable).await?;
        self.last = Instant::now();
        let (mut exported, known) = (Exported::default(), self.known.take().unwrap_or_default());
        self.compare_services(&mut exported, known.services).await;
        self.compare_values(&mut exported, known.values);
        let is_nothing_shared =
            self.sent_values.is_empty() && self.views.values().all(|(_, view)| view.is_none());
        exported.is_denied = exported.withheld > 0 && is_nothing_shared;
        Ok(exported)
    }

    async fn compare_services(&mut self, exported: &mut Exported, known: BTreeMap<ServiceName, Zxid>) {
        let services: Vec<Arc<Service>> =
            self.links.discovery.with_catalog(|catalog| catalog.exported(&self.name).cloned().collect());
        // A change of a role or an ACL does not change the version of a service.
        let is_recheck_due = self.rechecked.elapsed() >= RECHECK_INTERVAL;
        if is_recheck_due {
            self.rechecked = Instant::now();
        }
        let mut before = std::mem::take(&mut self.views);
        let shared = before.iter().filter(|(_, (_, view))| view.is_some()).map(|(name, _)| name);
        let mut removed: BTreeSet<ServiceName> = shared.chain(known.keys()).cloned().collect();
        for service in services {
            let (name, version) = (service.name().clone(), service.version());
            let view = match before.remove(&name) {
                Some((checked, view)) if checked == version && !is_recheck_due => view,
                sent => {
                    let view = self.view(&service);
                    match &view {
                        Some(view) if view.is_complete && known.get(&name) == Some(&version) => {
                            exported.unchanged.push((name.clone(), version, view.is_restricted));
                        }
                        // Skip versions that leave the view unchanged, such as a change of the policy or of imports.
                        Some(view) if sent.as_ref().and_then(|(_, sent)| sent.as_ref()) != Some(view) => {
                            // A version does not identify a partial view, so the importer must not resume from it.
                            let version = if view.is_complete { version } else { Zxid(0) };
                            exported.put.push((name.clone(), version, view.clone()));
                        }
                        _ => {}
                    }
                    tokio::task::coop::consume_budget().await;
                    view
                }
            };
            match view {
                Some(_) => drop(removed.remove(&name)),
                None => exported.withheld += 1,
            }
            self.views.insert(name, (version, view));
        }
        exported.removed = removed.into_iter().collect();
    }

    /// Returns what the importer may see of a service, or `None` if it may read nothing of it.
    fn view(&self, service: &Service) -> Option<View> {
        let (coordinator, name) = (self.links.coordinator(), service.name());
        let roles_permit =
            |identities| coordinator.roles_permit(&name.instances_path(), Permissions::READ, identities);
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

    fn compare_values(&mut self, exported: &mut Exported, known: BTreeMap<String, Zxid>) {
        let before = std::mem::take(&mut self.sent_values);
        for (name, version) in self.links.values_for(&self.name) {
            let path = format!("{}/{name}", configuration::ROOT);
            if self.may_read(&path, &self.identities) == Some(false) {
                exported.withheld += 1;
                continue;
            }
            let is_restricted = self.may_read(&path, &[]) == Some(false);
            if known.get(&name) == Some(&version) {
                exported.unchanged_values.push((name.clone(), version, is_restricted));
            } else if before.get(&name) != Some(&(version, is_restricted)) {
                let Some(value) = self.links.value(&name, &self.identities, is_restricted) else { continue };
                exported.values.push((name.clone(), value));
            }
            self.sent_values.insert(name, (version, is_restricted));
        }
        let had = before.into_keys().chain(known.into_keys());
        exported.removed_values = had.filter(|name| !self.sent_values.contains_key(name)).collect();
    }

    /// Returns whether these identities may read a node, or `None` if it does not exist.
    fn may_read(&self, path: &str, identities: &[Identity]) -> Option<bool> {
        self.links.coordinator().with_state(|state| state.permits_path(path, Permissions::READ, identities))
    }
}
