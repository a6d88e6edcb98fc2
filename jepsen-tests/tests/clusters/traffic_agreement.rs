//! A seeded property test of traffic routing. It generates services with random instances, health states,
//! zones, linked clusters and policies. The SDK's balancer, xDS, DNS and `service show` must agree on each
//! instance's share of a caller's traffic.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fastrand::Rng;
use jepsen_tests::cluster::{Cluster, Options, PortBlock};
use jepsen_tests::run_local;
use jepsen_tests::scenarios::Failure;
use prost::Message;
use quorate::Client;
use quorate::balance::{Balanced, Builder};
use quorate::registry::{Balancing, Health, HealthCheck, Instance, Mode, Policy, Probe, ServiceName};
use quorate_core::registry::policy::Split;
use quorate_core::registry::{Import, Imported};
use quorate_proto::v1::bulk_client::BulkClient;
use quorate_proto::xds::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use quorate_proto::xds::route_action::ClusterSpecifier;
use quorate_proto::{v1, xds};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Endpoint, Server};

use crate::health_checks::cli;

const SEEDS: u64 = 40;
const INSTANCES_MAX: usize = 10;
/// The zones. DNS clients in the nth zone have the address 127.0.0.(n + 10).
const ZONES: [&str; 3] = ["a", "b", "c"];
const LINKS: [&str; 2] = ["west", "north"];
const VERSIONS: [&str; 3] = ["v1", "v2", "v3"];
/// How many times the test asks the SDK's balancer to pick an instance, to measure each instance's share of
/// the traffic. With this sample size, `TOLERANCE` is about six standard deviations.
const PICKS: u32 = 4000;
const TOLERANCE: f64 = 0.05;
/// How long the SDK, xDS, DNS and the CLI may take to agree. This includes the time that the SDK needs to
/// connect to the instances.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The share of the traffic that each instance receives, keyed by the instance's port.
type Shares = BTreeMap<u16, f64>;

#[test]
fn all_frontends_agree_on_who_receives_traffic() -> Result<(), Failure> {
    run_local(async {
        let block = PortBlock::take()?;
        let (dns, unused) = (block.first(), block.first() + 1);
        let options = Options::members(1).flag("--dns-listen", format!("127.0.0.1:{dns}"));
        let cluster =
            Cluster::start(options.flag("--dns-zones", "127.0.0.10/32=a,127.0.0.11/32=b,127.0.0.12/32=c"))
                .await?;
        let client = Client::builder().endpoints(cluster.endpoints()).connect().await?;
        let endpoint = Endpoint::from_shared(format!("http://{}", cluster.member(1).client));
        let channel = endpoint.expect("a valid URL").connect_lazy();
        // The test writes the imports itself. The links only keep the leader from removing them.
        for link in LINKS {
            cli(&cluster, &format!("link create {link} --endpoints 127.0.0.1:{unused} --as east")).await;
        }
        let mut ports = Vec::new();
        for _ in 0..INSTANCES_MAX {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            ports.push(listener.local_addr()?.port());
            let (_reporter, health) = tonic_health::server::health_reporter();
            tokio::spawn(
                Server::builder().add_service(health).serve_with_incoming(TcpListenerStream::new(listener)),
            );
        }
        let mut served = 0;
        for seed in 0..SEEDS {
            let (mut random, service) = (Rng::with_seed(seed), format!("seed-{seed}"));
            let excluded = create_service(&client, &channel, &service, &ports, &mut random).await?;
            let zone = random.usize(..ZONES.len());
            let balanced = Builder::new(&client, &service).zone(ZONES[zone]).connect().await?;
            let began = Instant::now();
            let shown = loop {
                let shown = from_cli(&cluster, &service, ZONES[zone]).await;
                let (dns, xds) =
                    (from_dns(dns, &service, zone).await?, from_xds(&channel, &service, ZONES[zone]).await);
                let sdk = from_sdk(&balanced);
                if [&dns, &xds, &sdk].into_iter().all(|other| agree(&shown, other)) {
                    break shown;
                }
                assert!(
                    began.elapsed() < TIMEOUT,
                    "seed {seed}:\nCLI {shown:?}\nDNS {dns:?}\nxDS {xds:?}\nSDK {sdk:?}"
                );
            };
            assert!(
                !excluded.iter().any(|port| shown.contains_key(port)),
                "seed {seed}: {shown:?} uses {excluded:?}"
            );
            served += u64::from(!shown.is_empty());
        }
        assert!(served > SEEDS / 2, "only {served} services received any traffic");
        Ok(())
    })
}

