//! The syncer's copy of the Services and EndpointSlices of one scope, indexed so that a change costs only its pods.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::{Desired, Extent};
use quorate_core::registry::ServiceName;
use tokio::time::Instant;

use super::Options;
use super::instances::{IndexedSlice, add_endpoints, registry_name};
use super::objects::{ObjectName, Service, Slice};

/// When ports change, Kubernetes regroups the pods one slice at a time, and some are in none meanwhile.
const REGROUPING_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct View {
    /// Grouped by their names in the registry, which several may share.
    services: Groups<ServiceName, Service>,
    /// Grouped by their Services.
    slices: Groups<ObjectName, IndexedSlice>,
    /// Until when the services whose ports have changed keep their missing pods.
    regrouping: BTreeMap<ServiceName, Instant>,
}

impl View {
    /// Stores or removes a Service, and returns the affected services of the registry.
    pub fn set_service(&mut self, name: ObjectName, service: Option<Service>) -> BTreeSet<ServiceName> {
        // Kubernetes ignores the slices that remain when a Service becomes an ExternalName, and never updates them.
        let service = service.filter(|service| !service.is_external_name);
        let grouped = service.and_then(|service| Some((registry_name(&name, &service)?, service)));
        self.services.set(name, grouped)
    }

    /// Like [`View::set_service`], for an EndpointSlice. Also returns which instances are affected.
    pub fn set_slice(
        &mut self,
        name: ObjectName,
        slice: Option<Slice>,
        options: &Options,
    ) -> (BTreeSet<ServiceName>, Extent) {
        let new = slice.map(|slice| IndexedSlice::new(&options.common.source, slice));
        let old = self.slices.get(&name);
        let owner = |indexed: &IndexedSlice| ObjectName {
            namespace: name.namespace.clone(),
            name: indexed.slice.service.clone(),
        };
        let affected: BTreeSet<_> = old
            .into_iter()
            .chain(&new)
            .filter_map(|own| self.services.group_of.get(&owner(own)).cloned())
            .collect();
        let mut extent = Extent::All;
        if let Some((old, new)) = old.zip(new.as_ref()) {
            extent = difference(old, new);
            // An empty slice has no ports.
            if old.slice.ports != new.slice.ports && !old.ids.is_empty() && !new.ids.is_empty() {
                self.regrouping.extend(
                    affected.iter().map(|service| (service.clone(), Instant::now() + REGROUPING_TIME)),
                );
            }
        }
        let have_ready =
            |view: &View| Vec::from_iter(affected.iter().map(|service| view.has_ready(service, options)));
        let before = have_ready(self);
        self.slices.set(name.clone(), new.map(|new| (owner(&new), new)));
        // That decides whether the terminating pods of all slices get traffic.
        if have_ready(self) != before {
            extent = Extent::All;
        }
        (affected, extent)
    }

    /// Returns whether `new` lacks or changes a serving endpoint of the stored slice.
    pub fn loses_endpoint(&self, name: &ObjectName, new: Option<&Slice>) -> bool {
        let mut old = self.slices.get(name).into_iter().flat_map(|own| &own.slice.endpoints);
        old.any(|endpoint| endpoint.is_serving() && new.is_none_or(|new| !new.endpoints.contains(endpoint)))
    }

    /// Returns the services whose missing pods may now be deleted.
    pub fn take_regrouped(&mut self) -> Vec<ServiceName> {
        self.regrouping.extract_if(.., |_, until| *until <= Instant::now()).map(|(name, _)| name).collect()
    }

    pub fn namespaces(&self) -> BTreeSet<String> {
        self.services.group_of.keys().map(|name| name.namespace.clone()).collect()
    }

    fn has_ready(&self, name: &ServiceName, options: &Options) -> bool {
        let selected = self.services.members(name).filter(|(_, service)| service.is_selected(options));
        let slices = selected.flat_map(|(name, service)| self.slices_of(name, service));
        slices
            .flat_map(|own| &own.slice.endpoints)
            .any(|endpoint| endpoint.is_serving() && !endpoint.is_terminating)
    }

    /// A dual-stack pod is in a slice of each family. Those change at different times, so only the primary one counts.
    fn slices_of(&self, name: &ObjectName, service: &Service) -> impl Iterator<Item = &IndexedSlice> {
        let slices = self.slices.members(name).map(|(_, slice)| slice);
        slices.filter(|own| {
            service.family.is_empty() || [&service.family, "FQDN"].contains(&own.slice.family.as_str())
        })
    }

