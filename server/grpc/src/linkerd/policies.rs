//! Builds Linkerd outbound policies: a single catch-all route with the service's request timeout.

use std::time::Duration;

use linkerd2_proxy_api::destination::WeightedAddr;
use linkerd2_proxy_api::http_route::{HttpRouteMatch, PathMatch, Timeouts, path_match};
use linkerd2_proxy_api::meta::{Metadata, Resource, metadata};
use linkerd2_proxy_api::outbound::backend::{BalanceP2c, EndpointDiscovery, balance_p2c, endpoint_discovery};
use linkerd2_proxy_api::outbound::proxy_protocol::{Detect, Http1, Http2, Kind, Opaque};
use linkerd2_proxy_api::outbound::{
    Backend, HttpRoute, OpaqueRoute, OutboundPolicy, ProxyProtocol, Queue, backend, http_route, opaque_route,
};
use prost_types::Duration as WireDuration;
use quorate_core::registry::{Policy, ServiceName};

// The five constants below match the defaults of Linkerd's own control plane.
const QUEUE_CAPACITY: u32 = 100;
const FAIL_FAST_TIMEOUT: Duration = Duration::from_secs(3);
const DETECT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_RTT: Duration = Duration::from_millis(30);
const DECAY: Duration = Duration::from_secs(10);

/// Where the proxy should send requests.
#[derive(Clone, Debug, PartialEq)]
pub enum CallTarget {
    /// Balance across a service's instances. The string is the path that the proxy passes to
    /// `Destination.Get`.
    Service(ServiceName, String),
    /// Forward to a single instance.
    Instance(ServiceName, Box<WeightedAddr>),
}

/// Builds the outbound policy for calls to a service or one of its instances.
pub fn outbound(call_target: &CallTarget, policy: &Policy) -> OutboundPolicy {
    let (service, kind) = match call_target {
        CallTarget::Service(service, path) => (service, backend::Kind::Balancer(balancer(path.clone()))),
        CallTarget::Instance(service, address) => (service, backend::Kind::Forward((**address).clone())),
    };
    let metadata = Some(Metadata {
        kind: Some(metadata::Kind::Resource(Resource {
            group: "core".into(),
            kind: "Service".into(),
            name: service.service().into(),
            namespace: service.namespace().into(),
            ..Resource::default()
        })),
    });
    let queue = Some(Queue { capacity: QUEUE_CAPACITY, failfast_timeout: wire(FAIL_FAST_TIMEOUT) });
    let backend = Backend { metadata: metadata.clone(), queue, kind: Some(kind) };
    let routes = vec![http(metadata.clone(), backend.clone(), policy)];
    let opaque = Opaque { routes: vec![opaque(metadata.clone(), backend)] };
    let detect = Detect {
        timeout: wire(DETECT_TIMEOUT),
        opaque: Some(opaque),
        http1: Some(Http1 { routes: routes.clone(), failure_accrual: None }),
        http2: Some(Http2 { routes, failure_accrual: None }),
    };
    OutboundPolicy { protocol: Some(ProxyProtocol { kind: Some(Kind::Detect(detect)) }), metadata }
}

fn balancer(path: String) -> BalanceP2c {
    let get = endpoint_discovery::DestinationGet { path };
    let discovery = EndpointDiscovery { kind: Some(endpoint_discovery::Kind::Dst(get)) };
    let load = balance_p2c::PeakEwma { default_rtt: wire(DEFAULT_RTT), decay: wire(DECAY) };
    BalanceP2c { discovery: Some(discovery), load: Some(balance_p2c::Load::PeakEwma(load)) }
}

fn http(metadata: Option<Metadata>, backend: Backend, policy: &Policy) -> HttpRoute {
    let path = PathMatch { kind: Some(path_match::Kind::Prefix("/".into())) };
    let to = http_route::RouteBackend { backend: Some(backend), ..Default::default() };
    let first = http_route::distribution::FirstAvailable { backends: vec![to] };
    let timeout = (policy.timeout_ms > 0).then(|| Duration::from_millis(policy.timeout_ms.into()));
    let rule = http_route::Rule {
        matches: vec![HttpRouteMatch { path: Some(path), ..HttpRouteMatch::default() }],
        backends: Some(http_route::Distribution {
            kind: Some(http_route::distribution::Kind::FirstAvailable(first)),
        }),
        timeouts: timeout.map(|timeout| Timeouts { request: wire(timeout), ..Timeouts::default() }),
        ..http_route::Rule::default()
    };
    HttpRoute { metadata, hosts: Vec::new(), rules: vec![rule] }
}

fn opaque(metadata: Option<Metadata>, backend: Backend) -> OpaqueRoute {
    let to = opaque_route::RouteBackend { backend: Some(backend), ..Default::default() };
    let first = opaque_route::distribution::FirstAvailable { backends: vec![to] };
    let kind = opaque_route::distribution::Kind::FirstAvailable(first);
    let backends = Some(opaque_route::Distribution { kind: Some(kind) });
    OpaqueRoute { metadata, rules: vec![opaque_route::Rule { backends, filters: Vec::new() }] }
}

fn wire(duration: Duration) -> Option<WireDuration> {
    WireDuration::try_from(duration).ok()
}
