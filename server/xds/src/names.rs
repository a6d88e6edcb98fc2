//! Parses xDS resource names. A name is one of:
//! - a service with its namespace (`shop/billing`);
//! - one application version of a service (`shop/billing@2.0`);
//! - a [`Part`] of either, for a gRPC client (`shop/billing+tls@2.0`);
//! - the endpoints of any of these, for given settings of the cluster (`shop/billing#tls,512-4096@2.0`). Without
//!   settings, as in a cluster that a user has written, the name stands for all instances;
//! - the target of a gRPC channel (`billing.shop`).

use std::fmt;

use quorate_core::registry::layout::NAMESPACE;
use quorate_core::registry::names::to_label;
use quorate_core::registry::{Service, ServiceName};
use quorate_core::ring::RingSize;
use quorate_core::text::HostPort;

use super::protocols::HttpVersion;
use super::subset::Transport;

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
    /// Which instances a gRPC client gets, if some use TLS and some do not.
    pub part: Part,
}

/// Chooses between TLS and plaintext instances for a gRPC client, which has one transport for a whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The plaintext instances, or the TLS instances if there are only those.
    Main,
    /// The TLS instances.
    Tls,
    /// Like [`Self::Main`], for a client that [needs a new cluster](super::libraries) when its service becomes empty.
    /// The number differs each time, because the client remembers the clusters that it has used.
    Standby(u64),
}

impl ClusterName {
    /// Parses a resource name. Returns `None` if it does not contain a valid service name.
    pub fn parse(name: &str) -> Option<ClusterName> {
        let (service, release) = match name.split_once('@') {
            Some((service, release)) => (service, Some(release.to_owned())),
            None => (name, None),
        };
        let (service, suffix) = service.split_at(service.find('+').unwrap_or(service.len()));
        // The longer names are those of twins.
        let part = match suffix {
            "" | "+plaintext-fallback" => Part::Main,
            "+tls" | "+tls-fallback" => Part::Tls,
            _ => Part::Standby(suffix.strip_prefix("+standby-")?.parse().ok()?),
        };
        Some(ClusterName { service: service.parse().ok()?, release, part })
    }
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = match self.part {
            Part::Main => "",
            Part::Tls => "+tls",
            Part::Standby(number) => &format!("+standby-{number}"),
        };
        match &self.release {
            Some(release) => write!(f, "{}{suffix}@{release}", self.service),
            // The short name of this service is taken, both as a cluster and as a route configuration.
            None if self.service.to_string() == ALL_ROUTES => {
                write!(f, "{}/{ALL_ROUTES}{suffix}", self.service.namespace())
            }
            None => write!(f, "{}{suffix}", self.service),
        }
    }
}

/// The settings of a cluster that must change together with its endpoints.
///
/// A client receives clusters and endpoints separately. These settings are part of the endpoints' name, so it keeps its
/// old cluster with the old endpoints until it has both parts of the new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// How the cluster secures its connections.
    pub transport: Transport,
    /// The HTTP version of a release's cluster in Envoy.
    pub http: HttpVersion,
    /// The size of the ring, under a keyed policy.
    pub ring_size: Option<RingSize>,
}

impl Settings {
    fn parse(text: &str) -> Option<Settings> {
        let mut settings = Settings::default();
        for word in text.split(',') {
            match (word, word.split_once('-')) {
                ("plain", _) => {}
                ("tls", _) => settings.transport = Transport::Tls,
                ("h1", _) => settings.http = HttpVersion::Http1,
                ("h2", _) => settings.http = HttpVersion::Http2,
                (_, Some(("id", hash))) => {
                    settings.transport = Transport::Identity(u64::from_str_radix(hash, 16).ok()?)
                }
                (_, Some((min, max))) => {
                    settings.ring_size = Some(RingSize { min: min.parse().ok()?, max: max.parse().ok()? })
                }
                _ => return None,
            }
        }
        Some(settings)
    }

    /// Returns a word for each setting that is not the default.
    fn words(self) -> Vec<String> {
        let transport = match self.transport {
            Transport::Plaintext | Transport::Any => None,
            Transport::Tls => Some("tls".into()),
            Transport::Identity(hash) => Some(format!("id-{hash:x}")),
        };
        let http = match self.http {
            HttpVersion::Downstream => None,
            HttpVersion::Http1 => Some("h1".into()),
            HttpVersion::Http2 => Some("h2".into()),
        };
        let ring_size = self.ring_size.map(|RingSize { min, max }| format!("{min}-{max}"));
        [transport, http, ring_size].into_iter().flatten().collect()
    }
}

/// The parsed name of an endpoint assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AssignmentName {
    /// The name of the cluster.
    pub cluster: String,
    /// The settings that the endpoints belong to.
    pub settings: Settings,
}

