//! The syncer's copy of the Services and EndpointSlices of one scope, indexed so that a change costs only its service.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::registry::ServiceName;

use crate::Options;
use crate::instances::{Desired, registry_name};
use crate::objects::{ObjectName, Service, Slice};

#[derive(Debug, Default)]
pub(crate) struct View {
    /// Whether the view has all objects. Until then, the absence of one means nothing.
    pub is_complete: bool,
    /// Grouped by their names in the registry, which several may share.
    services: Groups<ServiceName, Service>,
    /// Grouped by their Services.
    slices: Groups<ObjectName, Slice>,
}

impl View {
    /// Stores or removes a Service, and returns the affected services of the registry.
    pub fn set_service(&mut self, name: ObjectName, service: Option<Service>) -> BTreeSet<ServiceName> {
        let grouped = service.and_then(|service| Some((registry_name(&name, &service)?, service)));
        self.services.set(name, grouped)
    }

    /// Like [`View::set_service`], for an EndpointSlice.
    pub fn set_slice(&mut self, name: ObjectName, slice: Option<Slice>) -> BTreeSet<ServiceName> {
        let owner =
            |slice: &Slice| ObjectName { namespace: name.namespace.clone(), name: slice.service.clone() };
        let grouped = slice.map(|slice| (owner(&slice), slice));
        self.slices
            .set(name, grouped)
            .iter()
            .filter_map(|owner| self.services.group_of.get(owner).cloned())
            .collect()
    }

    /// Returns what a service should contain, or `None` if that is not known.
    pub fn desired(&self, name: &ServiceName, options: &Options) -> Option<Desired> {
        if !self.is_complete {
            return None;
        }
        let mut desired = Desired::default();
        for (name, service) in self.services.members(name) {
            desired.add(options, name, service, self.slices.members(name).map(|(_, slice)| slice));
        }
        Some(desired)
    }
}

/// Objects, each of which belongs to one group at a time.
#[derive(Debug)]
struct Groups<G, T> {
    group_of: BTreeMap<ObjectName, G>,
    groups: BTreeMap<G, BTreeMap<ObjectName, T>>,
}

impl<G, T> Default for Groups<G, T> {
    fn default() -> Self {
        Groups { group_of: BTreeMap::new(), groups: BTreeMap::new() }
    }
}

impl<G: Clone + Ord, T> Groups<G, T> {
    /// Stores or removes an object, and returns its old and its new group.
    fn set(&mut self, name: ObjectName, grouped: Option<(G, T)>) -> BTreeSet<G> {
        let mut changed = BTreeSet::new();
        if let Some(old) = self.group_of.remove(&name)
            && let Some(members) = self.groups.get_mut(&old)
        {
            members.remove(&name);
            if members.is_empty() {
                self.groups.remove(&old);
            }
            changed.insert(old);
        }
        if let Some((group, object)) = grouped {
            self.group_of.insert(name.clone(), group.clone());
            self.groups.entry(group.clone()).or_default().insert(name, object);
            changed.insert(group);
        }
        changed
    }

    fn members(&self, group: &G) -> impl Iterator<Item = (&ObjectName, &T)> {
        self.groups.get(group).into_iter().flatten()
    }
}
