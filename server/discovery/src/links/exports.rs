//! What linked clusters import from here: services' own instances, and configuration. Changes are told once a second at most.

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
use crate::directory::News;

/// The time between two messages that bring something.
const PACE: Duration = Duration::from_secs(1);
/// A message comes at least so often, which shows that this cluster lives.
const SILENCE: Duration = Duration::from_secs(2);

impl Links {
    /// Lets the cluster that links itself as `to` import a service, or no longer.
    ///
    /// # Errors
    /// Those of any write, as this caller.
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
            return self.withdraw(path, identities).await;
        }
        self.discovery.make_parents(service.export_parents(), identities).await?;
        let create = Create { path, data: None, acl: AclEntry::open(), mode: CreateMode::Persistent };
        match self.coordinator.write(identities.to_vec(), Operation::Create(create), None).await?.result {
            Err(error) if error.kind != ErrorKind::NodeExists => Err(error),
            _ => Ok(()),
        }
    }

    /// Which services each linked cluster may import, by its name.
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

/// A linked cluster that follows.
#[derive(Debug)]
pub struct Importer {
    links: Links,
    name: String,
    identities: Vec<Identity>,
    /// What it has.
    told: BTreeMap<ServiceName, Told>,
    told_values: BTreeMap<String, Zxid>,
    news: broadcast::Receiver<News>,
    last: Option<Instant>,
}

/// A service as an importer has it.
#[derive(Debug, Default)]
struct Told {
    version: Zxid,
    /// `None` if it had them before it called.
    instances: Option<Vec<Arc<Entry>>>,
}

/// What changed for an importer.
#[derive(Debug, Default)]
pub struct Exported {
    /// New and changed services, with those of their own instances that it may see.
    pub put: Vec<(ServiceName, Zxid, Vec<Arc<Entry>>)>,
    /// Services that it has as they are. Told at first only.
    pub unchanged: Vec<(ServiceName, Zxid)>,
    /// No longer for it.
    pub removed: Vec<ServiceName>,
    /// The same of configuration values.
    pub values: Vec<(String, Value)>,
    /// Told at first only.
    pub unchanged_values: Vec<(String, Zxid)>,
    /// No longer for it.
    pub removed_values: Vec<String>,
}

impl Importer {
    /// The cluster that links itself as `name` and has these versions.
    pub fn new(
        links: Links,
        name: String,
        identities: Vec<Identity>,
        versions: BTreeMap<ServiceName, Zxid>,
        told_values: BTreeMap<String, Zxid>,
    ) -> Importer {
        let told = versions.into_iter().map(|(name, version)| (name, Told { version, instances: None }));
        let told = told.collect();
        let news = links.discovery.follow_all();
        Importer { links, name, identities, told, told_values, news, last: None }
    }

    /// Waits for changes, but not for long.
    ///
    /// # Errors
    /// This member has no quorum, so what it knows may be old.
    pub async fn next(&mut self) -> Result<Exported, Error> {
        if let Some(last) = self.last {
            sleep_until(last + PACE).await;
            tokio::select! {
                // That some were missed is news, too.
                _ = self.news.recv() => {}
                () = sleep(SILENCE - PACE) => {}
            }
            while self.news.try_recv().is_ok() {}
        }
        self.links.discovery.wait_directory(Consistency::Linearizable).await?;
        let is_first = self.last.replace(Instant::now()).is_none();
        let services: Vec<Arc<Service>> =
            self.links.discovery.with_catalog(|catalog| catalog.exported(&self.name).cloned().collect());
        let mut exported = Exported::default();
        let names: BTreeSet<&ServiceName> = services.iter().map(|service| service.name()).collect();
        exported.removed = self.told.keys().filter(|name| !names.contains(name)).cloned().collect();
        for name in &exported.removed {
            self.told.remove(name);
        }
        for service in &services {
            let (name, version) = (service.name().clone(), service.version());
            let told = self.told.entry(name.clone()).or_default();
            if told.version == version {
                if is_first {
                    exported.unchanged.push((name, version));
                }
                continue;
            }
            told.version = version;
            let own = service.entries().iter().filter(|entry| !entry.is_imported());
            let visible = self.links.discovery.visible(&name, own, &self.identities);
            let visible: Vec<Arc<Entry>> = visible.into_iter().cloned().collect();
            // The policy changed, say, or what this cluster imports itself.
            if told.instances.as_ref() != Some(&visible) {
                told.instances = Some(visible.clone());
                exported.put.push((name, version, visible));
            }
        }
        self.compare_values(&mut exported, is_first);
        Ok(exported)
    }

    fn compare_values(&mut self, exported: &mut Exported, is_first: bool) {
        let now = self.links.values_for(&self.name);
        exported.removed_values =
            self.told_values.keys().filter(|name| !now.contains_key(*name)).cloned().collect();
        self.told_values.retain(|name, _| now.contains_key(name));
        for (name, version) in now {
            if self.told_values.get(&name) == Some(&version) {
                if is_first {
                    exported.unchanged_values.push((name, version));
                }
            } else if let Some(value) = self.links.value(&name, &self.identities) {
                self.told_values.insert(name.clone(), value.version);
                exported.values.push((name, value));
            }
        }
    }
}
