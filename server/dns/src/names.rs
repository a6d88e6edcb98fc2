//! Parses DNS query names. A name is either a reverse lookup or a service name such as
//! `billing.shop.svc.DOMAIN`. A service name may be prefixed with an instance id or a tag, and before that
//! with a port (`_http._tcp.`).

use std::net::IpAddr;
use std::ops::RangeInclusive;

use hickory_proto::rr::Name;
use quorate_core::registry::ServiceName;
use quorate_core::registry::names::to_label;

/// The label of the name server's own name, directly below the domain.
pub(super) const NAME_SERVER: &str = "ns";

/// What a query name refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryName {
    /// The domain itself.
    Domain,
    /// The domain's name server.
    NameServer,
    /// An empty non-terminal such as `shop.svc.DOMAIN`: the name exists but has no records.
    EmptyNonTerminal,
    /// A service, or a name below it.
    Service(ServiceQuery),
    /// A service, by its name in Consul's domain.
    ConsulService {
        /// The service.
        service: ServiceName,
        /// The tag that the instances must have, unless it is empty.
        tag: String,
        /// False for a name that exists for its SRV records, which a CNAME would hide.
        may_be_alias: bool,
    },
    /// `service.consul`, below which those names are.
    ConsulServices,
    /// A node of Consul's catalog.
    ConsulNode(String),
    /// A name in Consul's domain that encodes its own address.
    Address(IpAddr),
    /// A name under `in-addr.arpa` or `ip6.arpa` that encodes an IP address or a prefix of one.
    Reverse(ReverseName),
    /// A name inside the domain that does not follow the naming scheme, and so never exists.
    Nonexistent,
}

/// A name at or below a service's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceQuery {
    /// The service.
    pub service: ServiceName,
    /// An instance id or a tag; empty for the whole service. It may span several labels: an instance that
    /// is imported from a linked cluster has the id `INSTANCE.LINK`.
    pub selector: String,
    /// The port's name, if the query name starts with `_PORT._tcp.`. Empty for just `_tcp.`, the main port.
    pub port: Option<String>,
}

/// A name under `in-addr.arpa` or `ip6.arpa`: the leading bits of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReverseName {
    /// The leading bits of the IP address that the name encodes, as a right-aligned integer.
    prefix: u128,
    prefix_bits: u32,
    /// 32 for IPv4, 128 for IPv6.
    address_bits: u32,
}

impl ReverseName {
    /// Returns whether the name has all bits of an address.
    pub fn is_complete(&self) -> bool {
        self.prefix_bits == self.address_bits
    }

    /// Returns the addresses whose reverse name is this name, or is below it.
    pub fn addresses(&self) -> RangeInclusive<IpAddr> {
        let host_bits = self.address_bits - self.prefix_bits;
        let first = self.prefix.unbounded_shl(host_bits);
        let last = first | !u128::MAX.unbounded_shl(host_bits);
        let address = |bits: u128| match self.address_bits {
            32 => IpAddr::V4((bits as u32).into()),
            _ => IpAddr::V6(bits.into()),
        };
        address(first)..=address(last)
    }
}

/// Returns the labels of `name` in lowercase.
pub fn labels(name: &Name) -> Vec<String> {
    name.iter().map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect()
}

/// Parses a name, given as its labels. Returns `None` if it is outside `domain` and is not a reverse lookup.
pub fn read(labels: &[String], domain: &[String]) -> Option<QueryName> {
    let Some(labels) = labels.strip_suffix(domain) else { return reverse(labels).map(QueryName::Reverse) };
    let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
    Some(match labels[..] {
        [] => QueryName::Domain,
        [NAME_SERVER] => QueryName::NameServer,
        ["svc"] | [_, "svc"] => QueryName::EmptyNonTerminal,
        [ref rest @ .., service, namespace, "svc"] => {
            let Ok(service) = ServiceName::new(namespace, &to_label(service)) else {
                return Some(QueryName::Nonexistent);
            };
            let (port, selector) = match *rest {
                [port, "_tcp", ref selector @ ..] if port.starts_with('_') => (Some(&port[1..]), selector),
                ["_tcp", ref selector @ ..] => (Some(""), selector),
                _ => (None, rest),
            };
            QueryName::Service(ServiceQuery {
                service,
                selector: selector.join("."),
                port: port.map(Into::into),
            })
        }
        _ => QueryName::Nonexistent,
    })
}

