//! `quorate-bench followers`: measures what it costs a member to push a service change to many subscribers,
//! over xDS (like Envoy) or the registry API.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use clap::{Args, ValueEnum};
use futures_util::StreamExt;
use futures_util::future::{join_all, try_join_all};
use futures_util::stream::{SelectAll, select_all};
use prost::Message;
use quorate_proto::v1;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::xds;
use quorate_proto::xds::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use crate::cluster::Cluster;
use crate::cluster::processes::{cpu_micros, peak_resident_mib, resident_mib};
use crate::failure::Outcome;

const CLUSTERS: &str = "type.googleapis.com/envoy.config.cluster.v3.Cluster";
const ASSIGNMENTS: &str = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";
const ROUTES: &str = "type.googleapis.com/envoy.config.route.v3.RouteConfiguration";
const VIRTUAL_HOSTS: &str = "type.googleapis.com/envoy.config.route.v3.VirtualHost";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);
/// Address of the first registered instance, 10.0.0.1.
const FIRST_ADDRESS: u32 = 10 << 24 | 1;
/// Default number of changes to measure.
const CHANGES: usize = 20;
/// Maximum number of registrations in flight.
const MAX_REGISTRATIONS_IN_FLIGHT: usize = 64;
/// Number of simulated Envoy proxies that share one connection. A real Envoy has its own connection, but one
/// connection per simulated Envoy would exceed this process's open file limit.
const ENVOYS_PER_CONNECTION: usize = 50;

/// Options of `quorate-bench followers`, which runs against an existing member.
#[derive(Args)]
pub struct Followers {
    /// Address of the member to connect to.
    #[arg(long, default_value = "127.0.0.1:7400")]
    endpoint: String,
    /// API to subscribe with. Registry clients all connect at once, each on its own connection.
    #[arg(long, value_enum, default_value = "xds")]
    api: Api,
    /// Number of clients.
    #[arg(long, default_value_t = 1000)]
    streams: usize,
    /// Number of services that each client subscribes to.
    #[arg(long, default_value_t = 1000)]
    services: usize,
    /// Number of instances per service.
    #[arg(long, default_value_t = 20)]
    instances: usize,
    /// Number of changes to measure.
    #[arg(long, default_value_t = CHANGES)]
    changes: usize,
    /// Kind of change to measure. Each needs a cluster without services.
    #[arg(long, value_enum, default_value = "instance")]
    change: Change,
    /// Process id of the member, for measuring CPU time and memory.
    #[arg(long)]
    pid: u32,
}

/// The API that clients subscribe with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Api {
    /// Delta xDS with all services on one stream, like Envoy.
    Xds,
    /// `Registry.WatchService`, with one stream per service.
    Registry,
}

/// A kind of change to one service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Change {
    /// An instance joins.
    Instance,
    /// An instance joins a hash ring.
    Ring,
    /// The first instance of a canary release joins.
    Canary,
    /// The first TLS instance joins.
    Tls,
    /// The weights of a split change.
    Split,
    /// The first instance of a canary joins a hash ring that has two other releases.
    KeyedCanary,
    /// The first instance of a new service joins.
    Service,
}

impl Change {
    /// Returns the policy that a service needs for this change, with the weight of its canary.
    fn policy(self, canary_weight: u32) -> Option<v1::Policy> {
        let part = |version: &str, weight| v1::TrafficSplit { version: version.into(), weight };
        match self {
            Change::Instance | Change::Tls | Change::Service => None,
            Change::KeyedCanary => Some(v1::Policy {
                balancing: v1::Balancing::RingHash.into(),
                split: vec![part("", 45), part("canary", 45), part("third", 10)],
                ..Default::default()
            }),
            Change::Ring => {
                Some(v1::Policy { balancing: v1::Balancing::RingHash.into(), ..Default::default() })
            }
            Change::Canary | Change::Split => Some(v1::Policy {
                split: vec![part("", 90), part("canary", canary_weight)],
                ..Default::default()
            }),
        }
    }

    async fn set_policy(
        self,
        mut registry: RegistryClient<Channel>,
        service: usize,
        canary_weight: u32,
    ) -> Outcome<()> {
        if let policy @ Some(_) = self.policy(canary_weight) {
            registry
                .set_policy(v1::SetPolicyRequest {
                    service: format!("service-{service}"),
                    policy,
                    ..Default::default()
                })
                .await?;
        }
        Ok(())
    }

