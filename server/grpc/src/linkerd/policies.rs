//! Builds Linkerd outbound policies: a rule for each route and one for all other requests, each with a weighted
//! backend for each release.

use std::time::Duration;

use linkerd2_proxy_api::http_route::{HttpRouteMatch, Timeouts};
use linkerd2_proxy_api::meta::{Metadata, Resource, metadata};
use linkerd2_proxy_api::outbound::backend::{BalanceP2c, EndpointDiscovery, balance_p2c, endpoint_discovery};
use linkerd2_proxy_api::outbound::proxy_protocol::{Detect, Http1, Http2, Kind, Opaque};
use linkerd2_proxy_api::outbound::{
    Backend, ExponentialBackoff, FailureAccrual, HttpRoute, OpaqueRoute, OutboundPolicy, ProxyProtocol,
    Queue, backend, failure_accrual, http_route, opaque_route,
};
use prost_types::Duration as WireDuration;
use quorate_core::registry::policy::Outlier;
use quorate_core::registry::selection::Pool;

use super::matches;
use super::names::Name;
use super::view::{Protocol, View};

// The five constants below match the defaults of Linkerd's own control plane.
const QUEUE_CAPACITY: u32 = 100;
const FAIL_FAST_TIMEOUT: Duration = Duration::from_secs(3);
const DETECT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_RTT: Duration = Duration::from_millis(30);
const DECAY: Duration = Duration::from_secs(10);
/// The longest ejection, as a multiple of the first. The SDK has the same limit.
const EJECTION_FACTOR_MAX: u32 = 10;
/// The longest first ejection, unless the policy lets the proxy eject all instances. Even the longest ejection then ends
/// well within [`FAIL_FAST_TIMEOUT`], so requests wait in the queue if one broken URL has ejected every instance.
const BRIEF_EJECTION_MS: u32 = 100;
/// The random part of an ejection's duration, so that proxies do not all try an instance again at once.
const EJECTION_JITTER: f32 = 0.1;

/// The backends of one rule, with their weights.
type Backends = Vec<(Backend, u32)>;

/// Builds the outbound policy for calls to a service. `path` is `name` as the proxy wrote it.
pub fn of_service(view: &View, name: &Name, path: &str) -> OutboundPolicy {
    let selection = view.select();
    let balanced = |release: Option<&str>| {
        let path = release.map_or_else(|| path.to_owned(), |release| name.release_path(release));
        backend(view, release, backend::Kind::Balancer(balancer(path)))
    };
    let backends = |pools: &[Pool<'_>]| -> Backends {
        match pools {
            [] => vec![(balanced(None), 1)],
            _ => pools.iter().map(|pool| (balanced(pool.version.as_deref()), pool.weight)).collect(),
        }
    };
    let (routes, pools): (Vec<_>, Vec<_>) = view
        .routes
        .iter()
        .map(|route| (route, route.pools(&selection)))
        .filter(|(_, pools)| !pools.is_empty())
        .unzip();
    let rules = pools
        .iter()
        .enumerate()
        .map(|(index, pools)| rule(view, matches::of_route(&routes, index), backends(pools)));
    let instances = selection.tiers.first().map_or(0, Vec::len);
    policy(view, rules.collect(), backends(&selection.pools), ejection(view.policy.outlier, instances))
}

/// Builds the outbound policy for calls to the one instance in `view`. They fail if it must not be called.
pub fn of_instance(view: &View) -> OutboundPolicy {
    let forward =
        view.sole_endpoint().map(|endpoint| (backend(view, None, backend::Kind::Forward(endpoint)), 1));
    policy(view, Vec::new(), forward.into_iter().collect(), None)
}

/// Builds a policy that sends what `rules` do not match to `backends`.
fn policy(
    view: &View,
    mut rules: Vec<http_route::Rule>,
    backends: Backends,
    failure_accrual: Option<FailureAccrual>,
) -> OutboundPolicy {
    let metadata = resource(view, None);
    rules.push(rule(view, matches::any(), backends.clone()));
    let routes = vec![HttpRoute { metadata: metadata.clone(), hosts: Vec::new(), rules }];
    let http1 = Http1 { routes: routes.clone(), failure_accrual };
    // The proxy recognizes gRPC by its content type. Its routes for gRPC could not match a path prefix.
    let http2 = Http2 { routes, failure_accrual };
    let opaque = Opaque { routes: vec![opaque(metadata.clone(), backends)] };
    let kind = match view.protocol() {
        Protocol::Http1 => Kind::Http1(http1),
        Protocol::Http2 => Kind::Http2(http2),
        Protocol::Opaque => Kind::Opaque(opaque),
        Protocol::Detect => Kind::Detect(Detect {
            timeout: wire(DETECT_TIMEOUT),
            opaque: Some(opaque),
            http1: Some(http1),
            http2: Some(http2),
        }),
    };
    OutboundPolicy { protocol: Some(ProxyProtocol { kind: Some(kind) }), metadata }
}

