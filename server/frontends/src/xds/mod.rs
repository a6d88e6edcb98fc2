//! The xDS frontend, served on the client port: service discovery for proxyless gRPC clients
//! (`xds:///billing`) and for Envoy.
//!
//! ```text
//!   registry ──▶ notifications ──▶ one client's stream ──▶ resources, built for that client
//!                                    subscriptions: requested names and versions already sent
//! ```
//! - [`names`] maps resource names to services;
//! - [`resources`] translates a service into xDS resources;
//! - [`subscriptions`] tracks what one client has requested and received;
//! - [`stream`] serves one client, in the state-of-the-world or the delta protocol;
//! - [`clients`] lists the connected clients and their NACKs.
//!
//! This frontend only reads the registry. Updates are coalesced, so a slow client skips intermediate
//! versions.

pub mod clients;
pub mod names;
pub mod resources;
pub mod stream;
pub mod subscriptions;

use futures_util::stream::unfold;
use quorate_core::request::Consistency;
use quorate_proto::xds;
use tonic::{Request, Response, Status, Streaming};

use self::clients::Clients;
use self::stream::{Delta, StateOfTheWorld, Variant, XdsStream};
use crate::grpc::caller::{ServiceContext, caller_of, to_status};
use crate::grpc::large_responses::{Streamed, streaming};

/// The Aggregated Discovery Service (ADS). Cheap to clone.
#[derive(Clone, Debug)]
pub struct XdsService {
    context: ServiceContext,
    clients: Clients,
}

impl XdsService {
    /// Creates the service. Connected clients are recorded in `clients`.
    pub fn new(context: ServiceContext, clients: Clients) -> XdsService {
        XdsService { context, clients }
    }

    async fn open<V: Variant>(
        &self,
        request: Request<Streaming<V::Request>>,
    ) -> Result<Response<Streamed<V::Response>>, Status> {
        let caller = caller_of(&request);
        let identities = self.context.identities_of(&request);
        let discovery = self.context.discovery.clone();
        // Catch up with the leader first, or fail. A lagging member could report a service as having no
        // instances, and the client would then stop sending traffic to it.
        discovery.wait_directory(Consistency::Linearizable).await.map_err(to_status)?;
        let client = self.clients.register(caller.address);
        let stream = XdsStream::<V>::new(discovery, identities, client, request.into_inner());
        let responses = unfold(Some(stream), |stream| async move {
            let mut stream = stream?;
            match stream.next().await {
                Ok(Some(response)) => Some((Ok(response), Some(stream))),
                Ok(None) => None,
                Err(status) => Some((Err(status), None)),
            }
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
