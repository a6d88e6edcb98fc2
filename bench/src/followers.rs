//! `quorate-bench followers`: clients that follow services, over xDS as Envoys do or over the registry's API, and what a
//! change costs the member that tells them all.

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
use crate::cluster::processes::{cpu_micros, most_resident_mib, resident_mib};
use crate::failure::Outcome;

const CLUSTERS: &str = "type.googleapis.com/envoy.config.cluster.v3.Cluster";
const ASSIGNMENTS: &str = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";
const PATIENCE: Duration = Duration::from_secs(300);
/// 10.0.0.1
const FIRST_ADDRESS: u32 = 10 << 24 | 1;
/// Changes that are measured, unless the command line says otherwise.
const CHANGES: usize = 20;
/// Registrations under way at once.
const AT_ONCE: usize = 64;
/// Envoys that share a connection of this process: each has its own in truth, but a process may not have so many files
/// open.
const ENVOYS_A_CONNECTION: usize = 50;

/// Clients that follow services, on a running member.
#[derive(Args)]
pub struct Followers {
    /// The member that they connect to.
    #[arg(long, default_value = "127.0.0.1:7400")]
    endpoint: String,
    /// What they speak. Clients of the registry come all at once, each with a connection of its own.
    #[arg(long, value_enum, default_value = "xds")]
    api: Api,
    /// How many clients.
    #[arg(long, default_value_t = 1000)]
    streams: usize,
    /// How many services each of them follows.
    #[arg(long, default_value_t = 1000)]
    services: usize,
    /// How many instances each service has.
    #[arg(long, default_value_t = 20)]
    instances: usize,
    /// How many changes are measured.
    #[arg(long, default_value_t = CHANGES)]
    changes: usize,
    /// The member's process id, for CPU time and memory.
    #[arg(long)]
    pid: u32,
}

/// What followers speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Api {
    /// As Envoys do, all services on one stream.
    Xds,
    /// `Registry.WatchService`, a stream for each service.
    Registry,
}

/// One client.
enum Follower {
    Xds(Box<Envoy>),
    Registry(SelectAll<Streaming<v1::WatchServiceResponse>>),
}

/// One Envoy's stream.
struct Envoy {
    requests: mpsc::Sender<xds::DeltaDiscoveryRequest>,
    answers: Streaming<xds::DeltaDiscoveryResponse>,
}

/// What followers have cost their member.
pub struct Found {
    /// CPU time for the first answer to a stream.
    pub first_answer_ms: f64,
    /// Memory that a stream keeps.
    pub kib_a_stream: f64,
    /// The member's memory before they came.
    mib_before: f64,
    /// The most memory that the member has had.
    pub mib_at_most: f64,
    /// CPU time for telling all of a change.
    pub change_ms: f64,
    /// What a stream is sent for a change.
    change_bytes: usize,
    /// Until all knew of each change, the shortest first.
    times: Vec<Duration>,
}

impl Followers {
    /// Clients that all follow one service, on a cluster's first member.
    pub fn of_one_service(cluster: &Cluster, api: Api, streams: usize, instances: usize) -> Followers {
        let (endpoint, pid) = (cluster.endpoint(0).to_owned(), cluster.pids()[0]);
        Followers { endpoint, api, streams, services: 1, instances, changes: CHANGES, pid }
    }

    /// Measures, and prints the figures.
    pub async fn run(self) -> Outcome<()> {
        let found = self.measure().await?;
        println!("{} streams, {} services of {} instances", self.streams, self.services, self.instances);
        println!("first answer      {:.1} ms of CPU a stream", found.first_answer_ms);
        println!("memory            {:.0} KiB a stream", found.kib_a_stream);
        println!("the member's      {:.0} MiB before, {:.0} at most", found.mib_before, found.mib_at_most);
        println!("a change          {:.1} ms of CPU, {} bytes a stream", found.change_ms, found.change_bytes);
        let (median, last) = (found.times[found.times.len() / 2], found.times[found.times.len() - 1]);
        println!("until all know    {median:.1?}, at most {last:.1?}");
        Ok(())
    }

    /// Registers, follows, and changes.
    pub async fn measure(&self) -> Outcome<Found> {
        let registry = RegistryClient::new(connect(&self.endpoint).await?);
        self.register_all(&registry).await?;
        let resident = || resident_mib(&[self.pid]).ok_or("--pid: there is no such process");
        let (cpu, mib_before, streams) = (cpu_micros(&[self.pid]), resident()?, self.streams as f64);
        let mut followers = self.open_all().await?;
        let first_answer_ms = (cpu_micros(&[self.pid]) - cpu) as f64 / 1000.0 / streams;
        // What a large answer needed for a moment is given back after some seconds.
        sleep(Duration::from_secs(8)).await;
        let kib_a_stream = (resident()? - mib_before) * 1024.0 / streams;
        let mib_at_most = most_resident_mib(self.pid).unwrap_or_default();

        let (mut times, mut bytes) = (Vec::new(), 0);
        let cpu = cpu_micros(&[self.pid]);
        for change in 0..self.changes {
            let service = change % self.services;
            let began = Instant::now();
            let (changed, told) = tokio::join!(
                register(registry.clone(), service, self.instances + change / self.services),
                join_all(followers.iter_mut().map(Follower::next)),
            );
            changed?;
            for answer in told {
                bytes += answer?;
            }
            times.push(began.elapsed());
        }
        let change_ms = (cpu_micros(&[self.pid]) - cpu) as f64 / 1000.0 / self.changes as f64;
        let change_bytes = bytes / self.changes / self.streams;
        times.sort();
        Ok(Found { first_answer_ms, kib_a_stream, mib_before, mib_at_most, change_ms, change_bytes, times })
    }

