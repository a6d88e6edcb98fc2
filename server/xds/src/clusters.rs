//! Builds xDS clusters (CDS), which define how a client balances and limits its requests to a service.
//!
//! Envoy drains its connections whenever a cluster changes. To keep that rare, a cluster built for Envoy
//! depends on the service's instances in only two ways: on their protocols, and on the size of the hash ring,
//! which can grow with the number of instances.

use prost::Message;
use quorate_core::registry::Balancing;
use quorate_proto::xds;

use super::endpoints::ring;
use super::libraries::Limitation;
use super::names::{AssignmentName, Settings};
use super::protocols::{HTTP_OPTIONS, HttpVersion};
use super::resources::{ServiceView, ads_source, any, duration};
use super::security;
use super::subset::Subset;

/// The highest circuit breaker limit on a client's in-flight requests to a service. This value is also the
/// default if the service's policy sets no limit, because the clients' own default is only 1,024.
const IN_FLIGHT_MAX: u32 = 1_000_000;
/// Percentage of failed requests at which gRPC clients eject an endpoint. A percentage is used because gRPC
/// clients do not support ejection after a number of consecutive failures.
const FAILURE_PERCENT: u32 = 50;

/// Builds the xDS cluster `name`, which calls `subset`.
pub fn cluster(view: &ServiceView, name: &str, subset: Subset<'_>) -> xds::Cluster {
    let mut cluster = xds::Cluster {
        name: name.into(),
        r#type: xds::DiscoveryType::Eds.into(),
        eds_cluster_config: Some(xds::EdsClusterConfig {
            eds_config: ads_source(),
            service_name: AssignmentName { cluster: name.into(), settings: settings(view, subset) }
                .to_string(),
        }),
        connect_timeout: Some(duration(5_000)),
        outlier_detection: outlier_detection(view),
        // Disable the client's panic mode: the registry has already applied its own panic threshold.
        common_lb_config: Some(xds::CommonLbConfig {
            healthy_panic_threshold: Some(xds::Percent { value: 0.0 }),
        }),
        load_balancing_policy: balancers(view, subset),
        ..xds::Cluster::default()
    };
    match view.client.is_envoy {
        true => configure_envoy(&mut cluster, view, subset),
        false => configure_grpc(&mut cluster, view, subset),
    }
    security::configure(&mut cluster, view, subset.transport);
    cluster
}

/// Returns the settings that the name of the cluster's endpoints has.
pub fn settings(view: &ServiceView, subset: Subset<'_>) -> Settings {
    // A release's cluster has the other releases' instances while it has none of its own.
    let may_switch = view.client.is_envoy && subset.release.is_some();
    // A client with twins gains nothing from a new name for each size, and would reconnect to all instances.
    let names_size = view.is_keyed() && !view.has_twin_clusters();
    Settings {
        transport: subset.transport,
        http: if may_switch { HttpVersion::of(view, subset.release) } else { HttpVersion::default() },
        ring_size: names_size.then(|| ring(view, subset).size),
    }
}

fn configure_envoy(cluster: &mut xds::Cluster, view: &ServiceView, subset: Subset<'_>) {
    let version = HttpVersion::of(view, subset.release);
    let budget = view.policy.retry_budget;
    let mut thresholds = xds::Thresholds {
        max_connections: Some(IN_FLIGHT_MAX),
        max_pending_requests: Some(IN_FLIGHT_MAX),
        max_requests: Some(IN_FLIGHT_MAX),
        max_retries: None,
        retry_budget: Some(xds::RetryBudget {
            budget_percent: Some(xds::Percent { value: f64::from(budget.permille.min(1000)) / 10.0 }),
            min_retry_concurrency: Some(budget.per_second_min),
        }),
    };
    let (mut per_host_thresholds, mut streams_max) = (Vec::new(), None);
    if let Some(breaker) = view.policy.circuit_breaker {
        // For a single instance, Envoy can limit only connections. So the limit on requests is expressed as
        // connections times the streams on each.
        let requests = breaker.requests.min(IN_FLIGHT_MAX);
        let (connections, streams) =
            if version == HttpVersion::Http2 { (1, requests) } else { (requests, 1) };
        per_host_thresholds
            .push(xds::Thresholds { max_connections: Some(connections), ..Default::default() });
        streams_max = Some(streams);
        // Envoy also counts a request as pending while its connection is being opened.
        thresholds.max_pending_requests = Some(breaker.pending.saturating_add(requests));
    }
    cluster.circuit_breakers =
        Some(xds::CircuitBreakers { thresholds: vec![thresholds], per_host_thresholds });
    cluster.typed_extension_protocol_options.insert(HTTP_OPTIONS.into(), version.options(streams_max));
}