/// Parses up to 4 decimal numbers under `in-addr.arpa`, or up to 32 hex digits under `ip6.arpa`.
fn reverse(labels: &[String]) -> Option<ReverseName> {
    let [parts @ .., family, root] = labels else { return None };
    let (radix, part_bits, address_bits) = match (family.as_str(), root.as_str()) {
        ("in-addr", "arpa") => (10, 8, 32),
        ("ip6", "arpa") => (16, 4, 128),
        _ => return None,
    };
    let prefix_bits = u32::try_from(parts.len()).ok()? * part_bits;
    if !(1..=address_bits).contains(&prefix_bits) {
        return None;
    }
    let append = |prefix: u128, part: &String| {
        let value = u128::from_str_radix(part, radix).ok().filter(|value| value >> part_bits == 0)?;
        Some((prefix << part_bits) | value)
    };
    Some(ReverseName { prefix: parts.iter().rev().try_fold(0, append)?, prefix_bits, address_bits })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str) -> Option<QueryName> {
        let labels: Vec<String> = name.split('.').filter(|label| !label.is_empty()).map(Into::into).collect();
        read(&labels, &["q".into(), "internal".into()])
    }

    #[test]
    fn query_names_are_parsed() {
        let billing = |selector: &str, port: Option<&str>| {
            let service = "shop/billing".parse().expect("valid service name");
            let (selector, port) = (selector.into(), port.map(Into::into));
            Some(QueryName::Service(ServiceQuery { service, selector, port }))
        };
        for (name, expected) in [
            ("billing.shop.svc.q.internal", billing("", None)),
            ("_http._tcp.billing.shop.svc.q.internal", billing("", Some("http"))),
            ("_tcp.billing.shop.svc.q.internal", billing("", Some(""))),
            ("b-1.billing.shop.svc.q.internal", billing("b-1", None)),
            ("b-1.west.billing.shop.svc.q.internal", billing("b-1.west", None)),
            ("_http._tcp.primary.billing.shop.svc.q.internal", billing("primary", Some("http"))),
            ("shop.svc.q.internal", Some(QueryName::EmptyNonTerminal)),
            ("q.internal", Some(QueryName::Domain)),
            ("ns.q.internal", Some(QueryName::NameServer)),
            ("x.q.internal", Some(QueryName::Nonexistent)),
            ("example.org", None),
            ("internal", None),
            ("", None),
            ("x.3.2.1.in-addr.arpa", None),
            ("256.3.2.1.in-addr.arpa", None),
            ("5.4.3.2.1.in-addr.arpa", None),
            ("in-addr.arpa", None),
        ] {
            assert_eq!(parse(name), expected, "{name}");
        }
    }

    #[test]
    fn a_reverse_name_contains_the_addresses_below_it() {
        let v6 = format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23));
        for (name, is_complete, inside, outside) in [
            ("4.3.2.1.in-addr.arpa", true, "1.2.3.4", "1.2.3.5"),
            ("2.1.in-addr.arpa", false, "1.2.3.4", "1.3.3.4"),
            (&v6, true, "2001:db8::1", "2001:db8::2"),
            ("0.ip6.arpa", false, "::1", "0.0.0.1"),
        ] {
            let Some(QueryName::Reverse(reverse)) = parse(name) else { panic!("{name} is a reverse name") };
            let contains = |address: &str| {
                reverse.addresses().contains(&address.parse::<IpAddr>().expect("valid address"))
            };
            assert_eq!(
                (reverse.is_complete(), contains(inside), contains(outside)),
                (is_complete, true, false)
            );
        }
    }
}
