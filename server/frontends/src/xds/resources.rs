//! Translates a service into xDS resources.
//!
//! Envoy and the gRPC libraries accept different fields and interpret them differently. Comments explain
//! wherever the code accounts for such a difference. A cluster resource must not depend on the service's
//! instances, because Envoy drains its connections whenever a cluster changes. The only exception is a hash
//! ring whose size grows with the instance count (see docs/mesh.md).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use prost::Message;
use prost_types::Any;
use quorate_core::registry::locality::{Locale, serving};
use quorate_core::registry::{Balancing, Entry, Policy, Service, ServiceName};
use quorate_proto::xds;

use super::names::{ALL_ROUTES, ClusterName};

/// The request header that carries the hash key, for policies that balance by key.
pub const KEY_HEADER: &str = "quorate-key";
/// Circuit breaker limit on a client's in-flight requests to a service. It is set high to override the
/// clients' default limit of only 1,024.
const IN_FLIGHT_MAX: u32 = 1_000_000;
/// Percentage of failed requests at which gRPC clients eject an endpoint. A percentage is used because gRPC
/// clients do not support ejection after a number of consecutive failures.
const FAILURE_PERCENT: u32 = 50;

/// The xDS resource types, in the order in which updates must be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// CDS: a service and its load balancing policy.
    Cluster,
    /// EDS: a service's instances.
    Assignment,
    /// LDS: the first resource that a gRPC client requests.
    Listener,
    /// RDS: maps requests to clusters.
    Route,
}

impl Kind {
    /// All resource types, in update order.
    pub const ALL: [Kind; 4] = [Kind::Cluster, Kind::Assignment, Kind::Listener, Kind::Route];

    /// Returns the type URL used in requests and responses.
    pub fn url(self) -> &'static str {
        match self {
            Kind::Cluster => "type.googleapis.com/envoy.config.cluster.v3.Cluster",
            Kind::Assignment => "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment",
            Kind::Listener => "type.googleapis.com/envoy.config.listener.v3.Listener",
            Kind::Route => "type.googleapis.com/envoy.config.route.v3.RouteConfiguration",
        }
    }

    /// Returns the resource type with this type URL.
    pub fn of(url: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.url() == url)
    }

    /// Returns a short name for logs and status output.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Cluster => "cluster",
            Kind::Assignment => "endpoints",
            Kind::Listener => "listener",
            Kind::Route => "route",
        }
    }

    /// Returns whether a state-of-the-world response must contain all resources of this type, so that an
    /// absent resource counts as deleted.
    pub fn requires_full_state(self) -> bool {
        matches!(self, Kind::Cluster | Kind::Listener)
    }
}

/// The properties of a client that affect the resources built for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientInfo {
    /// True for Envoy, false for a proxyless gRPC client.
    pub is_envoy: bool,
    /// The client's location, for locality-aware routing.
    pub locale: Locale,
}

/// A service, restricted to what one client may read.
pub struct ServiceView<'a> {
    /// The unfiltered service.
    pub service: &'a Service,
    /// The instances that the client may read.
    pub entries: Vec<&'a Arc<Entry>>,
    /// The service's policy, or the default if it has none or the client may not read it.
    pub policy: Policy,
}

impl ServiceView<'_> {
    /// Returns the releases in the traffic split that have usable instances, with their weights. An empty
    /// result means that traffic is not split.
    pub fn releases(&self) -> Vec<(&str, u32)> {
        let has_usable_instance = |version: &str| {
            self.entries
                .iter()
                .any(|entry| entry.instance.version == version && entry.instance.status().is_usable())
        };
        let parts =
            self.policy.split.iter().filter(|part| part.weight > 0 && has_usable_instance(&part.version));
        parts.map(|part| (&*part.version, part.weight)).collect()
    }

    /// Returns the names of the service's clusters: one for the whole service and one per release.
    pub fn clusters(&self) -> Vec<ClusterName> {
        let service = self.service.name();
        let releases = self.releases().into_iter().map(|(release, _)| Some(release.to_owned()));
        std::iter::once(None)
            .chain(releases)
            .map(|release| ClusterName { service: service.clone(), release })
            .collect()
    }
}

fn any(url: &str, message: &impl Message) -> Any {
    Any { type_url: format!("type.googleapis.com/{url}"), value: message.encode_to_vec() }
}

fn seconds(milliseconds: u32) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::from(milliseconds / 1000),
        nanos: (milliseconds % 1000) as i32 * 1_000_000,
    }
}

fn ads_source() -> Option<xds::ConfigSource> {
    Some(xds::ConfigSource { ads: Some(xds::Empty {}), resource_api_version: xds::ApiVersion::V3.into() })
}

