//! The xDS frontend, on the clients' port: services for gRPC's own clients (`xds:///billing`) and for Envoy.
//!
//! ```text
//!   directory ──▶ news ──▶ stream of one client ──▶ resources: what it is subscribed to, as it should call it
//!                             subscriptions: what it has asked for, and been told
//! ```
//! - [`names`]: which service a resource's name means;
//! - [`resources`]: a service in the words of xDS;
//! - [`subscriptions`]: what one client wants and has;
//! - [`stream`]: one client, in both variants of the protocol;
//! - [`clients`]: who is connected, and what each has refused.
//!
//! It reads the directory and writes nothing. A slow client skips steps.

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
use self::stream::{Delta, Variant, Whole, XdsStream};
use crate::grpc::apart::{Streamed, streaming};
use crate::grpc::caller::{Callers, caller_of, credentials_in, refused};

/// The service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct XdsDoor {
    callers: Callers,
    clients: Clients,
}

impl XdsDoor {
    /// On one member.
    pub fn new(callers: Callers, clients: Clients) -> XdsDoor {
        XdsDoor { callers, clients }
    }

    async fn open<V: Variant>(
        &self,
        request: Request<Streaming<V::Request>>,
    ) -> Result<Response<Streamed<V::Response>>, Status> {
        let caller = caller_of(&request);
        let proofs = credentials_in(request.metadata()).map_err(refused)?;
        let identities = self.callers.identities(&caller, &proofs).map_err(refused)?;
        let discovery = self.callers.discovery.clone();
        // A member that has not caught up says so: an empty answer is an order to stop traffic.
        discovery.wait_directory(Consistency::Linearizable).await.map_err(refused)?;
        let client = self.clients.enter(caller.address);
        let stream = XdsStream::<V>::new(discovery, identities, client, request.into_inner());
        let answers = unfold(Some(stream), |stream| async move {
            let mut stream = stream?;
            match stream.next().await {
                Ok(Some(answer)) => Some((Ok(answer), Some(stream))),
                Ok(None) => None,
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(streaming(answers))
    }
}

#[tonic::async_trait]
impl xds::aggregated_discovery_service_server::AggregatedDiscoveryService for XdsDoor {
    type StreamAggregatedResourcesStream = Streamed<xds::DiscoveryResponse>;

    async fn stream_aggregated_resources(
        &self,
        request: Request<Streaming<xds::DiscoveryRequest>>,
    ) -> Result<Response<Self::StreamAggregatedResourcesStream>, Status> {
        self.open::<Whole>(request).await
    }

    type DeltaAggregatedResourcesStream = Streamed<xds::DeltaDiscoveryResponse>;

    async fn delta_aggregated_resources(
        &self,
        request: Request<Streaming<xds::DeltaDiscoveryRequest>>,
    ) -> Result<Response<Self::DeltaAggregatedResourcesStream>, Status> {
        self.open::<Delta>(request).await
    }
}