fn configure_grpc(cluster: &mut xds::Cluster, view: &ServiceView, subset: Subset<'_>) {
    // gRPC limits the requests to a whole cluster, and has no queue.
    let requests_max = view.policy.circuit_breaker.map_or(IN_FLIGHT_MAX, |breaker| {
        let instances = subset.tiers(view).first().map_or(1, Vec::len);
        breaker.requests.saturating_mul(instances as u32).saturating_add(breaker.pending).min(IN_FLIGHT_MAX)
    });
    let thresholds = vec![xds::Thresholds { max_requests: Some(requests_max), ..Default::default() }];
    cluster.circuit_breakers = Some(xds::CircuitBreakers { thresholds, per_host_thresholds: Vec::new() });
    if view.is_keyed() {
        // Use the legacy ring hash fields, which all gRPC clients support. The newer `load_balancing_policy`
        // field does not work with the Node.js client, which parses the ring sizes in it as strings and
        // rejects them.
        let size = ring(view, subset).size;
        let (minimum_ring_size, maximum_ring_size) = (Some(size.min), Some(size.max));
        cluster.lb_policy = xds::LbPolicy::RingHash.into();
        cluster.ring_hash_lb_config = Some(xds::RingHashLbConfig { minimum_ring_size, maximum_ring_size });
    }
}

fn outlier_detection(view: &ServiceView) -> Option<xds::OutlierDetection> {
    let outlier = &view.policy.outlier;
    if outlier.failures == 0 || view.enforces_ownership() || view.client.has(Limitation::HangsWithEjection) {
        return None;
    }
    let common = xds::OutlierDetection {
        base_ejection_time: Some(duration(outlier.ejection_ms.max(1))),
        max_ejection_percent: Some(outlier.ejected_permille_max / 10),
        enforcing_success_rate: Some(0),
        ..Default::default()
    };
    Some(match view.client.is_envoy {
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

/// Builds the list of load balancing policies, of which a client uses the first that it supports. With
/// `None`, the client uses the cluster's `lb_policy`, which defaults to round robin.
fn balancers(view: &ServiceView, subset: Subset<'_>) -> Option<xds::LoadBalancingPolicy> {
    let plain = |name: &str| balancer(name, &xds::Empty {});
    let ring = || {
        let size = ring(view, subset).size;
        let ring = xds::RingHash {
            hash_function: xds::HashFunction::XxHash.into(),
            minimum_ring_size: Some(size.min),
            maximum_ring_size: Some(size.max),
        };
        balancer("ring_hash.v3.RingHash", &ring)
    };
    if !view.client.is_envoy && view.is_keyed() {
        return None;
    }
    let policies = match view.policy.balancing {
        Balancing::RoundRobin | Balancing::WeightedRoundRobin => return None,
        Balancing::Random | Balancing::WeightedRandom if view.client.is_envoy => {
            vec![plain("random.v3.Random")]
        }
        Balancing::Random | Balancing::WeightedRandom => return None,
        Balancing::LeastRequest | Balancing::PeakEwma | Balancing::LeastLoad => {
            vec![plain("least_request.v3.LeastRequest"), plain("round_robin.v3.RoundRobin")]
        }
        Balancing::RingHash => vec![ring()],
        Balancing::Maglev => vec![plain("maglev.v3.Maglev"), ring()],
    };
    let list = Some(xds::LoadBalancingPolicy { policies });
    if view.client.is_envoy {
        return list;
    }
    // gRPC honours locality weights only if the policy is wrapped in `WrrLocality`.
    let within = xds::WrrLocality { endpoint_picking_policy: list };
    Some(xds::LoadBalancingPolicy { policies: vec![balancer("wrr_locality.v3.WrrLocality", &within)] })
}

fn balancer(kind: &str, config: &impl Message) -> xds::Balancer {
    let name = format!("envoy.extensions.load_balancing_policies.{kind}");
    let typed_config = Some(any(&name, config));
    xds::Balancer { typed_extension_config: Some(xds::Extension { name, typed_config }) }
}
