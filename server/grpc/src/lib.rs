//! The gRPC frontend: the services of quorate.v1, health and reflection, on the client port.
//!
//! - [`session`]: one bidirectional stream for each client session;
//! - [`znodes`]: the same operations as individual calls;
//! - [`leases`], [`locks`], [`elections`]: locks and leader election for callers without a session stream;
//! - [`registry`], [`ring`], [`routing`]: service discovery, consistent hashing and load balancing;
//! - [`shards`]: one renewal for a registration, its locks and its shards;
//! - [`linkerd`], [`scaler`]: the APIs that Linkerd's proxies and KEDA call;
//! - [`prober`]: the network I/O of health checks;
//! - [`links`]: links to other clusters;
//! - [`bulk`]: nodes together with their metadata, for restores and imports;
//! - [`cluster`]: membership, digests, snapshots and sessions;
//! - [`access`]: the access policy, users and tokens; `authorization`: ends streams whose access is revoked;
//! - `decoding`: bounds the memory of calls; [`large_responses`], `compression`: send large messages;
//! - `stale_streams`: ends streams while this member is stale;
//! - [`request_metrics`]: counts all calls;
//! - [`startup`]: rejects calls until the member has joined its cluster;
//! - [`reject`]: rejects plaintext clients when TLS is required.
//!
//! The services only translate requests. The [`Backend`] executes them.

pub mod access;
mod authorization;
pub mod bulk;
pub mod caller;
pub mod cluster;
mod compression;
mod decoding;
pub mod elections;
mod history;
pub mod large_responses;
pub mod leases;
mod link_guard;
pub mod linkerd;
pub mod links;
pub mod locks;
pub mod observe;
pub mod peer_port;
pub mod prober;
mod public_status;
mod reflection;
pub mod registry;
pub mod reject;
pub mod request_metrics;
pub mod ring;
mod ring_watch;
pub mod routing;
pub mod scaler;
mod service_watch;
pub mod session;
pub mod shards;
mod stale_streams;
pub mod startup;
pub mod znodes;

use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use linkerd2_proxy_api::destination::destination_server::DestinationServer;
use linkerd2_proxy_api::outbound::outbound_policies_server::OutboundPoliciesServer;
use quorate_coordination::Coordinator;
use quorate_coordination::auth::Authenticator;
use quorate_frontends::Backend;
use quorate_frontends::administration::Administration;
use quorate_proto::keda::external_scaler_server::ExternalScalerServer;
use quorate_proto::v1;
use quorate_runtime::tasks::TaskGuard;
use quorate_transport::security::socket::Socket;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use self::access::AccessService;
use self::bulk::BulkService;
use self::caller::ServiceContext;
use self::cluster::ClusterService;
use self::elections::ElectionsService;
use self::links::LinksService;
use self::locks::LocksService;
use self::registry::RegistryService;
use self::reject::reject_plaintext;
use self::request_metrics::RequestMetricsLayer;
use self::ring::RingService;
use self::routing::RoutingService;
use self::session::SessionService;
use self::shards::ShardsService;
use self::stale_streams::EndStaleStreams;
use self::znodes::ZnodesService;
use crate::linkerd::LinkerdService;
use crate::scaler::ScalerService;

/// Maximum size in bytes of one gRPC message, such as a session's batch of requests. It is the highest
/// allowed value of the setting `request_bytes` (64 MiB) plus encoding overhead. The `decoding` layer applies
/// a lower limit to each request.
pub const MESSAGE_BYTES_MAX: usize = 72 << 20;
/// Interval and timeout of HTTP/2 keepalive pings.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// How long a member that is already stale keeps a new connection before it sends GOAWAY, which makes the client
/// reconnect, possibly to another member.
const GOAWAY_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of streams per connection that the client may cancel (reset) before this member has
/// accepted them. Such streams pile up while the member is stalled. Exceeding the limit closes the
/// connection, which fails all its other calls.
const RESET_STREAMS_MAX: usize = 4096;
/// Maximum number of concurrent streams per connection.
const STREAMS_MAX: u32 = 4096;
/// The HTTP/2 receive window of a client's stream: the most that is buffered while the stream is not read.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The names for which health is reported: the whole server, and each service.
const HEALTH_SERVICES: [&str; 11] = [
    "",
    v1::session_server::SERVICE_NAME,
    v1::znodes_server::SERVICE_NAME,
    v1::locks_server::SERVICE_NAME,
    v1::elections_server::SERVICE_NAME,
    v1::registry_server::SERVICE_NAME,
    v1::ring_server::SERVICE_NAME,
    v1::routing_server::SERVICE_NAME,
    v1::shards_server::SERVICE_NAME,
    v1::links_server::SERVICE_NAME,
    v1::cluster_server::SERVICE_NAME,
];

/// The name under which a member reports whether it serves sessions, which it also does while the disks are full.
const SESSION_HEALTH: [&str; 1] = ["sessions"];

