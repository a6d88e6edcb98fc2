//! Names of resources: a service, `shop/billing`, and perhaps one of its releases, `shop/billing@2.0`.

use std::fmt;

use quorate_core::registry::ServiceName;

/// The routes to all services that an Envoy's node asks for.
pub const ALL_ROUTES: &str = "quorate";

/// What a cluster's or an assignment's name means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The service.
    pub service: ServiceName,
    /// One release of it; all if there is no split.
    pub release: Option<String>,
}

impl Part {
    /// Reads a name; `None` if no service can have it.
    pub fn parse(name: &str) -> Option<Part> {
        let (service, release) = match name.split_once('@') {
            Some((service, release)) => (service, Some(release.to_owned())),
            None => (name, None),
        };
        Some(Part { service: service.parse().ok()?, release })
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.release {
            Some(release) => write!(f, "{}@{release}", self.service),
            None => self.service.fmt(f),
        }
    }
}

/// The service that a gRPC client calls as `xds:///NAME`. A port behind it, as other resolvers need one, says nothing here.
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
    fn names_mean_services_and_releases() {
        for name in ["billing", "shop/billing", "shop/billing@2.0/x@y", "billing@"] {
            assert_eq!(Part::parse(name).expect("a service").to_string(), name);
        }
        assert_eq!(Part::parse("default/billing").expect("a service").to_string(), "billing");
        for name in ["", "Billing", "a/b/c", "@2"] {
            assert_eq!(Part::parse(name), None, "{name}");
        }
        assert_eq!(target("shop/billing:8080").map(|name| name.to_string()), Some("shop/billing".into()));
        assert_eq!(target("billing:http"), None);
    }
}