impl AssignmentName {
    /// Splits a resource name into the cluster's name, which is not validated, and the settings.
    pub fn parse(name: &str) -> AssignmentName {
        let (head, release) = split_release(name);
        let parsed = head.split_once('#').and_then(|(service, settings)| {
            Some(AssignmentName {
                cluster: format!("{service}{release}"),
                settings: Settings::parse(settings)?,
            })
        });
        let settings = Settings { transport: Transport::Any, ..Settings::default() };
        parsed.unwrap_or_else(|| AssignmentName { cluster: name.into(), settings })
    }
}

impl fmt::Display for AssignmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (service, release) = split_release(&self.cluster);
        match &self.settings.words()[..] {
            [] => write!(f, "{service}#plain{release}"),
            words => write!(f, "{service}#{}{release}", words.join(",")),
        }
    }
}

/// Returns the service that the name of a cluster, an assignment or a route configuration refers to.
pub fn service_of(name: &str) -> Option<ServiceName> {
    Some(ClusterName::parse(&AssignmentName::parse(name).cluster)?.service)
}

/// Returns the other of two names for the same instances, between which a client's calls
/// [alternate](super::resizing).
pub fn twin(cluster: &str) -> String {
    let (head, release) = split_release(cluster);
    let (service, part) = head.split_once('+').unwrap_or((head, ""));
    let suffix = match part {
        "plaintext-fallback" => "",
        "tls-fallback" => "+tls",
        "tls" => "+tls-fallback",
        _ => "+plaintext-fallback",
    };
    format!("{service}{suffix}{release}")
}

/// Returns whether `cluster` is the [`twin`] of a usual name.
pub fn is_fallback(cluster: &str) -> bool {
    split_release(cluster).0.split_once('+').is_some_and(|(_, part)| part.ends_with("-fallback"))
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
    ServiceName::new(namespace, &to_label(service)).ok().filter(|_| is_host(service))
}

/// Returns the hosts under which Envoy's clients call a service: with its label, and with the name that its
/// application uses, such as `order_service`.
///
/// Envoy rejects all routes if two services share a host. They cannot, because each name has only one label.
pub fn domains(service: &Service) -> Vec<String> {
    let name = service.name();
    let label = name.service();
    let is_original = |given: &&str| {
        // With the part `svc`, a name could match the long hosts of another namespace's service.
        let is_ambiguous = given.split('.').any(|part| part.eq_ignore_ascii_case("svc"));
        !given.eq_ignore_ascii_case(label) && is_host(given) && !is_ambiguous && to_label(given) == label
    };
    let mut given = service.parsed_entries().filter_map(|entry| Some(entry.alias()?.service.as_str()));
    let original = given.find(is_original).map(str::to_ascii_lowercase);
    let mut domains = Vec::new();
    for spelling in std::iter::once(label).chain(original.as_deref()) {
        let host = format!("{spelling}.{}", name.namespace());
        domains.extend([host.clone(), format!("{host}.svc.*")]);
        // With a dot, the short form would be the host of a service in another namespace.
        if name.namespace() == NAMESPACE && !spelling.contains('.') {
            domains.push(spelling.into());
        }
    }
    domains
}

/// Returns whether a service's name is valid in an authority, as `Order_Service` is.
fn is_host(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    name.split('.').all(|part| !part.is_empty() && part.bytes().all(is_valid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_parse_as_services_and_releases() {
        for name in [
            "billing",
            "shop/billing",
            "shop/billing@2.0/x@y",
            "billing@",
            "billing+tls@+tls",
            "default/quorate",
        ] {
            assert_eq!(ClusterName::parse(name).expect("valid name").to_string(), name);
        }
        assert_eq!(ClusterName::parse("default/billing").expect("valid name").to_string(), "billing");
        for name in ["", "Billing", "a/b/c", "@2"] {
            assert_eq!(ClusterName::parse(name), None, "{name}");
        }
    }

    #[test]
    fn twins_name_the_same_instances() {
        for name in ["billing", "shop/a-fallback", "billing@1+tls-fallback", "billing+tls", "billing+tls@2"] {
            let other = twin(name);
            assert_eq!(ClusterName::parse(&other), ClusterName::parse(name));
            assert_eq!(twin(&other), name);
            assert!(is_fallback(&other) && !is_fallback(name), "{name}");
        }
    }

    #[test]
    fn settings_are_not_confused_with_a_release() {
        for cluster in ["billing", "shop/billing@", "billing@2#1-2"] {
            for ring_size in [None, Some(RingSize { min: 512, max: 4096 })] {
                for transport in [Transport::Plaintext, Transport::Tls, Transport::Identity(0xab)] {
                    let settings = Settings { transport, http: HttpVersion::Http2, ring_size };
                    let name = AssignmentName { cluster: cluster.into(), settings };
                    assert_eq!(AssignmentName::parse(&name.to_string()), name);
                }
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