    /// Changes `service`. `index` is above those of its instances.
    async fn apply(self, registry: RegistryClient<Channel>, service: usize, index: usize) -> Outcome<()> {
        match self {
            Change::Split => self.set_policy(registry, service, 2 + index as u32).await,
            _ => register(registry, service, index, self).await,
        }
    }
}

/// A client that is subscribed to services.
enum Subscriber {
    Xds(Box<Envoy>),
    Registry(SelectAll<Streaming<v1::WatchServiceResponse>>),
}

/// The delta xDS stream of one simulated Envoy.
pub struct Envoy {
    requests: mpsc::Sender<xds::DeltaDiscoveryRequest>,
    responses: Streaming<xds::DeltaDiscoveryResponse>,
    /// The name of each cluster's endpoints, where it differs from the cluster's.
    renamed: HashMap<String, String>,
    /// The number of clusters that wait for their endpoints.
    warming: usize,
}

/// The member's resource usage caused by the subscribers.
pub struct SubscriberCosts {
    /// CPU time per stream for the initial response, in milliseconds.
    pub first_response_ms: f64,
    /// The member's additional resident memory per open stream, in KiB.
    pub kib_per_stream: f64,
    /// The member's resident memory before the clients connected, in MiB.
    mib_before: f64,
    /// The member's peak resident memory, in MiB.
    pub mib_peak: f64,
    /// CPU time to push one change to all clients, in milliseconds.
    pub change_ms: f64,
    /// Bytes sent per stream for one change.
    change_bytes: usize,
    /// For each measured change, the time until all clients had received it. Sorted in ascending order.
    times: Vec<Duration>,
}

impl Followers {
    /// Configures a benchmark in which `streams` clients connect to the cluster's first member and subscribe
    /// to a single service with `instances` instances.
    pub fn of_one_service(cluster: &Cluster, api: Api, streams: usize, instances: usize) -> Followers {
        let (endpoint, pid) = (cluster.endpoint(0).to_owned(), cluster.pids()[0]);
        Followers {
            endpoint,
            api,
            streams,
            services: 1,
            instances,
            changes: CHANGES,
            change: Change::Instance,
            pid,
        }
    }

    /// Runs the benchmark and prints the results.
    pub async fn run(self) -> Outcome<()> {
        let found = self.measure().await?;
        println!("{} streams, {} services of {} instances", self.streams, self.services, self.instances);
        println!("initial response  {:.1} ms of CPU per stream", found.first_response_ms);
        println!("memory            {:.0} KiB per stream", found.kib_per_stream);
        println!("member memory     {:.0} MiB before, {:.0} at peak", found.mib_before, found.mib_peak);
        println!(
            "per change        {:.1} ms of CPU, {} bytes per stream",
            found.change_ms, found.change_bytes
        );
        let (median, last) = (found.times[found.times.len() / 2], found.times[found.times.len() - 1]);
        println!("propagation time  median {median:.1?}, max {last:.1?}");
        Ok(())
    }

    /// Registers the instances, subscribes the clients, and measures a series of changes.
    pub async fn measure(&self) -> Outcome<SubscriberCosts> {
        if self.api == Api::Registry && self.change == Change::Service {
            return Err("--change service needs --api xds, whose clients follow new services".into());
        }
        let registry = RegistryClient::new(connect(&self.endpoint).await?);
        register_all(&self.endpoint, self.services, self.instances).await?;
        for service in 0..self.changes.min(self.services) {
            self.change.set_policy(registry.clone(), service, 1).await?;
            if self.change == Change::KeyedCanary {
                register(registry.clone(), service, self.instances + self.changes, Change::Canary).await?;
            }
        }
        let resident = || {
            resident_mib(&[self.pid])
                .ok_or("cannot read the member's memory usage: --pid names no running process")
        };
        let (cpu, mib_before, streams) = (cpu_micros(&[self.pid]), resident()?, self.streams as f64);
        let mut subscribers = self.open_all().await?;
        let first_response_ms = (cpu_micros(&[self.pid]) - cpu) as f64 / 1000.0 / streams;
        // Wait until the member has released the memory it used to build the initial responses.
        sleep(Duration::from_secs(8)).await;
        let kib_per_stream = (resident()? - mib_before) * 1024.0 / streams;
        let mib_peak = peak_resident_mib(self.pid).unwrap_or_default();

        let (mut times, mut bytes) = (Vec::new(), 0);
        let cpu = cpu_micros(&[self.pid]);
        for change in 0..self.changes {
            let service =
                if self.change == Change::Service { self.services + change } else { change % self.services };
            // Only a release's first instance changes the routes.
            let ends_with_routes = self.change == Change::Service
                || self.change == Change::KeyedCanary && change < self.services;
            let began = Instant::now();
            let (changed, received) = tokio::join!(
                self.change.apply(registry.clone(), service, self.instances + change / self.services),
                join_all(subscribers.iter_mut().map(|subscriber| subscriber.next(ends_with_routes))),
            );
            changed?;
            for response in received {
                bytes += response?;
            }
            times.push(began.elapsed());
        }
        let change_ms = (cpu_micros(&[self.pid]) - cpu) as f64 / 1000.0 / self.changes as f64;
        let change_bytes = bytes / self.changes / self.streams;
        times.sort();
        Ok(SubscriberCosts {
            first_response_ms,
            kib_per_stream,
            mib_before,
            mib_peak,
            change_ms,
            change_bytes,
            times,
        })
    }

