//! Exports local service instances and configuration to linked clusters. Changes are sent at most once per
//! second.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::acl::{AclEntry, Identity};
use quorate_core::command::{Create, Operation};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::registry::names::check_label;
use quorate_core::registry::{Entry, Service, ServiceName};
use quorate_core::request::Consistency;
use quorate_core::znode::CreateMode;
use tokio::sync::broadcast;
use tokio::time::{Instant, sleep, sleep_until};

use super::Links;
use super::values::Value;
use crate::directory::RegistryChange;

/// Minimum interval between two messages to an importer.
const SEND_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between two messages. An empty message serves as a heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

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
            return self.revoke_export(path, identities).await;
        }
        self.discovery.create_parents(service.export_parents(), identities).await?;
        let create = Create { path, data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
        match self.coordinator.write(identities.to_vec(), Operation::Create(create), None).await?.result {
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

/// The exporting side of one stream to a linked cluster. It computes the changes to send.
#[derive(Debug)]
pub struct ExportStream {
    links: Links,
    name: String,
    identities: Vec<Identity>,
    /// The services that the importer already has.
    sent: BTreeMap<ServiceName, SentService>,
    sent_values: BTreeMap<String, Zxid>,
    notifications: broadcast::Receiver<RegistryChange>,
    last: Option<Instant>,
}

/// The state of a service as last sent to the importer.
#[derive(Debug, Default)]
struct SentService {
    version: Zxid,
    /// The instances last sent. `None` if the importer received this version before it opened this stream.
    instances: Option<Vec<Arc<Entry>>>,
}

/// One batch of changes for an importer.
#[derive(Debug, Default)]
pub struct Exported {
    /// New and changed services, with the local instances that the importer may read.
    pub put: Vec<(ServiceName, Zxid, Vec<Arc<Entry>>)>,
    /// Services whose current version the importer already has. Set only in the first batch.
    pub unchanged: Vec<(ServiceName, Zxid)>,
    /// Services that are no longer exported to this importer.
    pub removed: Vec<ServiceName>,
    /// New and changed configuration values.
    pub values: Vec<(String, Value)>,
    /// Configuration values whose current version the importer already has. Set only in the first batch.
    pub unchanged_values: Vec<(String, Zxid)>,
    /// Configuration values that are no longer exported to this importer.
    pub removed_values: Vec<String>,
}

impl ExportStream {
    /// Starts a stream for the linked cluster `name`, which already has the given versions of services and
    /// values.
    pub fn new(
        links: Links,
        name: String,
        identities: Vec<Identity>,
        versions: BTreeMap<ServiceName, Zxid>,
        sent_values: BTreeMap<String, Zxid>,
    ) -> ExportStream {
        let sent =
            versions.into_iter().map(|(name, version)| (name, SentService { version, instances: None }));
        let sent = sent.collect();
        let notifications = links.discovery.subscribe_all();
        ExportStream { links, name, identities, sent, sent_values, notifications, last: None }
    }

    /// Returns the next batch of changes. The batch is empty if nothing changes within the heartbeat
    /// interval.
    ///
    /// # Errors
    /// This member cannot reach a quorum, so its data may be stale.
    pub async fn next(&mut self) -> Result<Exported, Error> {
        if let Some(last) = self.last {
            sleep_until(last + SEND_INTERVAL).await;
            tokio::select! {
                // Ignore the result: a `Lagged` error also means that something has changed.
                _ = self.notifications.recv() => {}
                () = sleep(HEARTBEAT_INTERVAL - SEND_INTERVAL) => {}
            }
            while self.notifications.try_recv().is_ok() {}
        }
        self.links.discovery.wait_directory(Consistency::Linearizable).await?;
        let is_first = self.last.replace(Instant::now()).is_none();
        let services: Vec<Arc<Service>> =
            self.links.discovery.with_catalog(|catalog| catalog.exported(&self.name).cloned().collect());
        let mut exported = Exported::default();
        let names: BTreeSet<&ServiceName> = services.iter().map(|service| service.name()).collect();
        exported.removed = self.sent.keys().filter(|name| !names.contains(name)).cloned().collect();
        for name in &exported.removed {
            self.sent.remove(name);
        }
        for service in &services {
            let (name, version) = (service.name().clone(), service.version());
            let sent = self.sent.entry(name.clone()).or_default();
            if sent.version == version {
                if is_first {
                    exported.unchanged.push((name, version));
                }
                continue;
            }
            sent.version = version;
            let own = service.entries().iter().filter(|entry| !entry.is_imported());
            let visible = self.links.discovery.visible(&name, own, &self.identities);
            let visible: Vec<Arc<Entry>> = visible.into_iter().cloned().collect();
            // Skip versions that leave the exported instances unchanged, such as a change of the policy or of
            // imports.
            if sent.instances.as_ref() != Some(&visible) {
                sent.instances = Some(visible.clone());
                exported.put.push((name, version, visible));
            }
        }
        self.compare_values(&mut exported, is_first);
        Ok(exported)
    }

    fn compare_values(&mut self, exported: &mut Exported, is_first: bool) {
        let now = self.links.values_for(&self.name);
        exported.removed_values =
            self.sent_values.keys().filter(|name| !now.contains_key(*name)).cloned().collect();
        self.sent_values.retain(|name, _| now.contains_key(name));
        for (name, version) in now {
            if self.sent_values.get(&name) == Some(&version) {
                if is_first {
                    exported.unchanged_values.push((name, version));
                }
            } else if let Some(value) = self.links.value(&name, &self.identities) {
                self.sent_values.insert(name.clone(), value.version);
                exported.values.push((name, value));
            }
        }
    }
}
