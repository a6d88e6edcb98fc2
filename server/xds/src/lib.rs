//! The xDS frontend, served on the client port: service discovery for proxyless gRPC clients
//! (`xds:///billing`) and for Envoy.
//!
//! ```text
//!   registry ──▶ cache: resources, built once ──▶ each client's stream ──▶ responses
//!            ──▶ notifications ─────────────────▶
//! ```
//! - [`names`] maps resource names to services;
//! - [`resources`] defines the resource types, and a client's view of a service;
//! - [`routes`](mod@routes), [`clusters`], [`endpoints`] and [`protocols`] translate that view into resources;
//! - [`targets`] chooses the clusters of each route, and [`subset`] the instances of each cluster;
//! - [`virtual_hosts`] sends Envoy each service's routes separately;
//! - [`libraries`] lists what each client library cannot do;
//! - [`security`] adds the TLS settings;
//! - [`cache`] shares the encoded resources between clients;
//! - [`subscriptions`] tracks what one client has requested and received;
//! - [`ordering`] delays changes until they are safe for that client (make before break);
//! - [`resizing`] keeps keys in place for a client that cannot resize a ring in one step;
//! - [`stream`] serves one client, in either of the protocol's [`variants`];
//! - [`Clients`] lists the connected clients and their NACKs.
//!
//! This frontend only reads the registry. A slow client [skips](pacing) intermediate versions.

pub mod cache;
pub mod clusters;
pub mod endpoints;
pub mod libraries;
pub mod names;
pub mod ordering;
pub mod pacing;
pub mod protocols;
pub mod rejections;
pub mod resizing;
pub mod resources;
pub mod routes;
pub mod security;
pub mod stream;
pub mod subscriptions;
pub mod subset;
pub mod targets;
pub mod variants;
pub mod virtual_hosts;

use futures_util::stream::try_unfold;
use quorate_core::operations::request::Consistency;
use quorate_frontends::xds_clients::Clients;
use quorate_grpc::caller::{ServiceContext, caller_of, to_status};
use quorate_grpc::large_responses::{Streamed, streaming};
use quorate_proto::xds;
use quorate_proto::xds::aggregated_discovery_service_server::AggregatedDiscoveryServiceServer;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use self::cache::{Cache, ClientCache};
use self::stream::XdsStream;
use self::variants::{Delta, StateOfTheWorld, Variant};

/// The Aggregated Discovery Service (ADS). Cheap to clone.
#[derive(Clone, Debug)]
pub struct XdsService {
    context: ServiceContext,
    clients: Clients,
    cache: Cache,
}

impl XdsService {
    async fn open<V: Variant>(
        &self,
        request: Request<Streaming<V::Request>>,
    ) -> Result<Response<Streamed<V::Response>>, Status> {
        let caller = caller_of(&request);
        let identities = self.context.identities_of(&request);
        let directory = self.context.discovery.directory().clone();
        // Catch up with the leader first, or fail. A lagging member could report a service as having no
        // instances, and the client would then stop sending traffic to it.
        directory.wait_fresh(Consistency::Linearizable).await.map_err(to_status)?;
        let client = self.clients.register(caller.address);
        let grace = directory.restore_grace().map(|grace| grace.left);
        let cache = ClientCache::new(self.cache.clone(), directory, identities);
        let backlog = self.context.coordinator.backlog().for_client(caller.payer());
        let stream = XdsStream::<V>::new(cache, client, backlog, grace, request.into_inner());
        let responses = try_unfold(stream, |mut stream| async move {
            let response = stream.next().await?;
            Ok::<_, Status>(response.map(|response| (response, stream)))
        });
        Ok(streaming(responses))
    }
}

#[tonic::async_trait]
impl xds::aggregated_discovery_service_server::AggregatedDiscoveryService for XdsService {
    type StreamAggregatedResourcesStream = Streamed<xds::DiscoveryResponse>;

    async fn stream_aggregated_resources(
        &self,
        request: Request<Streaming<xds::DiscoveryRequest>>,
    ) -> Result<Response<Self::StreamAggregatedResourcesStream>, Status> {
        self.open::<StateOfTheWorld>(request).await
    }

    type DeltaAggregatedResourcesStream = Streamed<xds::DeltaDiscoveryResponse>;

    async fn delta_aggregated_resources(
        &self,
        request: Request<Streaming<xds::DeltaDiscoveryRequest>>,
    ) -> Result<Response<Self::DeltaAggregatedResourcesStream>, Status> {
        self.open::<Delta>(request).await
    }
}

/// Returns the xDS service, for the gRPC frontend to host.
pub fn routes(context: ServiceContext, clients: Clients) -> Routes {
    let service = XdsService { context, clients, cache: Cache::default() };
    Routes::new(quorate_grpc::limited!(AggregatedDiscoveryServiceServer, service))
}