    async fn open_all(&self) -> Outcome<Vec<Subscriber>> {
        if self.api == Api::Registry {
            let opened = (0..self.streams).map(|_| Subscriber::of_registry(&self.endpoint, self.services));
            return try_join_all(opened).await;
        }
        let mut subscribers = Vec::new();
        while subscribers.len() < self.streams {
            let channel = connect(&self.endpoint).await?;
            let batch = (self.streams - subscribers.len()).min(ENVOYS_PER_CONNECTION);
            let first = subscribers.len();
            let opened = (0..batch).map(async |number| {
                let mut envoy = Envoy::open(channel.clone(), first + number, self.services).await?;
                for url in [ROUTES, VIRTUAL_HOSTS] {
                    envoy.subscribe(url, vec!["quorate".into()], Vec::new()).await?;
                    while envoy.next().await?.type_url != url {}
                }
                Outcome::Ok(envoy)
            });
            subscribers.extend(
                try_join_all(opened).await?.into_iter().map(|envoy| Subscriber::Xds(Box::new(envoy))),
            );
        }
        Ok(subscribers)
    }
}

/// Registers `services` services with `instances` instances each.
pub async fn register_all(endpoint: &str, services: usize, instances: usize) -> Outcome<()> {
    let registry = RegistryClient::new(connect(endpoint).await?);
    let all: Vec<(usize, usize)> =
        (0..services).flat_map(|service| (0..instances).map(move |instance| (service, instance))).collect();
    for batch in all.chunks(MAX_REGISTRATIONS_IN_FLIGHT) {
        try_join_all(
            batch
                .iter()
                .map(|(service, instance)| register(registry.clone(), *service, *instance, Change::Instance)),
        )
        .await?;
    }
    Ok(())
}

/// Opens a connection to a member.
pub async fn connect(endpoint: &str) -> Outcome<Channel> {
    Ok(Endpoint::from_shared(format!("http://{endpoint}"))?.connect().await?)
}

/// Registers one persistent instance.
async fn register(
    mut registry: RegistryClient<Channel>,
    service: usize,
    instance_index: usize,
    change: Change,
) -> Outcome<()> {
    let version = match change {
        Change::Canary => "canary",
        Change::KeyedCanary => "third",
        _ => "",
    };
    let instance = v1::Instance {
        id: format!("i-{instance_index}"),
        address: Ipv4Addr::from(FIRST_ADDRESS + ((service << 8) + instance_index) as u32).to_string(),
        ports: [("main".to_owned(), 8080)].into(),
        version: version.into(),
        protocol: if change == Change::Tls { "tls" } else { "" }.into(),
        ..v1::Instance::default()
    };
    let service = format!("service-{service}");
    let request = v1::RegisterRequest { service, instance: Some(instance), ..v1::RegisterRequest::default() };
    registry.register(request).await?;
    Ok(())
}

impl Subscriber {
    /// Opens one watch stream per service and waits for the initial response on each.
    async fn of_registry(endpoint: &str, services: usize) -> Outcome<Subscriber> {
        let client = RegistryClient::new(connect(endpoint).await?).max_decoding_message_size(256 << 20);
        let streams = try_join_all((0..services).map(|service| {
            let mut client = client.clone();
            async move {
                let service = format!("service-{service}");
                let request = v1::WatchServiceRequest { service, ..Default::default() };
                let mut responses = client.watch_service(request).await?.into_inner();
                let first = timeout(RESPONSE_TIMEOUT, responses.message()).await??;
                first.ok_or("the member closed a watch stream before its first response")?;
                Outcome::Ok(responses)
            }
        }));
        Ok(Subscriber::Registry(select_all(streams.await?)))
    }

