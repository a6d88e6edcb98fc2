//! Consul's DNS names, such as `web.service.consul`, for the default namespace.
//!
//! As in Consul, a service resolves to all instances that are not critical, whatever its policy, and to NXDOMAIN
//! if there are none.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::rdata::{CNAME, SRV};
use hickory_proto::rr::{RData, RecordType};
use quorate_core::registry::layout::NAMESPACE;
use quorate_core::registry::names::to_label;
use quorate_core::registry::{Health, ParsedEntry, ServiceName};

use crate::message::Response;
use crate::names::{NAME_SERVER, QueryName};
use crate::zone::{Lookup, name};

pub(super) const DOMAIN: &str = "consul";

/// Parses a name at or below `consul`. Returns `None` for other names.
pub(super) fn read(labels: &[String], datacenter: &str) -> Option<QueryName> {
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    let labels = labels.strip_suffix(&[DOMAIN])?;
    let service = |service: &str, tag: &str| match ServiceName::new(NAMESPACE, &to_label(service)) {
        Ok(service) => QueryName::ConsulService { service, tag: tag.into() },
        Err(_) => QueryName::Nonexistent,
    };
    let is_srv = |name: &str, tag: &str| name.starts_with('_') && tag.starts_with('_');
    Some(match *labels.strip_suffix(&[datacenter]).unwrap_or(labels) {
        [] if labels.is_empty() => QueryName::Domain,
        [NAME_SERVER] => QueryName::NameServer,
        [] | ["service" | "node" | "addr"] => QueryName::EmptyNonTerminal,
        [tag] | [tag, "service"] if tag.starts_with('_') => QueryName::EmptyNonTerminal,
        [name, tag] | [name, tag, "service"] if is_srv(name, tag) => {
            service(&name[1..], if tag == "_tcp" { "" } else { &tag[1..] })
        }
        [ref tag @ .., name, "service"] => service(name, &tag.join(".")),
        [hex, "addr"] => match (hex.len(), u128::from_str_radix(hex, 16)) {
            (8, Ok(bits)) => QueryName::Address(Ipv4Addr::from_bits(bits as u32).into()),
            (32, Ok(bits)) => QueryName::Address(Ipv6Addr::from_bits(bits).into()),
            _ => QueryName::Nonexistent,
        },
        // A node's name is its address.
        [ref node @ .., "node"] => node.join(".").parse().map_or(QueryName::Nonexistent, QueryName::Address),
        _ => QueryName::Nonexistent,
    })
}

impl Lookup<'_> {
    pub(super) fn consul_service(&self, service: &ServiceName, tag: &str) -> Option<Response> {
        let service = self.directory.service(service);
        let usable = service
            .parsed_entries()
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
        if addresses.is_empty() {
            let alias = name(host_name(self.sample(instances).first()?).split_terminator('.'))?;
            return Some(Response { answers: vec![RData::CNAME(CNAME(alias))], ..Response::default() });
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
