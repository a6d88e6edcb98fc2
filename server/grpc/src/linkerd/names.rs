//! Parses the target of a Linkerd proxy's request: a service's DNS name, or the address that the application
//! dialled.

use std::net::SocketAddr;

use quorate_core::error::{Error, ErrorKind};
use quorate_core::registry::ServiceName;
use quorate_core::text::HostPort;

/// The destination that a proxy wants to resolve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A service, named as `SERVICE.NAMESPACE.svc.DOMAIN:PORT`. The domain and port are ignored.
    Service(ServiceName),
    /// A socket address, which may belong to a registered instance.
    Address(SocketAddr),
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
        let host = HostPort::parse(authority).map_or(authority, |address| address.host);
        let mut labels = host.trim_end_matches('.').split('.');
        let (service, namespace, kind) = (labels.next(), labels.next(), labels.next());
        let name = match (service, namespace, kind) {
            (Some(service), Some(namespace), Some("svc")) => ServiceName::new(namespace, service),
            (Some(service), None, _) => ServiceName::new("", service),
            _ => Err(Error::from(ErrorKind::BadArguments)),
        };
        name.map(Target::Service).map_err(|_| {
            let detail =
                format!("path: {authority:?} is neither SERVICE.NAMESPACE.svc.DOMAIN:PORT nor IP:PORT");
            Error::bad_arguments(detail)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_services_or_addresses() {
        let billing = Target::Service("shop/billing".parse().expect("valid name"));
        for name in
            ["billing.shop.svc.cluster.local:8080", "billing.shop.svc.quorate.internal", "billing.shop.svc."]
        {
            assert_eq!(Target::parse(name), Ok(billing.clone()), "{name}");
        }
        assert_eq!(Target::parse("billing:80"), Ok(Target::Service("billing".parse().expect("valid name"))));
        let address: SocketAddr = "10.0.0.1:80".parse().expect("valid address");
        assert_eq!(Target::parse("10.0.0.1:80"), Ok(Target::Address(address)));
        for name in ["", "example.org:443", "A B.shop.svc.x", "billing.shop.pod.x"] {
            assert!(Target::parse(name).is_err(), "{name}");
        }
    }
}