fn agree(one: &Shares, other: &Shares) -> bool {
    one.keys().eq(other.keys()) && one.iter().all(|(port, share)| (share - other[port]).abs() < TOLERANCE)
}

fn normalized(weights: impl IntoIterator<Item = (u16, f64)>) -> Shares {
    let weights: Shares = weights.into_iter().collect();
    let total: f64 = weights.values().sum();
    weights.into_iter().map(|(port, weight)| (port, weight / total)).collect()
}

/// Creates a random service. Returns the ports of the instances that must never receive traffic.
async fn create_service(
    client: &Client,
    channel: &Channel,
    service: &str,
    ports: &[u16],
    random: &mut Rng,
) -> Result<Vec<u16>, Failure> {
    let (registry, name) = (client.registry(), service.parse::<ServiceName>().expect("a valid name"));
    let mut policy =
        Policy { balancing: Balancing::WeightedRandom, is_zone_aware: random.bool(), ..Policy::default() };
    policy.outlier.slow_start_ms = 0;
    policy.panic_permille = [0, 500, 500, 900][random.usize(..4)];
    policy.failover_zones = ZONES.iter().filter(|_| random.bool()).map(|zone| (*zone).into()).collect();
    policy.failover_clusters =
        LINKS.iter().rev().filter(|_| random.bool()).map(|link| (*link).into()).collect();
    for version in &VERSIONS[..random.usize(..=VERSIONS.len())] {
        let weight = random.u32(u32::from(policy.split.is_empty())..4);
        policy.split.push(Split { version: (*version).into(), weight });
    }
    registry.set_policy(service, &policy).await?;

    let (mut excluded, mut imports) = (Vec::new(), BTreeMap::<&str, Import>::new());
    for (number, port) in ports[..random.usize(1..=INSTANCES_MAX)].iter().enumerate() {
        let mut instance = Instance::new(format!("i-{number}"), "127.0.0.1", *port);
        instance.locality.zone = ZONES[random.usize(..ZONES.len())].into();
        instance.version = VERSIONS[random.usize(..VERSIONS.len())].into();
        (instance.weight, instance.priority) = (random.u32(1..=3), u32::from(random.u8(..5) == 0));
        let state = random.u8(..12);
        match state {
            0 => instance.mode = Mode::Draining { window_ms: 0 },
            1 => instance.mode = Mode::Maintenance,
            2 => {
                instance.set_checks(&[HealthCheck::new("starting", Probe::Ttl { ttl_ms: 3_600_000 })]);
                instance.init_health(None);
                instance.withhold_until_passing();
            }
            3..=6 => {
                instance.health = Health::Critical;
                instance.set_allows_panic(state != 3);
            }
            7 => instance.health = Health::Warning,
            _ => {}
        }
        excluded.extend((state <= 3).then_some(*port));
        match LINKS.get(random.usize(..6)) {
            Some(link) => imports.entry(link).or_default().instances.push(Imported {
                instance,
                registered: 1,
                changed: 1,
            }),
            None => registry.register_persistent(service, instance).await?,
        }
    }
    for (link, import) in imports {
        let parent = format!("{}/imports", name.path());
        client.ensure_path(&parent).await?;
        // Members reject a plain write of an import.
        let mut bulk = BulkClient::new(channel.clone());
        let read = bulk.read(v1::BulkReadRequest { path: parent, ..Default::default() }).await;
        let template =
            v1::NodeImage { sequence: 0, ..read.expect("the parent exists").into_inner().nodes.remove(0) };
        let mut nodes = vec![(name.import_path(link), Some(import.encode()))];
        if random.bool() {
            nodes.push((format!("{}/stale", name.import_path(link)), None));
        }
        let put = |(path, data)| v1::BulkOperation {
            operation: Some(v1::bulk_operation::Operation::Put(v1::NodeImage {
                path,
                data,
                ..template.clone()
            })),
            updates_parent: true,
        };
        let operations = nodes.into_iter().map(put).collect();
        bulk.write(v1::BulkWriteRequest { operations, ..Default::default() }).await.expect("a valid write");
    }
    Ok(excluded)
}

async fn from_cli(cluster: &Cluster, service: &str, zone: &str) -> Shares {
    let shown = cli(cluster, &format!("service show {service} --from-zone {zone}")).await;
    let shares = shown["instances"].as_array().into_iter().flatten().map(|instance| {
        let port = instance["ports"]["main"].as_u64().expect("a port") as u16;
        (port, instance["traffic"].as_f64().expect("a share"))
    });
    shares.filter(|(_, share)| *share > 0.0).collect()
}

