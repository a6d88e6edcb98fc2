//! Parses the target of a Linkerd proxy's request: a service's DNS name, or the address that the application
//! dialled.

use std::net::SocketAddr;

use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::ServiceName;
use quorate_core::ring::hash_key;
use quorate_core::text::HostPort;

/// The start of the label that selects a release. The hash of the release follows, because a release need not be a
/// valid DNS label.
const RELEASE_PREFIX: &str = "release-";

/// The destination that a proxy wants to resolve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A service.
    Service(Name),
    /// A socket address, which may belong to a registered instance.
    Address(SocketAddr),
}

/// A service, named as `SERVICE.NAMESPACE.svc.DOMAIN:PORT`. The domain is ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// The service.
    pub service: ServiceName,
    /// The requested port.
    pub port: Option<u16>,
    /// The hash of the release, if the name is a [backend's](Name::release_path).
    release: Option<u64>,
}

impl Target {
    /// Parses an authority (`host:port`).
    ///
    /// # Errors
    /// `BadArguments` if it is neither a service name nor a socket address.
    pub fn parse(authority: &str) -> Result<Target, Error> {
        if let Ok(address) = authority.parse() {
            return Ok(Target::Address(address));
        }
        let address = HostPort::parse(authority);
        let port = address.as_ref().and_then(|address| address.port_number());
        let host = address.map_or(authority, |address| address.host);
        let labels: Vec<&str> = host.trim_end_matches('.').splitn(5, '.').collect();
        let hash = labels.first().and_then(|label| label.strip_prefix(RELEASE_PREFIX));
        let hash = hash.filter(|hash| hash.len() == 16).and_then(|hash| u64::from_str_radix(hash, 16).ok());
        let (service, release) = match labels[..] {
            [_, service, namespace, "svc", ..] if hash.is_some() => {
                (ServiceName::new(namespace, service), hash)
            }
            [service, namespace, "svc", ..] => (ServiceName::new(namespace, service), None),
            [service] => (ServiceName::new("", service), None),
            _ => (Err(Error::from(ErrorKind::BadArguments)), None),
        };
        service.map(|service| Target::Service(Name { service, port, release })).map_err(|_| {
            let detail =
                format!("path: {authority:?} is neither SERVICE.NAMESPACE.svc.DOMAIN:PORT nor IP:PORT");
            Error::bad_arguments(detail)
        })
    }
}

impl Name {
    /// Returns the path under which `Destination.Get` lists the instances of one release.
    pub fn release_path(&self, release: &str) -> String {
        let (hash, host) = (hash_key(release), self.service.host());
        format!("{RELEASE_PREFIX}{hash:016x}.{host}.svc.cluster.local:{}", self.port.unwrap_or(0))
    }

    /// Returns whether this is the name of the backend for `release`.
    pub fn is_of_release(&self, release: &str) -> bool {
        self.release == Some(hash_key(release))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_services_or_addresses() {
        let named = |service: &str, port| {
            Ok(Target::Service(Name { service: service.parse().expect("valid name"), port, release: None }))
        };
        assert_eq!(Target::parse("billing.shop.svc.cluster.local:8080"), named("shop/billing", Some(8080)));
        for name in ["billing.shop.svc.quorate.internal", "billing.shop.svc."] {
            assert_eq!(Target::parse(name), named("shop/billing", None), "{name}");
        }
        assert_eq!(Target::parse("billing:80"), named("billing", Some(80)));
        let address: SocketAddr = "10.0.0.1:80".parse().expect("valid address");
        assert_eq!(Target::parse("10.0.0.1:80"), Ok(Target::Address(address)));
        for name in ["", "example.org:443", "A B.shop.svc.x", "billing.shop.pod.x"] {
            assert!(Target::parse(name).is_err(), "{name}");
        }
    }
}