/// Builds the API listener for a gRPC client's target. It only points to the route configuration.
pub fn listener(name: &str, service: &ServiceName) -> xds::Listener {
    let router = any("envoy.extensions.filters.http.router.v3.Router", &xds::Empty {});
    let manager = xds::HttpConnectionManager {
        stat_prefix: service.to_string(),
        rds: Some(xds::Rds { config_source: ads_source(), route_config_name: service.to_string() }),
        http_filters: vec![xds::HttpFilter { name: "router".into(), typed_config: Some(router) }],
    };
    let url = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";
    let api_listener = Some(xds::ApiListener { api_listener: Some(any(url, &manager)) });
    xds::Listener { name: name.into(), api_listener }
}

/// Builds the route configuration for one service.
pub fn route(seen: &ServiceView<'_>) -> xds::RouteConfiguration {
    xds::RouteConfiguration {
        name: seen.service.name().to_string(),
        virtual_hosts: vec![host(seen, vec!["*".into()])],
        ignore_port_in_host_matching: false,
    }
}

/// Builds the route configuration for all given services, matched by the request's host: `billing` or
/// `billing.shop`.
pub fn routes<'a>(all: impl IntoIterator<Item = ServiceView<'a>>) -> xds::RouteConfiguration {
    let host = |seen: ServiceView<'_>| {
        let name = seen.service.name();
        let mut domains = vec![format!("{}.{}", name.service(), name.namespace())];
        if name.to_string() == name.service() {
            domains.push(name.service().into());
        }
        host(&seen, domains)
    };
    xds::RouteConfiguration {
        name: ALL_ROUTES.into(),
        virtual_hosts: all.into_iter().map(host).collect(),
        ignore_port_in_host_matching: true,
    }
}