    /// Returns what a service should contain.
    pub fn desired(&self, name: &ServiceName, extent: &Extent, options: &Options) -> Desired {
        let mut desired = Desired { keeps_missing: self.regrouping.contains_key(name), ..Desired::default() };
        let has_ready = self.has_ready(name, options);
        for (name, service) in self.services.members(name) {
            add_endpoints(
                &mut desired,
                options,
                name,
                service,
                self.slices_of(name, service),
                extent,
                has_ready,
            );
            let has_pods = |slice: &IndexedSlice| !slice.ids.is_empty();
            if !self.slices_of(name, service).any(has_pods)
                && self.slices.members(name).any(|(_, slice)| has_pods(slice))
                && service.is_selected(options)
            {
                desired.notes.insert(format!(
                    "{}/{}: no pod has an address of its first family, {}",
                    name.namespace, name.name, service.family
                ));
            }
        }
        desired
    }
}

/// Returns the instances in which two versions of a slice differ.
fn difference(old: &IndexedSlice, new: &IndexedSlice) -> Extent {
    if old.slice.service != new.slice.service
        || old.slice.ports != new.slice.ports
        || old.slice.family != new.slice.family
    {
        return Extent::All;
    }
    let changed = [(old, new), (new, old)].into_iter().flat_map(|(one, other)| {
        one.slice
            .endpoints
            .iter()
            .zip(&one.ids)
            .filter(|(endpoint, _)| !other.slice.endpoints.contains(endpoint))
    });
    changed.map(|(_, id)| id.clone()).collect::<Option<_>>().map_or(Extent::All, Extent::Only)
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

    fn get(&self, name: &ObjectName) -> Option<&T> {
        self.groups.get(self.group_of.get(name)?)?.get(name)
    }

    fn members(&self, group: &G) -> impl Iterator<Item = (&ObjectName, &T)> {
        self.groups.get(group).into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::objects::Endpoint;

    /// Returns the addresses to which kube-proxy sends IPv4 traffic: the ready ones, or else the serving ones.
    fn kube_proxy(slices: &[Option<Slice>]) -> BTreeSet<String> {
        let all =
            slices.iter().flatten().filter(|slice| slice.family == "IPv4").flat_map(|slice| &slice.endpoints);
        let mut used = Vec::from_iter(all.clone().filter(|endpoint| endpoint.ready == Some(true)));
        if used.is_empty() {
            used.extend(all.filter(|endpoint| endpoint.serving == Some(true) && endpoint.is_terminating));
        }
        used.iter().map(|endpoint| endpoint.address.clone()).collect()
    }

    fn random_slice(random: &mut fastrand::Rng, family: &str, prefix: &str) -> Option<Slice> {
        let endpoints = (1..5)
            .filter_map(|number| {
                let [is_present, is_serving, is_terminating] = std::array::from_fn(|_| random.u8(..3) > 0);
                is_present.then(|| Endpoint {
                    address: format!("{prefix}{number}"),
                    pod: Some(format!("p{number}")),
                    ready: Some(is_serving && !is_terminating),
                    serving: Some(is_serving),
                    is_terminating,
                    ..Endpoint::default()
                })
            })
            .collect();
        (random.u8(..8) > 0).then(|| Slice {
            service: "web".into(),
            family: family.into(),
            ports: Vec::new(),
            endpoints,
        })
    }

    #[test]
    fn writing_only_what_changed_gives_traffic_to_the_same_pods_as_kube_proxy() {
        let mut options = Options::default();
        options.common.source = "east".into();
        let object = |name: &str| ObjectName { namespace: "shop".into(), name: name.into() };
        for seed in 0..1000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut view = View::default();
            view.set_service(object("web"), Some(Service { family: "IPv4".into(), ..Service::default() }));
            let mut slices = vec![None; 3];
            let mut registry = Desired::default().instances;
            for _ in 0..20 {
                let index = random.usize(..3);
                let (family, prefix) = if index == 0 { ("IPv6", "fd00::") } else { ("IPv4", "10.0.0.") };
                slices[index] = random_slice(&mut random, family, prefix);
                let (names, extent) =
                    view.set_slice(object(&index.to_string()), slices[index].clone(), &options);
                for name in names {
                    registry.retain(|id, _| !extent.includes(id));
                    registry.extend(view.desired(&name, &extent, &options).instances);
                }
                let usable = registry.values().filter(|instance| instance.status().is_usable());
                assert_eq!(
                    BTreeSet::from_iter(usable.map(|own| own.address.clone())),
                    kube_proxy(&slices),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn a_service_has_no_pods_while_it_is_an_external_name() {
        let mut options = Options::default();
        options.common.source = "east".into();
        let web = || ObjectName { namespace: "shop".into(), name: "web".into() };
        let mut view = View::default();
        let endpoints = vec![Endpoint { address: "10.0.0.1".into(), ..Endpoint::default() }];
        view.set_slice(web(), Some(Slice { service: "web".into(), endpoints, ..Slice::default() }), &options);
        for is_external_name in [false, true, false] {
            let changed = view.set_service(web(), Some(Service { is_external_name, ..Service::default() }));
            let desired = view.desired(changed.first().expect("a change"), &Extent::All, &options);
            assert_eq!(desired.instances.is_empty(), is_external_name);
        }
    }
}