/// A proxy does not limit how many instances it ejects. So it ejects none if the policy's limit allows none of the
/// `instances`, as for a service that has only one. Under any other limit it ejects briefly. Without ejection it would
/// prefer a dead instance, which fails fastest.
fn ejection(outlier: Outlier, instances: usize) -> Option<FailureAccrual> {
    let is_allowed = instances == 0 || instances as u64 * u64::from(outlier.ejected_permille_max) >= 1000;
    let ejection_ms_max = if outlier.ejected_permille_max < 1000 { BRIEF_EJECTION_MS } else { u32::MAX };
    let first = Duration::from_millis(outlier.ejection_ms.clamp(1, ejection_ms_max).into());
    let backoff = Some(ExponentialBackoff {
        min_backoff: wire(first),
        max_backoff: wire(first * EJECTION_FACTOR_MAX),
        jitter_ratio: EJECTION_JITTER,
        ..ExponentialBackoff::default()
    });
    let failures = failure_accrual::ConsecutiveFailures { max_failures: outlier.failures, backoff };
    let kind = Some(failure_accrual::Kind::ConsecutiveFailures(failures));
    (outlier.failures > 0 && is_allowed).then_some(FailureAccrual { kind, ejection: None })
}

/// Builds the labels that the proxy's metrics have for a service or one of its releases.
fn resource(view: &View, release: Option<&str>) -> Option<Metadata> {
    let service = view.service.name();
    let resource = Resource {
        group: "core".into(),
        kind: "Service".into(),
        name: service.service().into(),
        namespace: service.namespace().into(),
        section: release.unwrap_or_default().into(),
        ..Resource::default()
    };
    Some(Metadata { kind: Some(metadata::Kind::Resource(resource)) })
}

fn backend(view: &View, release: Option<&str>, kind: backend::Kind) -> Backend {
    let queue = Some(Queue { capacity: QUEUE_CAPACITY, failfast_timeout: wire(FAIL_FAST_TIMEOUT) });
    Backend { metadata: resource(view, release), queue, kind: Some(kind) }
}

fn balancer(path: String) -> BalanceP2c {
    let get = endpoint_discovery::DestinationGet { path };
    let discovery = EndpointDiscovery { kind: Some(endpoint_discovery::Kind::Dst(get)) };
    let load = balance_p2c::PeakEwma { default_rtt: wire(DEFAULT_RTT), decay: wire(DECAY) };
    BalanceP2c { discovery: Some(discovery), load: Some(balance_p2c::Load::PeakEwma(load)) }
}

fn rule(view: &View, matches: Vec<HttpRouteMatch>, backends: Backends) -> http_route::Rule {
    use http_route::distribution::{Empty, FirstAvailable, Kind, RandomAvailable};
    let to = |backend| http_route::RouteBackend { backend: Some(backend), ..Default::default() };
    let weighted =
        |(backend, weight)| http_route::WeightedRouteBackend { backend: Some(to(backend)), weight };
    let kind = match &backends[..] {
        [] => Kind::Empty(Empty {}),
        [(only, _)] => Kind::FirstAvailable(FirstAvailable { backends: vec![to(only.clone())] }),
        _ => {
            Kind::RandomAvailable(RandomAvailable { backends: backends.into_iter().map(weighted).collect() })
        }
    };
    let timeout = (view.policy.timeout_ms > 0).then(|| Duration::from_millis(view.policy.timeout_ms.into()));
    http_route::Rule {
        matches,
        backends: Some(http_route::Distribution { kind: Some(kind) }),
        timeouts: timeout.map(|timeout| Timeouts { request: wire(timeout), ..Timeouts::default() }),
        ..http_route::Rule::default()
    }
}

fn opaque(metadata: Option<Metadata>, backends: Backends) -> OpaqueRoute {
    use opaque_route::distribution::{Empty, FirstAvailable, Kind, RandomAvailable};
    let to = |backend| opaque_route::RouteBackend { backend: Some(backend), ..Default::default() };
    let weighted =
        |(backend, weight)| opaque_route::WeightedRouteBackend { backend: Some(to(backend)), weight };
    let kind = match &backends[..] {
        [] => Kind::Empty(Empty {}),
        [(only, _)] => Kind::FirstAvailable(FirstAvailable { backends: vec![to(only.clone())] }),
        _ => {
            Kind::RandomAvailable(RandomAvailable { backends: backends.into_iter().map(weighted).collect() })
        }
    };
    let backends = Some(opaque_route::Distribution { kind: Some(kind) });
    OpaqueRoute { metadata, rules: vec![opaque_route::Rule { backends, filters: Vec::new() }] }
}

fn wire(duration: Duration) -> Option<WireDuration> {
    WireDuration::try_from(duration).ok()
}
