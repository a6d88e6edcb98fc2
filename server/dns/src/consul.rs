//! Consul's DNS names, such as `web.service.consul`, for the default namespace.
//!
//! As in Consul, a service resolves to all instances that are not critical, whatever its policy, and to NXDOMAIN
//! if there are none.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{RData, RecordType};
use quorate_core::registry::layout::NAMESPACE;
use quorate_core::registry::names::to_label;
use quorate_core::registry::{Alias, CatalogEntry, Health, ParsedEntry, Service, ServiceName};

use crate::message::Response;
use crate::names::{NAME_SERVER, QueryName};
use crate::zone::{Lookup, alias_of, ip, name};

pub(super) const DOMAIN: &str = "consul";

/// Parses a name at or below `consul`. Returns `None` for other names.
pub(super) fn read(labels: &[String], datacenter: &str) -> Option<QueryName> {
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let labels = labels.strip_suffix(&[DOMAIN])?;
    let service =
        |service: &str, tag: &str, may_be_alias| match ServiceName::new(NAMESPACE, &to_label(service)) {
            Ok(service) => QueryName::ConsulService { service, tag: tag.into(), may_be_alias },
            Err(_) => QueryName::Nonexistent,
        };
    let is_srv = |name: &str, tag: &str| name.starts_with('_') && tag.starts_with('_');
    Some(match *labels.strip_suffix(&[datacenter]).unwrap_or(labels) {
        [] if labels.is_empty() => QueryName::Domain,
        [NAME_SERVER] => QueryName::NameServer,
        ["service"] => QueryName::ConsulServices,
        [] | ["node" | "addr"] => QueryName::EmptyNonTerminal,
        [tag] | [tag, "service"] if tag.starts_with('_') => QueryName::EmptyNonTerminal,
        [name, tag] | [name, tag, "service"] if is_srv(name, tag) => {
            service(&name[1..], if tag == "_tcp" { "" } else { &tag[1..] }, false)
        }
        [ref tag @ .., name, "service"] => service(name, &tag.join("."), true),
        [hex, "addr"] => match (hex.len(), u128::from_str_radix(hex, 16)) {
            (8, Ok(bits)) => QueryName::Address(Ipv4Addr::from_bits(bits as u32).into()),
            (32, Ok(bits)) => QueryName::Address(Ipv6Addr::from_bits(bits).into()),
            _ => QueryName::Nonexistent,
        },
        // The name of a host that has registered through the agent's endpoints is its address.
        [ref node @ .., "node"] => {
            let node = node.join(".");
            node.parse().map_or(QueryName::ConsulNode(node), QueryName::Address)
        }
        _ => QueryName::Nonexistent,
    })
}

impl Lookup<'_> {
    /// Answers for `service.consul`.
    ///
    /// Consul's names force a CNAME and SRV records onto one name if a service has only host names. A resolver that
    /// minimises its questions (RFC 9156) asks for that name's address first, follows the CNAME, and never finds the SRV
    /// records. After NXDOMAIN, which Consul always gives here, it sends the whole question instead.
    pub(super) fn consul_services(&self) -> Response {
        let has_host_name = |service: &Arc<Service>| {
            let entries = service.entries().iter().filter(|entry| ip(&entry.instance).is_none());
            !self.visible(service, entries).is_empty()
        };
        match self.directory.services_in(NAMESPACE).iter().any(has_host_name) {
            true => ResponseCode::NXDomain.into(),
            false => Response::default(),
        }
    }

    pub(super) fn consul_node(&self, node: &str) -> Option<Response> {
        let found = self.directory.find_by_alias(node, node).into_iter().find(|(service, entry)| {
            service.namespace() == NAMESPACE
                && entry.alias().is_some_and(Alias::is_node)
                && !self.directory.visible(service, [entry], &self.identities).is_empty()
        });
        let Some((_, entry)) = found else {
            // A node's name may have several labels, and resolvers ask for the shorter names first.
            let suffix = format!(".{node}");
            let nodes = self.directory.service(&ServiceName::new(NAMESPACE, CatalogEntry::NODES).ok()?);
            let is_below = |entry: &&ParsedEntry| {
                entry.alias().is_some_and(|alias| alias.node.to_ascii_lowercase().ends_with(&suffix))
            };
            let is_empty = self.visible(&nodes, nodes.parsed_entries().filter(is_below)).is_empty();
            return Some(if is_empty { ResponseCode::NXDomain.into() } else { Response::default() });
        };
        match ip(&entry.instance) {
            Some(address) => Some(self.answer([address.into()])),
            None => alias_of(&host_name(&entry)),
        }
    }

    pub(super) fn consul_service(
        &self,
        service: &ServiceName,
        tag: &str,
        may_be_alias: bool,
    ) -> Option<Response> {
        let service = self.directory.service(service);
        let usable = service
            .parsed_entries()
            .filter(|entry| !entry.alias().is_some_and(Alias::is_node))
            .filter(|entry| entry.instance.status().is_usable() && (tag.is_empty() || entry.has_tag(tag)));
        let instances = self.visible(&service, usable);
        if instances.is_empty() {
            return Some(self.explain_absence(&service, ResponseCode::NXDomain.into()));
        }
        if self.question.query_type == RecordType::SRV {
            return Some(self.consul_srv(self.sample(instances)));
        }
        let addresses: BTreeSet<IpAddr> =
            instances.iter().filter_map(|entry| entry.instance.address.parse().ok()).collect();
        if addresses.is_empty() && may_be_alias {
            return alias_of(&host_name(self.sample(instances).first()?));
        }
        Some(self.answer(self.sample(addresses.into_iter().map(RData::from).filter(|data| self.wants(data)))))
    }

    fn consul_srv(&self, instances: Vec<&ParsedEntry>) -> Response {
        let datacenter = self.settings.consul_datacenter.as_deref().unwrap_or_default();
        let (mut response, mut endpoints, mut hosts) =
            (Response::default(), BTreeSet::new(), BTreeSet::new());
        for entry in instances.into_iter().filter(|entry| endpoints.insert(entry.instance.endpoint(""))) {
            let instance = &entry.instance;
            let address = instance.address.parse::<IpAddr>().ok();
            let target = match address {
                Some(IpAddr::V4(ip)) => format!("{:08x}.addr.{datacenter}.{DOMAIN}", ip.to_bits()),
                Some(IpAddr::V6(ip)) => format!("{:032x}.addr.{datacenter}.{DOMAIN}", ip.to_bits()),
                None => host_name(entry),
            };
            let Some(target) = name(target.split_terminator('.')) else { continue };
            if let Some(address) = address.filter(|address| hosts.insert(*address)) {
                response.additionals.push(self.record(target.clone(), address.into()));
            }
            let degraded =
                (instance.health == Health::Warning).then(|| entry.alias()?.warning_weight).flatten();
            let weight = u16::try_from(degraded.unwrap_or(instance.weight)).unwrap_or(u16::MAX);
            response.answers.push(RData::SRV(SRV::new(1, weight, instance.port("").unwrap_or(0), target)));
        }
        response
    }
}

/// Returns an instance's host name as it was registered.
fn host_name(entry: &ParsedEntry) -> String {
    entry.alias().and_then(|alias| alias.address.as_ref()).unwrap_or(&entry.instance.address).clone()
}