    /// Waits for the next response and returns its encoded size in bytes.
    async fn next(&mut self, ends_with_routes: bool) -> Outcome<usize> {
        match self {
            Subscriber::Xds(envoy) => envoy.follow_change(ends_with_routes).await,
            Subscriber::Registry(responses) => {
                let response = timeout(RESPONSE_TIMEOUT, responses.next()).await?;
                Ok(response.ok_or("the member closed a watch stream during the measurement")??.encoded_len())
            }
        }
    }
}

impl Envoy {
    /// Opens an xDS stream and subscribes to all clusters and then to their endpoints, as Envoy does. Waits
    /// until both kinds of resource have arrived.
    pub async fn open(channel: Channel, number: usize, services: usize) -> Outcome<Envoy> {
        let (requests, queued) = mpsc::channel(16);
        let node = Some(xds::Node {
            id: format!("envoy-{number}"),
            user_agent_name: "envoy".into(),
            user_agent_build_version: Some(xds::BuildVersion {
                version: Some(xds::SemanticVersion { major_number: 1, minor_number: 40 }),
            }),
            ..xds::Node::default()
        });
        let clusters = xds::DeltaDiscoveryRequest { node, type_url: CLUSTERS.into(), ..Default::default() };
        requests.send(clusters).await?;
        let mut client = AggregatedDiscoveryServiceClient::new(channel).max_decoding_message_size(256 << 20);
        let responses = client.delta_aggregated_resources(ReceiverStream::new(queued)).await?.into_inner();
        let mut envoy = Envoy { requests, responses, renamed: HashMap::new(), warming: 0 };
        let mut clusters = Vec::new();
        while clusters.len() < services {
            let response = timeout(RESPONSE_TIMEOUT, envoy.responses.message()).await??;
            clusters.extend(response.ok_or("the member closed the xDS stream")?.resources);
        }
        envoy.follow_clusters(&clusters).await?;
        envoy.follow_change(false).await?;
        Ok(envoy)
    }

    /// Receives responses until no cluster waits for its endpoints and any expected routes have arrived. Returns their
    /// size in bytes.
    async fn follow_change(&mut self, mut expects_routes: bool) -> Outcome<usize> {
        let mut bytes = 0;
        loop {
            let response = self.next().await?;
            bytes += response.encoded_len();
            expects_routes &= ![ROUTES, VIRTUAL_HOSTS].contains(&response.type_url.as_str());
            if self.warming == 0 && !expects_routes {
                return Ok(bytes);
            }
        }
    }

    /// Subscribes to the endpoints of new or changed clusters, in place of their previous ones.
    async fn follow_clusters(&mut self, clusters: &[xds::Resource]) -> Outcome<()> {
        let mut added = Vec::new();
        let mut removed = Vec::new();
        for resource in clusters.iter().filter_map(|cluster| cluster.resource.as_ref()) {
            let cluster = xds::Cluster::decode(&resource.value[..])?;
            let name = cluster.eds_cluster_config.unwrap_or_default().service_name;
            let previous = self.renamed.remove(&cluster.name).unwrap_or_else(|| cluster.name.clone());
            removed.extend((previous != name).then_some(previous));
            self.renamed.extend((name != cluster.name).then(|| (cluster.name, name.clone())));
            added.push(name);
        }
        self.warming += added.len();
        self.subscribe(ASSIGNMENTS, added, removed).await
    }

    async fn subscribe(&mut self, url: &str, added: Vec<String>, removed: Vec<String>) -> Outcome<()> {
        let request = xds::DeltaDiscoveryRequest {
            type_url: url.into(),
            resource_names_subscribe: added,
            resource_names_unsubscribe: removed,
            ..Default::default()
        };
        Ok(self.requests.send(request).await?)
    }

    /// Receives the next response, ACKs it and returns it.
    async fn next(&mut self) -> Outcome<xds::DeltaDiscoveryResponse> {
        let response = timeout(RESPONSE_TIMEOUT, self.responses.message())
            .await??
            .ok_or("the member closed the xDS stream during the measurement")?;
        match response.type_url.as_str() {
            CLUSTERS => self.follow_clusters(&response.resources).await?,
            ASSIGNMENTS => self.warming = self.warming.saturating_sub(response.resources.len()),
            _ => {}
        }
        let ack = xds::DeltaDiscoveryRequest {
            type_url: response.type_url.clone(),
            response_nonce: response.nonce.clone(),
            ..Default::default()
        };
        self.requests.send(ack).await?;
        Ok(response)
    }
}
