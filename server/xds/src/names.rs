//! Parses xDS resource names. A name is one of:
//! - a service with its namespace (`shop/billing`);
//! - one application version of a service (`shop/billing@2.0`);
//! - the endpoints of either for one size of its ring (`shop/billing#512-4096@2.0`);
//! - the target of a gRPC channel (`billing.shop`).

use std::fmt;

use quorate_core::registry::ServiceName;
use quorate_core::registry::names::to_label;
use quorate_core::ring::RingSize;
use quorate_core::text::HostPort;

/// Name of the route configuration that covers all services in an Envoy node's namespaces. The name is
/// reserved: Envoy's bootstrap configuration also uses it for a static cluster, so it must never name the xDS
/// cluster of a service.
pub const ALL_ROUTES: &str = "quorate";

/// The parsed name of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterName {
    /// The service.
    pub service: ServiceName,
    /// The release (instance version) that the name selects, as used in a traffic split. `None` selects all
    /// instances.
    pub release: Option<String>,
}

impl ClusterName {
    /// Parses a resource name. Returns `None` if it does not contain a valid service name.
    pub fn parse(name: &str) -> Option<ClusterName> {
        let (service, release) = match name.split_once('@') {
            Some((service, release)) => (service, Some(release.to_owned())),
            None => (name, None),
        };
        Some(ClusterName { service: service.parse().ok()?, release })
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.release {
            Some(release) => write!(f, "{}@{release}", self.service),
            // The short name of this service is taken, both as a cluster and as a route configuration.
            None if self.service.to_string() == ALL_ROUTES => {
                write!(f, "{}/{ALL_ROUTES}", self.service.namespace())
            }
            None => self.service.fmt(f),
        }
    }
}

/// The parsed name of an endpoint assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignmentName {
    /// The name of the cluster.
    pub cluster: String,
    /// The ring size that the endpoints belong to. With `None`, the name means the current endpoints.
    pub ring_size: Option<RingSize>,
}

impl AssignmentName {
    /// Splits a resource name into the cluster's name, which is not validated, and the ring size.
    pub fn parse(name: &str) -> AssignmentName {
        let (head, release) = split_release(name);
        let sized = head.split_once('#').and_then(|(service, size)| {
            let (min, max) = size.split_once('-')?;
            let ring_size = Some(RingSize { min: min.parse().ok()?, max: max.parse().ok()? });
            Some(AssignmentName { cluster: format!("{service}{release}"), ring_size })
        });
        sized.unwrap_or_else(|| AssignmentName { cluster: name.into(), ring_size: None })
    }
}

impl fmt::Display for AssignmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (service, release) = split_release(&self.cluster);
        match self.ring_size {
            Some(RingSize { min, max }) => write!(f, "{service}#{min}-{max}{release}"),
            None => f.write_str(&self.cluster),
        }
    }
}

/// Splits a name before its `@`. The release can be any text, so nothing may follow it.
fn split_release(name: &str) -> (&str, &str) {
    name.split_at(name.find('@').unwrap_or(name.len()))
}

/// Parses the service name in a gRPC target `xds:///NAME`: `billing`, `billing.shop`, `billing.shop.svc.DOMAIN`
/// or `shop/billing`. A trailing `:PORT` is ignored, so that a target written for another resolver also works.
pub fn target(name: &str) -> Option<ServiceName> {
    let name = HostPort::parse(name).map_or(name, |address| address.host);
    let (namespace, service) = match (name.split_once('/'), &name.splitn(4, '.').collect::<Vec<_>>()[..]) {
        (Some(parts), _) => parts,
        (None, &[service]) => ("", service),
        (None, &([service, namespace] | [service, namespace, "svc", ..])) => (namespace, service),
        _ => return None,
    };
    // Accept the spellings that are valid in an authority, such as `Order_Service`.
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if service.is_empty() || !service.bytes().all(is_valid) {
        return None;
    }
    ServiceName::new(namespace, &to_label(service)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_parse_as_services_and_releases() {
        for name in ["billing", "shop/billing", "shop/billing@2.0/x@y", "billing@", "default/quorate"] {
            assert_eq!(ClusterName::parse(name).expect("valid name").to_string(), name);
        }
        assert_eq!(ClusterName::parse("default/billing").expect("valid name").to_string(), "billing");
        for name in ["", "Billing", "a/b/c", "@2"] {
            assert_eq!(ClusterName::parse(name), None, "{name}");
        }
    }

    #[test]
    fn a_ring_size_is_not_confused_with_a_release() {
        for cluster in ["billing", "shop/billing@", "billing@2#1-2"] {
            for ring_size in [None, Some(RingSize { min: 512, max: 4096 })] {
                let name = AssignmentName { cluster: cluster.into(), ring_size };
                assert_eq!(AssignmentName::parse(&name.to_string()), name);
            }
        }
    }

    #[test]
    fn a_target_names_a_service_as_a_path_or_as_a_host() {
        for name in
            ["shop/billing:8080", "billing.shop", "Billing.shop:80", "billing.shop.svc.quorate.internal"]
        {
            assert_eq!(target(name).map(|name| name.to_string()), Some("shop/billing".into()), "{name}");
        }
        for name in ["billing:http", "billing.shop.example", ".shop", "a/b/c", ""] {
            assert_eq!(target(name), None, "{name}");
        }
    }
}
