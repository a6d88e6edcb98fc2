//! Finds services by the IP addresses of their instances, for reverse DNS and for proxies that know only an address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use quorate_core::registry::{Catalog, Delta, Entry, Service, ServiceName};

use crate::Directory;

/// The sorted names of the services at each address. A name is repeated for each instance there.
#[derive(Debug, Default)]
pub(super) struct Addresses(BTreeMap<IpAddr, Vec<ServiceName>>);

impl Directory {
    /// Returns each address in `range` with each service that has an instance there, in the order of the addresses
    /// and then of the names. Does not check permissions.
    pub fn services_at(&self, range: RangeInclusive<IpAddr>) -> impl Iterator<Item = (IpAddr, Arc<Service>)> {
        let mut rest = (Bound::Included(*range.start()), Bound::Included(*range.end()));
        // The lock is released between two addresses, so that the caller can use the directory.
        let next_address = move || {
            let inner = &mut *self.refreshed();
            let addresses = inner.addresses.get_or_insert_with(|| Addresses::of(&inner.catalog));
            let (address, names) = addresses.0.range(rest).next()?;
            rest.0 = Bound::Excluded(*address);
            let services = names.chunk_by(PartialEq::eq).filter_map(|same| inner.catalog.service(&same[0]));
            Some(Vec::from_iter(services.map(|service| (*address, service.clone()))))
        };
        std::iter::from_fn(next_address).flatten()
    }
}

impl Addresses {
    fn of(catalog: &Catalog) -> Addresses {
        let mut addresses = Addresses::default();
        for service in catalog.services() {
            service.entries().iter().for_each(|entry| addresses.add(service.name(), entry));
        }
        addresses
    }

    /// Applies the changes of a service since its version `old`.
    pub(super) fn update(&mut self, old: &Service, delta: &Delta) {
        let replaced = delta.removed.iter().chain(delta.put.iter().map(|entry| &entry.instance.id));
        for entry in replaced.filter_map(|id| old.parsed(id)) {
            self.remove(old.name(), entry);
        }
        for entry in &delta.put {
            self.add(old.name(), entry);
        }
    }

    fn add(&mut self, service: &ServiceName, entry: &Entry) {
        let Ok(address) = entry.instance.address.parse() else { return };
        let names = self.0.entry(address).or_default();
        names.insert(names.partition_point(|name| name <= service), service.clone());
    }

    fn remove(&mut self, service: &ServiceName, entry: &Entry) {
        let Ok(address) = entry.instance.address.parse() else { return };
        let Some(names) = self.0.get_mut(&address) else { return };
        if let Ok(position) = names.binary_search(service) {
            names.remove(position);
        }
        if names.is_empty() {
            self.0.remove(&address);
        }
    }
}
