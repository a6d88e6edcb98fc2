//! Applies the service updates of one stream to this cluster's imports.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::registry::{Import, Imported, Instance, ServiceName};
use quorate_proto::v1;

use super::acceptance::Item;
use super::imports::Change;
use super::record::Link;
use super::stream::{StreamError, write_error};
use super::{Links, digest};

/// The state of the service imports of one link.
#[derive(Debug, Default)]
pub(super) struct ServiceImports {
    /// The services received during the initial sync. When it completes, all other imported services are removed.
    synced: BTreeSet<ServiceName>,
    pub is_synced: bool,
    /// The services whose instances could not all be stored, each with a warning.
    pub incomplete: BTreeMap<ServiceName, String>,
    /// Whether a service must be sent again in full, which takes a new stream.
    pub needs_resync: bool,
    /// Whether some instances from before the exporter's restore are kept for its grace period.
    pub keeps_instances: bool,
    /// The services that are known to have only persistent instances, which a restore does not drop.
    persistent: BTreeSet<ServiceName>,
}

impl ServiceImports {
    /// Prepares for a new stream.
    pub fn reset(&mut self) {
        *self =
            ServiceImports { persistent: std::mem::take(&mut self.persistent), ..ServiceImports::default() };
    }

    /// Takes the service updates out of `message`, and stores them.
    pub async fn apply(
        &mut self,
        links: &Links,
        link: &Link,
        message: &mut v1::FollowResponse,
    ) -> Result<(), StreamError> {
        let cluster = u128::from_str_radix(&message.cluster_id, 16).map_err(malformed)?;
        self.needs_resync |= self.keeps_instances && message.restored_zxid == 0;
        let mut changes = BTreeMap::new();
        for mut update in std::mem::take(&mut message.services) {
            let v1::ServiceVersion { namespace, service, mut version, .. } =
                update.service.take().unwrap_or_default();
            let name = ServiceName::new(&namespace, &service).map_err(malformed)?;
            if !self.is_synced {
                self.synced.insert(name.clone());
            }
            if update.unchanged {
                continue;
            }
            let may_miss_instances = message.restored_zxid > 0 && !self.persistent.contains(&name);
            if update.instances.iter().any(|instance| instance.session_id != 0) {
                self.persistent.remove(&name);
            } else if !update.incremental && message.restored_zxid == 0 {
                self.persistent.insert(name.clone());
            }
            let acl = links.import_acl(link, &Item::Service(name.clone()), update.restricted);
            let stored = || links.stored_instances(&name, &link.name);
            let Some(mut instances) = updated(update, stored)? else {
                self.needs_resync = true;
                continue;
            };
            if may_miss_instances && keep_missing(&mut instances, stored(), message.restored_zxid) {
                (self.keeps_instances, version) = (true, 0);
            }
            let instances = instances.into_values().collect();
            changes.insert(name, Change::Put(Import { cluster, version, instances }, acl));
        }
        let known = links.imports_of(&link.name);
        let removed =
            message.removed.iter().filter_map(|one| ServiceName::new(&one.namespace, &one.service).ok());
        let completes = message.complete && !self.is_synced;
        for name in
            removed.chain(known.keys().filter(|name| completes && !self.synced.contains(name)).cloned())
        {
            self.persistent.remove(&name);
            changes.insert(name, Change::Remove);
        }
        self.is_synced |= completes;
        self.incomplete.retain(|name, _| !changes.contains_key(name));
        for (name, state) in known {
            // This also clears marks that were set while the message was in flight.
            if state.stale_since.is_some() && self.is_synced {
                changes.entry(name).or_insert(Change::Unmark);
            }
        }
        self.incomplete.extend(links.import(&link.name, changes).await.map_err(write_error)?);
        Ok(())
    }
}

/// A service's instances by id.
pub(super) type Instances = BTreeMap<String, Imported>;

/// Returns the instances after `update`, or `None` if it is a difference from other instances than are `stored`.
fn updated(
    update: v1::ExportedService,
    stored: impl Fn() -> Instances,
) -> Result<Option<Instances>, StreamError> {
    let mut instances = if update.incremental { stored() } else { Instances::new() };
    update.removed_ids.iter().for_each(|id| drop(instances.remove(id)));
    for instance in update.instances {
        let (registered, changed) = (instance.registered_zxid, instance.changed_zxid);
        let instance = Instance::try_from(instance).map_err(malformed)?;
        instance.validate().map_err(malformed)?;
        instances.insert(instance.id.clone(), Imported { instance, registered, changed });
    }
    let is_exact = !update.incremental
        || digest::checksum(instances.values().map(|one| (&one.instance, one.changed))) == update.checksum;
    Ok(is_exact.then_some(instances))
}

/// Adds the `stored` instances from before a restore that have not registered again and passed their checks.
/// Returns whether there are any.
fn keep_missing(instances: &mut Instances, mut stored: Instances, restored_zxid: u64) -> bool {
    stored.retain(|id, old| {
        old.registered < restored_zxid && instances.get(id).is_none_or(|new| new.instance.has_never_passed())
    });
    let is_any_missing = !stored.is_empty();
    instances.append(&mut stored);
    is_any_missing
}

fn malformed(reason: impl std::fmt::Display) -> StreamError {
    StreamError::Rejected(format!("invalid response from the linked cluster: {reason}"))
}
