//! Registers services in Quorate, and subscribes to them over xDS, like Envoy, or over the registry's API.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicU32, Ordering};

use clap::ValueEnum;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::xds::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use quorate_proto::xds::{DeltaDiscoveryRequest, DeltaDiscoveryResponse};
use quorate_proto::{v1, xds};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::Load;
use crate::failure::Outcome;
use crate::targets::{Changes, Target};

const CLUSTERS: &str = "type.googleapis.com/envoy.config.cluster.v3.Cluster";
const ENDPOINTS: &str = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";
const ROUTES: &str = "type.googleapis.com/envoy.config.route.v3.RouteConfiguration";
const VIRTUAL_HOSTS: &str = "type.googleapis.com/envoy.config.route.v3.VirtualHost";
const REGISTRATIONS_IN_FLIGHT: usize = 64;
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Number of simulated Envoys that share a connection, and that start together.
const ENVOYS_PER_CONNECTION: usize = 50;

/// The address of the next instance, which also makes its id.
static NEXT_ADDRESS: AtomicU32 = AtomicU32::new(Ipv4Addr::new(10, 0, 0, 1).to_bits());

/// The API that clients subscribe with.
#[derive(Clone, Copy, ValueEnum)]
pub enum Api {
    /// Incremental xDS, with all services on one stream.
    Xds,
    /// The same, but at the members in turn and each on a connection of its own, as watchers are.
    XdsApart,
    /// `Registry.WatchService`, with one stream for each service. All clients connect at once.
    Registry,
}

/// Registers `instances` instances of each service.
pub async fn register_all(target: &Target, services: usize, instances: usize) -> Outcome<()> {
    let registry = RegistryClient::new(target.channel(0).await?);
    let all =
        stream::iter(0..services * instances).map(|number| register(registry.clone(), number % services));
    all.buffer_unordered(REGISTRATIONS_IN_FLIGHT).try_collect().await
}

/// Registers a new persistent instance.
pub async fn register(mut registry: RegistryClient<Channel>, service: usize) -> Outcome<()> {
    let address = Ipv4Addr::from_bits(NEXT_ADDRESS.fetch_add(1, Ordering::Relaxed));
    let instance = v1::Instance {
        id: format!("i-{}", address.to_bits()),
        address: address.to_string(),
        // An earlier client may have used the id, and an equal registration would change nothing.
        ports: [("main".to_owned(), fastrand::u32(1024..65536))].into(),
        ..v1::Instance::default()
    };
    let service = service_name(service);
    registry
        .register(v1::RegisterRequest { service, instance: Some(instance), ..Default::default() })
        .await?;
    Ok(())
}

/// Subscribes clients, by default at the first member, and waits until each has all services.
pub async fn open(load: &mut Load, api: Api, count: usize, services: usize) -> Outcome<()> {
    let mut subscribers = Vec::new();
    match api {
        Api::Registry => {
            subscribers = try_join_all((0..count).map(|_| watch_services(&load.target, services))).await?;
        }
        Api::XdsApart => {
            for number in 0..count {
                let envoy = Envoy::open(load.target.channel(number).await?, number, services).await?;
                subscribers.push(envoy.into_changes());
            }
        }
        Api::Xds => {
            for first in (0..count).step_by(ENVOYS_PER_CONNECTION) {
                let channel = load.target.channel(0).await?;
                let numbers = (first..count).take(ENVOYS_PER_CONNECTION);
                let opening = numbers.map(|number| Envoy::open(channel.clone(), number, services));
                subscribers.extend(try_join_all(opening).await?.into_iter().map(Envoy::into_changes));
            }
        }
    }
    for changes in subscribers {
        let deliveries = load.deliveries.clone();
        load.receivers += 1;
        load.tasks.push(Box::pin(changes.map_ok(move |()| deliveries.add_permits(1)).try_collect()));
    }
    Ok(())
}

fn service_name(number: usize) -> String {
    format!("service-{number}")
}

async fn watch_services(target: &Target, services: usize) -> Outcome<Changes> {
    let mut registry =
        RegistryClient::new(target.channel(0).await?).max_decoding_message_size(RESPONSE_BYTES_MAX);
    let mut streams = Vec::new();
    for number in 0..services {
        let request = v1::WatchServiceRequest { service: service_name(number), ..Default::default() };
        let mut responses = registry.watch_service(request).await?.into_inner();
        responses.message().await?.ok_or("the member closed a stream before its first response")?;
        streams.push(responses);
    }
    Ok(stream::select_all(streams).map_ok(drop).err_into().boxed())
}

/// The xDS stream of one simulated Envoy.
struct Envoy {
    requests: mpsc::Sender<DeltaDiscoveryRequest>,
    responses: Streaming<DeltaDiscoveryResponse>,
}

impl Envoy {
    /// Gets all clusters, then their endpoints, and then the routes, as Envoy does.
    async fn open(channel: Channel, number: usize, services: usize) -> Outcome<Envoy> {
        let node = xds::Node {
            id: format!("envoy-{number}"),
            user_agent_name: "envoy".into(),
            user_agent_build_version: Some(xds::BuildVersion {
                version: Some(xds::SemanticVersion { major_number: 1, minor_number: 40 }),
            }),
            ..xds::Node::default()
        };
        let first =
            DeltaDiscoveryRequest { node: Some(node), type_url: CLUSTERS.into(), ..Default::default() };
        let (requests, later) = mpsc::channel(16);
        requests.send(first).await?;
        let mut client =
            AggregatedDiscoveryServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let responses = client.delta_aggregated_resources(ReceiverStream::new(later)).await?.into_inner();
        let mut envoy = Envoy { requests, responses };

        let mut names = Vec::new();
        while names.len() < services {
            for resource in envoy.next(CLUSTERS).await?.into_iter().filter_map(|cluster| cluster.resource) {
                let cluster = xds::Cluster::decode(&resource.value[..])?;
                names.push(cluster.eds_cluster_config.unwrap_or_default().service_name);
            }
        }
        let mut missing = names.len();
        envoy.subscribe(ENDPOINTS, names).await?;
        while missing > 0 {
            missing = missing.saturating_sub(envoy.next(ENDPOINTS).await?.len());
        }
        for kind in [ROUTES, VIRTUAL_HOSTS] {
            envoy.subscribe(kind, vec!["quorate".into()]).await?;
            envoy.next(kind).await?;
        }
        Ok(envoy)
    }

    /// Returns a stream with an item for each later update of endpoints.
    fn into_changes(self) -> Changes {
        let next = |mut envoy: Envoy| async move {
            envoy.next(ENDPOINTS).await?;
            Ok(Some(((), envoy)))
        };
        stream::try_unfold(self, next).boxed()
    }

    async fn subscribe(&mut self, kind: &str, names: Vec<String>) -> Outcome<()> {
        let request = DeltaDiscoveryRequest {
            type_url: kind.into(),
            resource_names_subscribe: names,
            ..Default::default()
        };
        Ok(self.requests.send(request).await?)
    }

    /// ACKs responses up to the next one of this kind, and returns its resources.
    async fn next(&mut self, kind: &str) -> Outcome<Vec<xds::Resource>> {
        loop {
            let response = self.responses.message().await?.ok_or("the member closed an xDS stream")?;
            let type_url = response.type_url.clone();
            let ack =
                DeltaDiscoveryRequest { type_url, response_nonce: response.nonce, ..Default::default() };
            self.requests.send(ack).await?;
            if response.type_url == kind {
                return Ok(response.resources);
            }
        }
    }
}