/// Serves clients until the future is dropped. `hosted` returns the services of other frontends that share
/// the port.
pub async fn serve(
    incoming: BoxStream<'static, Socket>,
    backend: Backend,
    authenticator: Authenticator,
    administration: Administration,
    hosted: impl FnOnce(ServiceContext) -> Routes,
) {
    let coordinator = backend.coordinator.clone();
    let (health, health_service) = tonic_health::server::health_reporter();
    // Report NOT_SERVING before accepting connections, until the member is known to be ready.
    report_health(&health, &HEALTH_SERVICES, false).await;
    report_health(&health, &SESSION_HEALTH, false).await;
    let availability = coordinator.availability();
    let _reporting = [
        TaskGuard::spawn(
            "grpc health",
            run_health(health.clone(), &HEALTH_SERVICES, availability.readiness()),
        ),
        TaskGuard::spawn(
            "session health",
            run_health(health, &SESSION_HEALTH, availability.session_readiness()),
        ),
    ];
    let counting = RequestMetricsLayer::new(coordinator.metrics());
    let authorize = authorization::Authorize::new(coordinator.clone(), authenticator.clone());
    let context = ServiceContext::new(backend.discovery.clone(), administration, authenticator);
    let linkerd = LinkerdService { context: context.clone() };
    let routes = reflection::add_to(hosted(context.clone()))
        .add_service(limited!(v1::session_server::SessionServer, SessionService::new(context.clone())))
        .add_service(limited!(v1::znodes_server::ZnodesServer, ZnodesService { context: context.clone() }))
        .add_service(limited!(v1::locks_server::LocksServer, LocksService { context: context.clone() }))
        .add_service(limited!(
            v1::elections_server::ElectionsServer,
            ElectionsService { context: context.clone() }
        ))
        .add_service(limited!(v1::registry_server::RegistryServer, RegistryService::new(context.clone())))
        .add_service(limited!(v1::ring_server::RingServer, RingService::new(context.clone())))
        .add_service(limited!(v1::routing_server::RoutingServer, RoutingService::new(context.clone())))
        .add_service(limited!(v1::shards_server::ShardsServer, ShardsService { context: context.clone() }))
        .add_service(limited!(v1::bulk_server::BulkServer, BulkService { context: context.clone() }))
        .add_service(DestinationServer::new(linkerd.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(OutboundPoliciesServer::new(linkerd).max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(limited!(ExternalScalerServer, ScalerService { context: context.clone() }))
        .add_service(limited!(v1::access_server::AccessServer, AccessService { context: context.clone() }))
        .add_service(limited!(
            v1::links_server::LinksServer,
            LinksService { context: context.clone(), backend: backend.clone() }
        ))
        .add_service(limited!(v1::cluster_server::ClusterServer, ClusterService { context, backend }))
        .add_service(health_service);
    let service = tower::ServiceBuilder::new()
        .layer(counting)
        .layer(tower::layer::layer_fn(link_guard::Confined))
        .layer(EndStaleStreams::new(coordinator.clone()))
        .layer(authorize)
        .layer(decoding::LimitRequests::new(&coordinator))
        .service(routes.prepare());
    // tonic sends GOAWAY only when a server shuts down, so each connection has a server of its own. Calls in flight
    // still complete after a shutdown.
    let mut incoming = reject_plaintext(incoming).boxed();
    let mut servers = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(finished) = servers.join_next() => {
                if let Ok(Err(error)) = finished {
                    tracing::error!(%error, "the gRPC server failed");
                }
            }
            Some(Ok(mut socket)) = incoming.next() => {
                let shutdown = until_shutdown(coordinator.clone(), socket.watch_failover());
                let connection = stream::iter([io::Result::Ok(socket)]).chain(stream::pending());
                servers.spawn(server().serve_with_incoming_shutdown(service.clone(), connection, shutdown));
            }
            else => return,
        }
    }
}

/// Resolves when a connection has ended, or when its client should reconnect because this member is stale.
///
/// A client behind a load balancer may otherwise retry on the same connection forever. One that changes members by
/// itself keeps its connection, because an outage of the whole cluster would cost it one handshake after another.
async fn until_shutdown(coordinator: Coordinator, mut has_own_failover: watch::Receiver<bool>) {
    let stale = async {
        if timeout(GOAWAY_DELAY, coordinator.availability().until_current()).await.is_ok() {
            coordinator.availability().until_stale().await;
        }
    };
    tokio::select! {
        biased;
        _ = has_own_failover.changed() => {}
        () = Box::pin(stale) => return,
    }
    while has_own_failover.changed().await.is_ok() {}
}

/// Updates the gRPC health status of `services` whenever `readiness` changes.
async fn run_health(health: HealthReporter, services: &[&str], mut readiness: watch::Receiver<bool>) {
    readiness.mark_changed();
    while readiness.changed().await.is_ok() {
        let is_ready = *readiness.borrow_and_update();
        report_health(&health, services, is_ready).await;
    }
}

async fn report_health(health: &HealthReporter, services: &[&str], is_ready: bool) {
    let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
    for service in services {
        health.set_service_status(service, status).await;
    }
}

fn server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
        .http2_max_pending_accept_reset_streams(Some(RESET_STREAMS_MAX))
        // The default of 16 KiB is less than the largest JWT.
        .http2_max_header_list_size(48 << 10)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(4 << 20)
}

/// Wraps a service with the message size limit, and with gzip and zstd compression for clients that use it.
#[macro_export]
macro_rules! limited {
    ($server:path, $inner:expr) => {{
        use $server as Service;
        Service::new($inner)
            .max_decoding_message_size($crate::MESSAGE_BYTES_MAX)
            .mirror_compression(tonic::codec::CompressionEncoding::Gzip)
            .mirror_compression(tonic::codec::CompressionEncoding::Zstd)
            .compress_unary_up_to($crate::large_responses::LARGE_MESSAGE_BYTES)
    }};
}
