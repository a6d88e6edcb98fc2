//! Builds listeners (LDS) and route configurations (RDS).
//!
//! Each service's virtual host is encoded only once, as a `RouteConfiguration` message with no other field. A
//! complete route configuration is then assembled by concatenating a header and these encoded messages. This
//! works because protobuf decodes concatenated messages as one merged message.

use std::collections::HashMap;

use prost::Message;
use quorate_core::registry::ServiceName;
use quorate_core::registry::policy::RateLimit;
use quorate_core::registry::routes::{HeaderMatch, Route};
use quorate_proto::xds;
use quorate_proto::xds::header_matcher::HeaderMatchSpecifier;
use quorate_proto::xds::route_action::ClusterSpecifier;
use quorate_proto::xds::route_match::PathSpecifier;

use super::libraries::Limitation;
use super::names::{self, ALL_ROUTES, ClusterName, Part, twin};
use super::resources::{Refusal, ServiceView, ads_source, any, duration};
use super::{targets, virtual_hosts};

/// The request header that carries the hash key, for policies that balance by key.
pub const KEY_HEADER: &str = "quorate-key";
/// The name of the filter that applies rate limits, in the listener that `quorate xds bootstrap` prints.
const RATE_LIMIT_FILTER: &str = "envoy.filters.http.local_ratelimit";
/// How many times Envoy repeats host selection for a retry, to avoid instances on which the request has
/// already failed.
const RETRY_PICKS_MAX: i64 = 5;

/// The routes of one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routing {
    /// The encoded virtual host for a route configuration that contains only this service. The virtual host
    /// matches any host name.
    pub alone: Vec<u8>,
    /// The encoded virtual host for the route configuration of all services. It matches the service's names.
    pub among_all: Vec<u8>,
    /// The same virtual host as a [resource of its own](super::virtual_hosts).
    pub separate: Vec<u8>,
    /// The clusters that the routes refer to.
    pub clusters: Vec<String>,
}

impl Routing {
    /// Returns these routes with one more for each cluster that only `next` has, so that the client fetches it. They
    /// follow the catch-all route, and so never match. Returns `None` if there is no such cluster.
    pub fn announcing(&self, next: &Routing) -> Option<Routing> {
        let new = Vec::from_iter(next.clusters.iter().filter(|name| !self.clusters.contains(name)).cloned());
        if new.is_empty() {
            return None;
        }
        let mut configuration = xds::RouteConfiguration::decode(&self.alone[..]).ok()?;
        for name in &new {
            let cluster_specifier = Some(ClusterSpecifier::Cluster(name.clone()));
            let route = Some(xds::RouteAction { cluster_specifier, ..Default::default() });
            let unused = xds::Route { r#match: Some(matcher(None)), route, direct_response: None };
            configuration.virtual_hosts.first_mut()?.routes.push(unused);
        }
        let clusters = [self.clusters.clone(), new].concat();
        Some(Routing { alone: configuration.encode_to_vec(), clusters, ..self.clone() })
    }

    /// Returns these routes for a gRPC client, with each cluster replaced by its [`twin`].
    pub fn to_twins(&self) -> Option<Routing> {
        let mut configuration = xds::RouteConfiguration::decode(&self.alone[..]).ok()?;
        for route in &mut configuration.virtual_hosts.first_mut()?.routes {
            match route.route.as_mut()?.cluster_specifier.as_mut()? {
                ClusterSpecifier::Cluster(name) => *name = twin(name),
                ClusterSpecifier::WeightedClusters(split) => {
                    split.clusters.iter_mut().for_each(|cluster| cluster.name = twin(&cluster.name));
                }
            }
        }
        let clusters = self.clusters.iter().map(|name| twin(name)).collect();
        Some(Routing { alone: configuration.encode_to_vec(), clusters, ..self.clone() })
    }
}

/// Builds the API listener for a gRPC client's target. It only points to the route configuration.
/// With a `refusal`, it makes the client fail every call.
pub fn listener(name: &str, service: &ServiceName, refusal: Option<Refusal>) -> xds::Listener {
    let denial = refusal.map(|refusal| {
        let code = match refusal {
            Refusal::Denied => tonic::Code::PermissionDenied,
            Refusal::Unverifiable(_) => tonic::Code::Unauthenticated,
        };
        let percentage = Some(xds::FractionalPercent { numerator: 100 });
        let abort = Some(xds::FaultAbort { percentage, grpc_status: code as u32 });
        let fault = any("envoy.extensions.filters.http.fault.v3.HTTPFault", &xds::HttpFault { abort });
        xds::HttpFilter { name: "denied".into(), typed_config: Some(fault) }
    });
    let router = any("envoy.extensions.filters.http.router.v3.Router", &xds::Empty {});
    let route_config_name =
        ClusterName { service: service.clone(), release: None, part: Part::Main }.to_string();
    let manager = xds::HttpConnectionManager {
        stat_prefix: service.to_string(),
        rds: Some(xds::Rds { config_source: ads_source(), route_config_name }),
        http_filters: denial
            .into_iter()
            .chain([xds::HttpFilter { name: "router".into(), typed_config: Some(router) }])
            .collect(),
    };
    let url = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";
    let api_listener = Some(xds::ApiListener { api_listener: Some(any(url, &manager)) });
    xds::Listener { name: name.into(), api_listener }
}

/// Encodes the route configuration `name` from encoded virtual hosts.
pub fn configuration<'a>(name: &str, hosts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let header = xds::RouteConfiguration {
        name: name.into(),
        virtual_hosts: Vec::new(),
        vhds: None,
        ignore_port_in_host_matching: name == ALL_ROUTES,
    };
    let mut encoded = header.encode_to_vec();
    hosts.into_iter().for_each(|host| encoded.extend_from_slice(host));
    encoded
}

