//! Parses xDS resource names: a service (`shop/billing`), optionally with a release (`shop/billing@2.0`).

use std::fmt;

use quorate_core::registry::ServiceName;

/// Name of the route configuration that covers all services in an Envoy node's namespaces.
pub const ALL_ROUTES: &str = "quorate";

/// The parsed name of a cluster or of its endpoint assignment.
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
            None => self.service.fmt(f),
        }
    }
}

/// Parses the service name in a gRPC target `xds:///NAME`. A trailing `:PORT` is ignored, so that a target
/// written for another resolver also works.
pub fn target(name: &str) -> Option<ServiceName> {
    let name = match name.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => name,
    };
    name.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_parse_as_services_and_releases() {
        for name in ["billing", "shop/billing", "shop/billing@2.0/x@y", "billing@"] {
            assert_eq!(ClusterName::parse(name).expect("valid name").to_string(), name);
        }
        assert_eq!(ClusterName::parse("default/billing").expect("valid name").to_string(), "billing");
        for name in ["", "Billing", "a/b/c", "@2"] {
            assert_eq!(ClusterName::parse(name), None, "{name}");
        }
        assert_eq!(target("shop/billing:8080").map(|name| name.to_string()), Some("shop/billing".into()));
        assert_eq!(target("billing:http"), None);
    }
}
