//! Finds service instances by their [alias](quorate_core::registry::Alias): the node name and ids under which
//! they were registered through the Consul API. This index is needed because Consul's agent API identifies an
//! instance or a check only by an id that is unique on the caller's node.
//!
//! The index is derived from the instances' records, so all members agree on it. Lookups ignore ASCII case,
//! and do not check permissions: pass their results to [`Directory::visible`].

use std::collections::HashMap;
use std::sync::Arc;

use quorate_core::id::Zxid;
use quorate_core::registry::{Delta, ParsedEntry, Service, ServiceName};

use crate::Directory;

/// An instance and its service.
pub type Found = (ServiceName, ParsedEntry);

/// Maps a Consul node name, and then a service or check id, to the matching instances. Both keys are in lowercase.
/// The instances are sorted by service name and instance id.
type Index = HashMap<String, HashMap<String, Vec<Found>>>;

/// Indexes this cluster's service instances by alias: the node name and ids under which they were registered
/// through the Consul API.
#[derive(Debug, Default)]
pub(super) struct Aliases {
    /// The version of each service that the indexes reflect.
    services: HashMap<ServiceName, Arc<Service>>,
    instances: Index,
    checks: Index,
}

/// Looks instances up in a directory's current index.
impl Directory {
    /// Returns the instances that `node` registered as `id`, newest first. There are several only if the id was
    /// registered under different services.
    pub fn find_by_alias(&self, node: &str, id: &str) -> Vec<Found> {
        find(&self.refreshed().aliases.instances, node, id)
    }

    /// Returns the instances of `node` that have the check `id`, newest first.
    pub fn find_by_check(&self, node: &str, id: &str) -> Vec<Found> {
        find(&self.refreshed().aliases.checks, node, id)
    }

    /// Returns the instances that any node has registered under this id, in no particular order.
    pub fn find_by_alias_anywhere(&self, id: &str) -> Vec<Found> {
        find_anywhere(&self.refreshed().aliases.instances, id)
    }

    /// Returns the instances of any node that have a check with this id, in no particular order.
    pub fn find_by_check_anywhere(&self, id: &str) -> Vec<Found> {
        find_anywhere(&self.refreshed().aliases.checks, id)
    }

    /// Returns all instances that `node` registered, in the order of their ids.
    pub fn instances_of_node(&self, node: &str) -> Vec<Found> {
        let directory = self.refreshed();
        let of_node = directory.aliases.instances.get(&node.to_ascii_lowercase());
        let mut by_id: Vec<_> = of_node.into_iter().flatten().collect();
        by_id.sort_unstable_by_key(|(id, _)| *id);
        by_id.into_iter().flat_map(|(_, instances)| instances).cloned().collect()
    }
}

impl Aliases {
    /// Indexes a new version of a service. Returns the previous version, and the changes since.
    pub(super) fn update(&mut self, service: &Arc<Service>) -> (Arc<Service>, Delta) {
        let name = service.name();
        let old = match service.has_instances() {
            true => self.services.insert(name.clone(), service.clone()),
            false => self.services.remove(name),
        };
        let old = old.unwrap_or_else(|| Arc::new(Service::empty(name.clone(), Zxid(0))));
        let delta = service.since(&old);
        let replaced = delta.removed.iter().chain(delta.put.iter().map(|entry| &entry.instance.id));
        for entry in replaced.filter_map(|id| old.parsed(id)) {
            self.set_indexed(name, entry, false);
        }
        for entry in service.parsed_changes(&delta) {
            self.set_indexed(name, entry, true);
        }
        (old, delta)
    }

    fn set_indexed(&mut self, service: &ServiceName, entry: &ParsedEntry, is_indexed: bool) {
        let Some(alias) = entry.alias().filter(|_| !entry.is_imported()) else { return };
        let (node, key) = (alias.node.to_ascii_lowercase(), (service, &entry.instance.id));
        let set = |index: &mut Index, id: &str| {
            let (of_node, id) = (index.entry(node.clone()).or_default(), id.to_ascii_lowercase());
            let mut instances = of_node.remove(&id).unwrap_or_default();
            instances.retain(|(name, other)| (name, &other.instance.id) != key);
            if is_indexed {
                // Nearly every id has one instance.
                instances.reserve_exact(1);
                let position = instances.partition_point(|(name, other)| (name, &other.instance.id) < key);
                instances.insert(position, (service.clone(), entry.clone()));
            }
            if !instances.is_empty() {
                of_node.insert(id, instances);
            } else if of_node.is_empty() {
                index.remove(&node);
            }
        };
        set(&mut self.instances, &alias.id);
        entry.checks().iter().for_each(|check| set(&mut self.checks, &check.id));
    }
}

/// Returns the instances that match `node` and `id`, newest first.
fn find(index: &Index, node: &str, id: &str) -> Vec<Found> {
    let of_node = index.get(&node.to_ascii_lowercase());
    let mut found = of_node.and_then(|ids| ids.get(&id.to_ascii_lowercase())).cloned().unwrap_or_default();
    found.sort_by_key(|(_, entry)| std::cmp::Reverse(entry.registered));
    found
}

fn find_anywhere(index: &Index, id: &str) -> Vec<Found> {
    let id = id.to_ascii_lowercase();
    index.values().filter_map(|ids| ids.get(&id)).flatten().cloned().collect()
}

#[cfg(test)]
mod tests {
    use quorate_core::registry::{Alias, Catalog, HealthCheck, Instance, Probe};
    use quorate_core::tree::znode::Stat;

    use super::*;

    #[test]
    fn the_index_follows_changes_and_keeps_nodes_apart() {
        let (mut catalog, mut aliases) = (Catalog::default(), Aliases::default());
        let name: ServiceName = "web".parse().expect("a valid name");
        for (zxid, id, node, check) in
            [(1, "a", "Host-1", "old"), (2, "b", "host-2", "TTL"), (3, "a", "Host-1", "TTL")]
        {
            let mut instance = Instance::new(id, "10.0.0.1", 80);
            instance.set_alias(Some(&Alias::new("Web", "Web_1", node)));
            instance.set_checks(&[HealthCheck::new(check, Probe::Tcp)]);
            catalog.put(
                &name.instance_path(id),
                Some(&instance.encode()),
                &Stat { mzxid: Zxid(zxid), ..Stat::default() },
            );
            catalog.settle().iter().for_each(|service| _ = aliases.update(service));
        }
        let ids = |index, node, id| -> String {
            find(index, node, id).iter().map(|(_, entry)| entry.instance.id.as_str()).collect()
        };
        assert_eq!(
            [ids(&aliases.instances, "host-1", "WEB_1"), ids(&aliases.checks, "host-2", "ttl")],
            ["a", "b"]
        );
        assert_eq!(
            [ids(&aliases.instances, "host-3", "web_1"), ids(&aliases.checks, "host-1", "old")],
            ["", ""]
        );
        for id in ["a", "b"] {
            catalog.remove(&name.instance_path(id), Zxid(4));
        }
        catalog.settle().iter().for_each(|service| _ = aliases.update(service));
        assert!(aliases.services.is_empty() && aliases.instances.is_empty() && aliases.checks.is_empty());
    }
}