fn from_sdk(balanced: &Balanced) -> Shares {
    let (selection, mut picks) = (balanced.selection(), Shares::new());
    for candidate in (0..PICKS).filter_map(|_| selection.pick(None)) {
        *picks.entry(candidate.entry.instance.ports["main"]).or_default() += 1.0;
    }
    normalized(picks)
}

/// Queries the service's SRV records over TCP, from an address in the zone.
pub async fn from_dns(port: u16, service: &str, zone: usize) -> Result<Shares, Failure> {
    let mut query = vec![0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in ["_main", "_tcp", service, "default", "svc", "quorate", "internal", ""] {
        query.push(label.len() as u8);
        query.extend(label.as_bytes());
    }
    query.extend([0, 33, 0, 1]);
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 0, 10 + zone as u8], 0).into())?;
    let mut stream = socket.connect(([127, 0, 0, 1], port).into()).await?;
    stream.write_all(&[&(query.len() as u16).to_be_bytes()[..], &query].concat()).await?;
    let mut response = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut response).await?;
    let number = |at: usize| u16::from_be_bytes([response[at], response[at + 1]]);
    let mut at = query.len();
    Ok(normalized((0..number(6)).map(|_| {
        // Skip the owner's name, which ends with an empty label or a pointer, then its type, class and TTL.
        while (1..0xc0).contains(&response[at]) {
            at += 1 + usize::from(response[at]);
        }
        at += if response[at] == 0 { 9 } else { 10 };
        let (weight, port) = (number(at + 4), number(at + 6));
        at += 2 + usize::from(number(at));
        (port, f64::from(weight))
    })))
}

/// Returns the share of traffic that xDS assigns to each instance of `service`, for a client in `zone`. The
/// shares are computed as a gRPC client would: traffic is split between the route's xDS clusters by weight.
/// Within each xDS cluster, only the endpoints with the highest priority receive traffic.
pub async fn from_xds(channel: &Channel, service: &str, zone: &str) -> Shares {
    let routes: xds::RouteConfiguration = fetch(channel, "route.v3.RouteConfiguration", service, zone).await;
    let action =
        routes.virtual_hosts[0].routes.last().and_then(|route| route.route.clone()).expect("a route");
    let clusters = match action.cluster_specifier.expect("a destination") {
        ClusterSpecifier::Cluster(name) => vec![(name, 1)],
        ClusterSpecifier::WeightedClusters(split) => {
            split.clusters.into_iter().map(|cluster| (cluster.name, cluster.weight.unwrap_or(0))).collect()
        }
    };
    let mut weights = Vec::new();
    for (cluster, weight) in clusters.into_iter().filter(|(_, weight)| *weight > 0) {
        let assignment: xds::ClusterLoadAssignment =
            fetch(channel, "endpoint.v3.ClusterLoadAssignment", &cluster, zone).await;
        let localities = assignment.endpoints.iter().filter(|locality| locality.priority == 0);
        let endpoints = localities.flat_map(|locality| {
            let each =
                f64::from(locality.load_balancing_weight.unwrap_or(0)) / locality.lb_endpoints.len() as f64;
            locality.lb_endpoints.iter().filter_map(move |endpoint| {
                let address = endpoint.endpoint.as_ref()?.address.as_ref()?.socket_address.as_ref()?;
                Some((address.port_value as u16, each))
            })
        });
        weights
            .extend(normalized(endpoints).into_iter().map(|(port, share)| (port, share * f64::from(weight))));
    }
    normalized(weights)
}

async fn fetch<R: Message + Default>(channel: &Channel, kind: &str, name: &str, zone: &str) -> R {
    let locality = Some(xds::Locality { zone: zone.into(), ..Default::default() });
    let request = xds::DiscoveryRequest {
        node: Some(xds::Node { id: "test".into(), locality, ..Default::default() }),
        type_url: format!("type.googleapis.com/envoy.config.{kind}"),
        resource_names: vec![name.into()],
        ..Default::default()
    };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut client = AggregatedDiscoveryServiceClient::new(channel.clone());
    let mut responses = client.stream_aggregated_resources(requests).await.expect("a stream").into_inner();
    let response = responses.message().await.expect("no error").expect("a response");
    R::decode(&response.resources[0].value[..]).expect("a valid resource")
}
