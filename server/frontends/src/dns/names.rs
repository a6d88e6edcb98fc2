//! Parses DNS query names: a service (`billing.shop.svc.DOMAIN`), a port (`_http._tcp.` before the service),
//! an instance, or a reverse lookup.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quorate_core::registry::ServiceName;

/// What a query name refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryName {
    /// The domain itself.
    Domain,
    /// An empty non-terminal such as `shop.svc.DOMAIN`: the name exists but has no records.
    EmptyNonTerminal,
    /// A service.
    Service(ServiceName),
    /// A port of a service, with the port's name. The port name is empty for the service's main port, whose
    /// query name starts with just `_tcp.`.
    Port(ServiceName, String),
    /// An instance of a service, by id.
    Instance(ServiceName, String),
    /// A reverse lookup of an instance's address.
    Address(IpAddr),
    /// A name inside the domain that does not follow the naming scheme, and so never exists.
    Nonexistent,
}

/// Parses a name, given as its labels. Returns `None` if it is outside `domain` and is not a reverse lookup.
pub fn read(labels: &[String], domain: &[String]) -> Option<QueryName> {
    if let Some(address) = address(labels) {
        return Some(QueryName::Address(address));
    }
    let labels = labels.strip_suffix(domain)?;
    let Some((last, rest)) = labels.split_last() else { return Some(QueryName::Domain) };
    if last != "svc" {
        return Some(QueryName::Nonexistent);
    }
    let Some((namespace, rest)) = rest.split_last() else { return Some(QueryName::EmptyNonTerminal) };
    let Some((service, rest)) = rest.split_last() else { return Some(QueryName::EmptyNonTerminal) };
    let Ok(name) = ServiceName::new(namespace, service) else { return Some(QueryName::Nonexistent) };
    Some(match rest {
        [] => QueryName::Service(name),
        [port, protocol] if protocol == "_tcp" && port.starts_with('_') => {
            QueryName::Port(name, port[1..].into())
        }
        [protocol] if protocol == "_tcp" => QueryName::Port(name, String::new()),
        [instance] => QueryName::Instance(name, instance.clone()),
        // An instance imported from a linked cluster has the id `INSTANCE.LINK`, which spans two labels.
        [instance, link] => QueryName::Instance(name, format!("{instance}.{link}")),
        _ => QueryName::Nonexistent,
    })
}

/// Parses a reverse lookup name: `4.3.2.1.in-addr.arpa`, or 32 hex digits under `ip6.arpa`.
fn address(labels: &[String]) -> Option<IpAddr> {
    let (rest, root) = labels.split_at_checked(labels.len().checked_sub(2)?)?;
    match (root[0].as_str(), root[1].as_str(), rest.len()) {
        ("in-addr", "arpa", 4) => {
            let numbers: Vec<u8> =
                rest.iter().rev().map(|number| number.parse().ok()).collect::<Option<_>>()?;
            Some(Ipv4Addr::from(<[u8; 4]>::try_from(numbers).ok()?).into())
        }
        ("ip6", "arpa", 32) => {
            let digit = |all: u128, digit: &String| {
                let value = u128::from_str_radix(digit, 16).ok().filter(|_| digit.len() == 1)?;
                Some(all << 4 | value)
            };
            Some(Ipv6Addr::from(rest.iter().rev().try_fold(0, digit)?).into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(name: &str) -> Vec<String> {
        name.split('.').filter(|label| !label.is_empty()).map(ToOwned::to_owned).collect()
    }

    #[test]
    fn query_names_are_parsed() {
        let billing: ServiceName = "shop/billing".parse().expect("valid service name");
        for (name, expected) in [
            ("billing.shop.svc.q.internal", Some(QueryName::Service(billing.clone()))),
            ("_http._tcp.billing.shop.svc.q.internal", Some(QueryName::Port(billing.clone(), "http".into()))),
            ("_tcp.billing.shop.svc.q.internal", Some(QueryName::Port(billing.clone(), String::new()))),
            ("b-1.billing.shop.svc.q.internal", Some(QueryName::Instance(billing.clone(), "b-1".into()))),
            ("b-1.west.billing.shop.svc.q.internal", Some(QueryName::Instance(billing, "b-1.west".into()))),
            ("shop.svc.q.internal", Some(QueryName::EmptyNonTerminal)),
            ("q.internal", Some(QueryName::Domain)),
            ("x.q.internal", Some(QueryName::Nonexistent)),
            ("a.b.c.d.e.svc.q.internal", Some(QueryName::Nonexistent)),
            ("example.org", None),
            ("internal", None),
            ("", None),
            ("4.3.2.1.in-addr.arpa", Some(QueryName::Address(IpAddr::from([1, 2, 3, 4])))),
            ("x.3.2.1.in-addr.arpa", None),
        ] {
            assert_eq!(read(&labels(name), &labels("q.internal")), expected, "{name}");
        }
        let v6 = format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23));
        let address: Ipv6Addr = "2001:db8::1".parse().expect("valid address");
        assert_eq!(read(&labels(&v6), &[]), Some(QueryName::Address(address.into())));
    }
}