fn host(seen: &ServiceView<'_>, domains: Vec<String>) -> xds::VirtualHost {
    use xds::route_action::ClusterSpecifier;
    let (policy, name) = (&seen.policy, seen.service.name().to_string());
    let releases = seen.releases();
    let to = match releases.is_empty() {
        true => ClusterSpecifier::Cluster(name.clone()),
        false => ClusterSpecifier::WeightedClusters(xds::WeightedCluster {
            clusters: releases
                .into_iter()
                .map(|(release, weight)| xds::ClusterWeight {
                    name: format!("{name}@{release}"),
                    weight: Some(weight),
                })
                .collect(),
        }),
    };
    let retries = policy.retry_budget.attempts_max.saturating_sub(1);
    let action = xds::RouteAction {
        cluster_specifier: Some(to),
        // Always set `timeout`, because Envoy defaults to 15 s. gRPC reads `max_stream_duration` instead.
        timeout: Some(seconds(policy.timeout_ms)),
        max_stream_duration: (policy.timeout_ms > 0)
            .then(|| xds::MaxStreamDuration { max_stream_duration: Some(seconds(policy.timeout_ms)) }),
        retry_policy: (retries > 0).then(|| xds::RetryPolicy {
            retry_on: "connect-failure,refused-stream,unavailable".into(),
            num_retries: Some(retries),
        }),
        hash_policy: match is_keyed(policy) {
            true => {
                vec![xds::HashPolicy { header: Some(xds::HashHeader { header_name: KEY_HEADER.into() }) }]
            }
            false => Vec::new(),
        },
    };
    let everything =
        xds::RouteMatch { path_specifier: Some(xds::route_match::PathSpecifier::Prefix(String::new())) };
    let prefix = match domains == ["*"] {
        true => everything,
        false => {
            xds::RouteMatch { path_specifier: Some(xds::route_match::PathSpecifier::Prefix("/".into())) }
        }
    };
    xds::VirtualHost {
        name,
        domains,
        routes: vec![xds::Route { r#match: Some(prefix), route: Some(action) }],
    }
}

/// Builds the cluster resource for a service, or for one of its releases.
pub fn cluster(seen: &ServiceView<'_>, part: &ClusterName, client_info: &ClientInfo) -> xds::Cluster {
    let (policy, name) = (&seen.policy, part.to_string());
    let protocol = xds::HttpProtocolOptions {
        use_downstream_protocol_config: Some(xds::DownstreamProtocol {
            http_protocol_options: Some(xds::Empty {}),
            http2_protocol_options: Some(xds::Empty {}),
        }),
    };
    let protocol_name = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
    let mut cluster = xds::Cluster {
        r#type: xds::DiscoveryType::Eds.into(),
        eds_cluster_config: Some(xds::EdsClusterConfig {
            eds_config: ads_source(),
            service_name: name.clone(),
        }),
        name,
        connect_timeout: Some(seconds(5_000)),
        circuit_breakers: Some(xds::CircuitBreakers {
            thresholds: vec![xds::Thresholds {
                max_connections: Some(IN_FLIGHT_MAX),
                max_pending_requests: Some(IN_FLIGHT_MAX),
                max_requests: Some(IN_FLIGHT_MAX),
                max_retries: Some(IN_FLIGHT_MAX),
            }],
        }),
        outlier_detection: outlier_detection(policy, client_info),
        // Disable the client's panic mode: the registry has already applied its own panic threshold.
        common_lb_config: Some(xds::CommonLbConfig {
            healthy_panic_threshold: Some(xds::Percent { value: 0.0 }),
        }),
        typed_extension_protocol_options: Default::default(),
        load_balancing_policy: balancers(seen, client_info),
        ..xds::Cluster::default()
    };
    if !client_info.is_envoy && is_keyed(policy) {
        // Use the legacy ring hash fields, which all gRPC clients support. The newer `load_balancing_policy`
        // field does not work with the Node.js client, which parses the ring sizes in it as strings and
        // rejects them.
        let size = seen.service.ring().ring.size();
        let (minimum_ring_size, maximum_ring_size) = (Some(size.min), Some(size.max));
        cluster.lb_policy = xds::LbPolicy::RingHash.into();
        cluster.ring_hash_lb_config = Some(xds::RingHashLbConfig { minimum_ring_size, maximum_ring_size });
    }
    if client_info.is_envoy {
        let options = &mut cluster.typed_extension_protocol_options;
        options.insert(protocol_name.into(), any(protocol_name, &protocol));
    }
    cluster
}

fn outlier_detection(policy: &Policy, client_info: &ClientInfo) -> Option<xds::OutlierDetection> {
    let outlier = &policy.outlier;
    if outlier.failures == 0 {
        return None;
    }
    let common = xds::OutlierDetection {
        base_ejection_time: Some(seconds(outlier.ejection_ms.max(1))),
        max_ejection_percent: Some(outlier.ejected_permille_max / 10),
        enforcing_success_rate: Some(0),
        ..Default::default()
    };
    Some(match client_info.is_envoy {
        true => xds::OutlierDetection {
            consecutive_5xx: Some(outlier.failures),
            enforcing_consecutive_5xx: Some(100),
            ..common
        },
        false => xds::OutlierDetection {
            failure_percentage_threshold: Some(FAILURE_PERCENT),
            enforcing_failure_percentage: Some(100),
            failure_percentage_minimum_hosts: Some(2),
            failure_percentage_request_volume: Some(outlier.failures.max(2) * 2),
            ..common
        },
    })
}

fn is_keyed(policy: &Policy) -> bool {
    matches!(policy.balancing, Balancing::RingHash | Balancing::Maglev)
}

/// Builds the list of load balancing policies, of which a client uses the first that it supports. With
/// `None`, the client uses the cluster's `lb_policy`, which defaults to round robin.
fn balancers(seen: &ServiceView<'_>, client_info: &ClientInfo) -> Option<xds::LoadBalancingPolicy> {
    const BALANCERS: &str = "envoy.extensions.load_balancing_policies";
    let plain = |name: &str| (format!("{BALANCERS}.{name}"), xds::Empty {}.encode_to_vec());
    let ring = || {
        let ring = seen.service.ring();
        let size = ring.ring.size();
        let ring = xds::RingHash {
            hash_function: xds::HashFunction::XxHash.into(),
            minimum_ring_size: Some(size.min),
            maximum_ring_size: Some(size.max),
        };
        (format!("{BALANCERS}.ring_hash.v3.RingHash"), ring.encode_to_vec())
    };
    if !client_info.is_envoy && is_keyed(&seen.policy) {
        return None;
    }
    let named: Vec<(String, Vec<u8>)> = match seen.policy.balancing {
        Balancing::RoundRobin | Balancing::WeightedRoundRobin => return None,
        Balancing::Random | Balancing::WeightedRandom if client_info.is_envoy => {
            vec![plain("random.v3.Random")]
        }
        Balancing::Random | Balancing::WeightedRandom => return None,
        Balancing::LeastRequest | Balancing::PeakEwma | Balancing::LeastLoad => {
            vec![plain("least_request.v3.LeastRequest"), plain("round_robin.v3.RoundRobin")]
        }
        Balancing::RingHash => vec![ring()],
        Balancing::Maglev => vec![plain("maglev.v3.Maglev"), ring()],
    };
    let list = |named: Vec<(String, Vec<u8>)>| xds::LoadBalancingPolicy {
        policies: named
            .into_iter()
            .map(|(url, value)| xds::Balancer {
                typed_extension_config: Some(xds::Extension {
                    name: url.clone(),
                    typed_config: Some(Any { type_url: format!("type.googleapis.com/{url}"), value }),
                }),
            })
            .collect(),
    };
    if client_info.is_envoy {
        return Some(list(named));
    }
    // gRPC honours locality weights only if the policy is wrapped in `WrrLocality`.
    let within = xds::WrrLocality { endpoint_picking_policy: Some(list(named)) };
    Some(list(vec![(format!("{BALANCERS}.wrr_locality.v3.WrrLocality"), within.encode_to_vec())]))
}

/// Builds the endpoint assignment for a service or one of its releases. Also returns how many instances were
/// omitted because they lack an IP address or the policy's port.
pub fn assignment(
    seen: &ServiceView<'_>,
    part: &ClusterName,
    client_info: &ClientInfo,
) -> (xds::ClusterLoadAssignment, usize) {
    let policy = &seen.policy;
    let of_release =
        |entry: &&Arc<Entry>| part.release.as_ref().is_none_or(|release| *release == entry.instance.version);
    let selected = seen.entries.iter().copied().filter(of_release);
    let tiers = serving(seen.service, policy, &client_info.locale, selected);
    let (mut addresses, mut left_out) = (BTreeSet::new(), 0);
    let mut endpoints = Vec::new();
    for tier in tiers {
        let mut localities: BTreeMap<(xds_locality::Key, u32), Vec<xds::LbEndpoint>> = BTreeMap::new();
        for entry in tier {
            let instance = &entry.instance;
            let port = instance.port(&policy.port);
            let (Ok(address), Some(port)) = (instance.address.parse::<IpAddr>(), port) else {
                left_out += 1;
                continue;
            };
            // Clients reject an assignment that contains a duplicate address.
            if !addresses.insert((address, port)) {
                continue;
            }
            let (locality, weight) = xds_locality::of(instance, policy);
            let endpoint = xds::LbEndpoint {
                endpoint: Some(xds::Endpoint {
                    address: Some(xds::Address {
                        socket_address: Some(xds::SocketAddress {
                            address: address.to_string(),
                            port_value: port.into(),
                        }),
                    }),
                }),
                load_balancing_weight: (weight > 0).then_some(weight),
            };
            localities.entry(locality).or_default().push(endpoint);
        }
        let priority = endpoints.last().map_or(0, |last: &xds::LocalityLbEndpoints| last.priority + 1);
        endpoints.extend(localities.into_iter().map(|((locality, weight), lb_endpoints)| {
            // gRPC ignores a locality that has no weight.
            let all = weight.saturating_mul(lb_endpoints.len() as u32).max(1);
            xds::LocalityLbEndpoints {
                locality: Some(locality.into()),
                load_balancing_weight: Some(if weight == 0 { 1 } else { all }),
                lb_endpoints,
                priority,
            }
        }));
    }
    (xds::ClusterLoadAssignment { cluster_name: part.to_string(), endpoints }, left_out)
}

/// Groups instances into localities. Some clients honour only locality weights, so the grouping expresses
/// instance weights as locality weights.
mod xds_locality {
    use quorate_core::registry::{Balancing, Instance, Policy};
    use quorate_proto::xds;

    /// A locality's region, zone and sub-zone.
    pub type Key = LocalityKey;

    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub struct LocalityKey(String, String, String);

    impl From<LocalityKey> for xds::Locality {
        fn from(LocalityKey(region, zone, sub_zone): LocalityKey) -> xds::Locality {
            xds::Locality { region, zone, sub_zone }
        }
    }

    /// Returns `((locality, share), endpoint_weight)` for an instance. The locality's weight is `share` times
    /// its number of endpoints, or 1 if `share` is 0. An `endpoint_weight` of 0 means that the endpoint's
    /// weight is left unset.
    pub fn of(instance: &Instance, policy: &Policy) -> ((LocalityKey, u32), u32) {
        let at = &instance.locality;
        let locality_key = |sub_zone: String| LocalityKey(at.region.clone(), at.zone.clone(), sub_zone);
        match policy.balancing {
            // gRPC multiplies each endpoint's weight by its locality's weight, which would distort the hash
            // ring. So put all instances in one locality of weight 1.
            Balancing::RingHash | Balancing::Maglev => {
                ((LocalityKey(String::new(), String::new(), "ring".into()), 0), instance.weight)
            }
            // With these algorithms, gRPC honours only locality weights. So give each distinct instance
            // weight its own locality.
            Balancing::WeightedRoundRobin | Balancing::WeightedRandom => {
                let sub_zone = format!("{}w{}", at.sub_zone, instance.weight);
                ((locality_key(sub_zone), instance.weight), instance.weight)
            }
            _ => ((locality_key(at.sub_zone.clone()), 1), 0),
        }
    }
}