    async fn open_all(&self) -> Outcome<Vec<Follower>> {
        if self.api == Api::Registry {
            let opened = (0..self.streams).map(|_| Follower::of_registry(&self.endpoint, self.services));
            return try_join_all(opened).await;
        }
        let mut followers = Vec::new();
        while followers.len() < self.streams {
            let channel = connect(&self.endpoint).await?;
            let some = (self.streams - followers.len()).min(ENVOYS_A_CONNECTION);
            let first = followers.len();
            let opened = (0..some).map(|number| Envoy::open(channel.clone(), first + number, self.services));
            followers
                .extend(try_join_all(opened).await?.into_iter().map(|envoy| Follower::Xds(Box::new(envoy))));
        }
        Ok(followers)
    }

    async fn register_all(&self, registry: &RegistryClient<Channel>) -> Outcome<()> {
        let all: Vec<(usize, usize)> = (0..self.services)
            .flat_map(|service| (0..self.instances).map(move |one| (service, one)))
            .collect();
        for some in all.chunks(AT_ONCE) {
            try_join_all(some.iter().map(|(service, one)| register(registry.clone(), *service, *one)))
                .await?;
        }
        Ok(())
    }
}

/// Opens a connection to a member.
pub async fn connect(endpoint: &str) -> Outcome<Channel> {
    Ok(Endpoint::from_shared(format!("http://{endpoint}"))?.connect().await?)
}

/// Registers one instance for good.
async fn register(mut registry: RegistryClient<Channel>, service: usize, one: usize) -> Outcome<()> {
    let instance = v1::Instance {
        id: format!("i-{one}"),
        address: Ipv4Addr::from(FIRST_ADDRESS + ((service << 8) + one) as u32).to_string(),
        ports: [("main".to_owned(), 8080)].into(),
        ..v1::Instance::default()
    };
    let service = format!("service-{service}");
    let request = v1::RegisterRequest { service, instance: Some(instance), ..v1::RegisterRequest::default() };
    registry.register(request).await?;
    Ok(())
}

impl Follower {
    /// Follows each service by a stream of its own, and waits until it has them.
    async fn of_registry(endpoint: &str, services: usize) -> Outcome<Follower> {
        let client = RegistryClient::new(connect(endpoint).await?).max_decoding_message_size(256 << 20);
        let streams = try_join_all((0..services).map(|service| {
            let mut client = client.clone();
            async move {
                let service = format!("service-{service}");
                let request = v1::WatchServiceRequest { service, ..Default::default() };
                let mut answers = client.watch_service(request).await?.into_inner();
                let first = timeout(PATIENCE, answers.message()).await??;
                first.ok_or("the member has ended a stream")?;
                Outcome::Ok(answers)
            }
        }));
        Ok(Follower::Registry(select_all(streams.await?)))
    }

    /// The bytes of the next answer.
    async fn next(&mut self) -> Outcome<usize> {
        match self {
            Follower::Xds(envoy) => Ok(envoy.next().await?.encoded_len()),
            Follower::Registry(answers) => {
                let answer = timeout(PATIENCE, answers.next()).await?;
                Ok(answer.ok_or("the member has ended a stream")??.encoded_len())
            }
        }
    }
}

impl Envoy {
    /// Asks for all clusters and their instances, as an Envoy does, and waits until it has them.
    async fn open(channel: Channel, number: usize, services: usize) -> Outcome<Envoy> {
        let (requests, queued) = mpsc::channel(16);
        let node = Some(xds::Node {
            id: format!("envoy-{number}"),
            user_agent_name: "envoy".into(),
            ..xds::Node::default()
        });
        let clusters = xds::DeltaDiscoveryRequest { node, type_url: CLUSTERS.into(), ..Default::default() };
        requests.send(clusters).await?;
        let mut client = AggregatedDiscoveryServiceClient::new(channel).max_decoding_message_size(256 << 20);
        let answers = client.delta_aggregated_resources(ReceiverStream::new(queued)).await?.into_inner();
        let mut follower = Envoy { requests, answers };
        let mut known = 0;
        while known < services {
            known += follower.next().await?.resources.len();
        }
        let names = (0..services).map(|service| format!("service-{service}")).collect();
        let assignments = xds::DeltaDiscoveryRequest {
            type_url: ASSIGNMENTS.into(),
            resource_names_subscribe: names,
            ..Default::default()
        };
        follower.requests.send(assignments).await?;
        known = 0;
        while known < services {
            known += follower.next().await?.resources.len();
        }
        Ok(follower)
    }

    /// The next answer, which it accepts.
    async fn next(&mut self) -> Outcome<xds::DeltaDiscoveryResponse> {
        let answer =
            timeout(PATIENCE, self.answers.message()).await??.ok_or("the member has ended a stream")?;
        let accepted = xds::DeltaDiscoveryRequest {
            type_url: answer.type_url.clone(),
            response_nonce: answer.nonce.clone(),
            ..Default::default()
        };
        self.requests.send(accepted).await?;
        Ok(answer)
    }
}