/// Builds a service's xDS routes: one for each route in the service's policy, followed by a catch-all route.
pub fn routing(view: &ServiceView) -> Routing {
    let whole = view.cluster_name(None, Part::Main);
    let mut routes = Vec::new();
    let mut clusters = Vec::new();
    for (route, targets) in targets::of_routes(view) {
        clusters.extend(targets.iter().map(|(name, _)| name.clone()));
        let target = if matches!(&targets[..], [(only, _)] if *only == whole) {
            ClusterSpecifier::Cluster(whole.clone())
        } else {
            let total_weight = view
                .client
                .has(Limitation::NeedsTotalWeight)
                .then(|| targets.iter().fold(0u32, |sum, (_, weight)| sum.saturating_add(*weight)));
            let weighted = targets
                .into_iter()
                .map(|(name, weight)| xds::ClusterWeight { name, weight: Some(weight) })
                .collect();
            // Envoy then takes the key's hash modulo the total weight, as the SDK does. gRPC cannot.
            let use_hash_policy = (view.is_keyed() && view.client.is_envoy).then_some(true);
            ClusterSpecifier::WeightedClusters(xds::WeightedCluster {
                clusters: weighted,
                total_weight,
                use_hash_policy,
            })
        };
        let direct_response = view
            .refusal()
            .filter(|_| view.client.is_envoy)
            .map(|refusal| refuse(view.service.name(), refusal));
        let action = direct_response.is_none().then(|| action(view, target));
        routes.push(xds::Route { r#match: Some(matcher(route)), route: action, direct_response });
    }
    let name = view.service.name();
    let limit = view.policy.rate_limit.filter(|_| view.client.is_envoy);
    let filters: HashMap<_, _> =
        limit.map(|limit| (RATE_LIMIT_FILTER.to_owned(), rate_limit(name, limit))).into_iter().collect();
    let host = |name: String, domains| xds::VirtualHost {
        name,
        domains,
        routes: routes.clone(),
        typed_per_filter_config: filters.clone(),
    };
    let encode = |domains| {
        let virtual_hosts = vec![host(name.to_string(), domains)];
        xds::RouteConfiguration { virtual_hosts, ..Default::default() }.encode_to_vec()
    };
    let domains = names::domains(&view.service);
    let separate = host(virtual_hosts::name(name), domains.clone()).encode_to_vec();
    let routing = Routing { alone: encode(vec!["*".into()]), among_all: encode(domains), separate, clusters };
    if !view.has_twin_clusters() {
        return routing;
    }
    routing.to_twins().and_then(|twins| routing.announcing(&twins)).unwrap_or(routing)
}

fn refuse(service: &ServiceName, refusal: Refusal) -> xds::DirectResponseAction {
    let (status, inline_string) = match refusal {
        Refusal::Denied => {
            (403, format!("permission denied: this proxy may not read the service {service}\n"))
        }
        Refusal::Unverifiable(reason) => (503, format!("cannot call {service}: {reason}\n")),
    };
    xds::DirectResponseAction { status, body: Some(xds::InlineDataSource { inline_string }) }
}

/// Builds the conditions of a route. `None` matches all requests.
fn matcher(route: Option<&Route>) -> xds::RouteMatch {
    let header = |header: &HeaderMatch| xds::HeaderMatcher {
        name: header.name.clone(),
        header_match_specifier: Some(match &header.value {
            Some(value) => HeaderMatchSpecifier::StringMatch(xds::StringMatcher { exact: value.clone() }),
            None => HeaderMatchSpecifier::PresentMatch(true),
        }),
    };
    xds::RouteMatch {
        path_specifier: Some(PathSpecifier::Prefix(
            route.map(|route| route.prefix.clone()).unwrap_or_default(),
        )),
        headers: route.iter().flat_map(|route| &route.headers).map(header).collect(),
    }
}

fn action(view: &ServiceView, target: ClusterSpecifier) -> xds::RouteAction {
    let timeout = Some(duration(view.policy.timeout_ms));
    let by_key = xds::HashPolicy { header: Some(xds::HashHeader { header_name: KEY_HEADER.into() }) };
    xds::RouteAction {
        cluster_specifier: Some(target),
        // Always set `timeout`, because Envoy defaults to 15 s. gRPC reads `max_stream_duration` instead, which
        // in Envoy would also end WebSockets.
        timeout,
        max_stream_duration: (view.policy.timeout_ms > 0 && !view.client.is_envoy)
            .then_some(xds::MaxStreamDuration { max_stream_duration: timeout }),
        retry_policy: retry_policy(view),
        hash_policy: view.is_keyed().then_some(by_key).into_iter().collect(),
    }
}

fn retry_policy(view: &ServiceView) -> Option<xds::RetryPolicy> {
    let budget = view.policy.retry_budget;
    if budget.attempts_max <= 1 || (budget.permille == 0 && budget.per_second_min == 0) {
        return None;
    }
    let mut retries = xds::RetryPolicy {
        retry_on: "connect-failure,refused-stream,unavailable".into(),
        num_retries: Some(budget.attempts_max - 1),
        ..Default::default()
    };
    // Without this predicate, a retry has the same hash and so goes to the same instance.
    if view.client.is_envoy && !view.enforces_ownership() {
        let url = "envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate";
        let name = "envoy.retry_host_predicates.previous_hosts".into();
        retries.retry_host_predicate.push(xds::Plugin { name, typed_config: Some(any(url, &xds::Empty {})) });
        retries.host_selection_retry_max_attempts = RETRY_PICKS_MAX;
    }
    Some(retries)
}

fn rate_limit(service: &ServiceName, limit: RateLimit) -> prost_types::Any {
    let always = Some(xds::RuntimeFractionalPercent {
        default_value: Some(xds::FractionalPercent { numerator: 100 }),
    });
    let filter = xds::LocalRateLimit {
        stat_prefix: service.host(),
        token_bucket: Some(xds::TokenBucket {
            max_tokens: limit.burst,
            tokens_per_fill: Some(limit.per_second),
            fill_interval: Some(duration(1000)),
        }),
        filter_enabled: always,
        filter_enforced: always,
        rate_limited_as_resource_exhausted: true,
    };
    any("envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit", &filter)
}
