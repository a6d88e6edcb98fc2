//! Tests Linkerd's Destination and outbound policy APIs with the client from `linkerd2-proxy-api`.

use std::net::SocketAddr;

use quorate_proto::v1;
use quorate_proto::v1::registry_client::RegistryClient;

use crate::support::{Member, WAIT_TIMEOUT};
use linkerd2_proxy_api::destination::destination_client::DestinationClient;
use linkerd2_proxy_api::destination::update::Update as Change;
use linkerd2_proxy_api::destination::{GetDestination, Update};
use linkerd2_proxy_api::outbound::outbound_policies_client::OutboundPoliciesClient;
use linkerd2_proxy_api::outbound::{TrafficSpec, proxy_protocol, traffic_spec};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

const PATH: &str = "billing.shop.svc.cluster.local:80";

async fn register(registry: &mut RegistryClient<Channel>, id: &str, address: &str, weight: u32) {
    let instance = v1::Instance {
        id: id.into(),
        address: address.into(),
        ports: [("main".to_owned(), 8080)].into(),
        weight: Some(weight),
        ..v1::Instance::default()
    };
    let request = v1::RegisterRequest {
        namespace: "shop".into(),
        service: "billing".into(),
        instance: Some(instance),
        ..Default::default()
    };
    registry.register(request).await.expect("registered");
}

async fn next(updates: &mut Streaming<Update>) -> Change {
    let update = timeout(WAIT_TIMEOUT, updates.message()).await.expect("no timeout").expect("a response");
    update.expect("the stream stays open").update.expect("a non-empty update")
}

fn spec(target: traffic_spec::Target) -> TrafficSpec {
    TrafficSpec { source_workload: String::new(), target: Some(target) }
}

#[tokio::test]
async fn a_linkerd_proxy_follows_a_service() {
    let member = Member::start(&[]);
    let address = format!("http://127.0.0.1:{}", member.client_port());
    let channel =
        Channel::from_shared(address).expect("an address").connect().await.expect("the port is open");
    let mut registry = RegistryClient::new(channel.clone());
    let mut destinations = DestinationClient::new(channel.clone());
    let destination = |path: &str| GetDestination { path: path.into(), ..GetDestination::default() };

    let mut updates = destinations
        .get(destination(PATH))
        .await
        .expect("an unregistered service can be watched")
        .into_inner();
    assert!(matches!(next(&mut updates).await, Change::NoEndpoints(none) if none.exists));
    register(&mut registry, "b-1", "10.0.0.1", 2).await;
    let Change::Add(added) = next(&mut updates).await else { panic!("expected an Add update") };
    let first: SocketAddr = "10.0.0.1:8080".parse().expect("an address");
    assert_eq!(added.addrs[0].addr, Some(first.into()));
    assert_eq!(added.addrs[0].weight, 20_000);
    register(&mut registry, "b-2", "10.0.0.2", 1).await;
    assert!(matches!(next(&mut updates).await, Change::Add(added) if added.addrs.len() == 1));
    let gone = v1::DeregisterRequest {
        namespace: "shop".into(),
        service: "billing".into(),
        instance_id: "b-1".into(),
        ..Default::default()
    };
    registry.deregister(gone).await.expect("removed");
    let Change::Remove(removed) = next(&mut updates).await else { panic!("expected a Remove update") };
    assert_eq!(removed.addrs, [first.into()]);
    // A proxy that reconnects receives all current endpoints in the first update.
    let mut again = destinations.get(destination(PATH)).await.expect("a response").into_inner();
    assert!(matches!(next(&mut again).await, Change::Add(added) if added.addrs.len() == 1));
    let rejected = destinations.get(destination("not a name")).await.expect_err("the path is invalid");
    assert!(rejected.code() == Code::InvalidArgument && rejected.message().contains("path"), "{rejected}");

    let mut policies = OutboundPoliciesClient::new(channel);
    let policy =
        policies.get(spec(traffic_spec::Target::Authority(PATH.into()))).await.expect("known").into_inner();
    let Some(proxy_protocol::Kind::Detect(detect)) = policy.protocol.and_then(|protocol| protocol.kind)
    else {
        panic!("expected protocol detection")
    };
    let route = &detect.http2.expect("an HTTP/2 configuration").routes[0];
    assert_eq!(route.rules[0].matches.len(), 1);
    let second: SocketAddr = "10.0.0.2:8080".parse().expect("an address");
    let profile = destinations
        .get_profile(destination("10.0.0.2:8080"))
        .await
        .expect("known")
        .into_inner()
        .message()
        .await;
    let endpoint = profile.expect("a response").expect("at once").endpoint.expect("an instance");
    assert_eq!(endpoint.addr, Some(second.into()));
    let instance =
        policies.get(spec(traffic_spec::Target::Addr(second.into()))).await.expect("known").into_inner();
    let text = format!("{instance:?}");
    assert!(text.contains("Forward"), "{text}");
    let unknown: SocketAddr = "10.0.0.9:8080".parse().expect("an address");
    let rejected = policies
        .get(spec(traffic_spec::Target::Addr(unknown.into())))
        .await
        .expect_err("no instance has this address");
    assert_eq!(rejected.code(), Code::NotFound);
}

#[tokio::test]
async fn a_traffic_split_is_sent_as_weights() {
    let member = Member::start(&[]);
    let channel =
        Channel::from_shared(format!("http://127.0.0.1:{}", member.client_port())).expect("an address");
    let channel = channel.connect().await.expect("the port is open");
    let mut registry = RegistryClient::new(channel.clone());
    let (namespace, service) = ("shop".to_owned(), "billing".to_owned());
    for (number, version) in ["v1", "v1", "v2", "v3"].into_iter().enumerate() {
        let (id, address) = (format!("b-{number}"), format!("10.0.0.{number}"));
        let ports = [("main".to_owned(), 8080)].into();
        let instance =
            Some(v1::Instance { id, address, ports, version: version.into(), ..Default::default() });
        let (namespace, service) = (namespace.clone(), service.clone());
        let request = v1::RegisterRequest { namespace, service, instance, ..Default::default() };
        registry.register(request).await.expect("registered");
    }
    let split =
        [("v1", 9), ("v2", 1)].map(|(version, weight)| v1::TrafficSplit { version: version.into(), weight });
    let policy = Some(v1::Policy { split: split.into(), ..Default::default() });
    let request = v1::SetPolicyRequest { namespace, service, policy, ..Default::default() };
    registry.set_policy(request).await.expect("the policy is set");
    let destination = GetDestination { path: PATH.into(), ..GetDestination::default() };
    let mut updates = DestinationClient::new(channel).get(destination).await.expect("a stream").into_inner();
    let Change::Add(added) = next(&mut updates).await else { panic!("expected an Add update") };
    let weights: Vec<u32> = added.addrs.iter().map(|address| address.weight).collect();
    assert_eq!(weights, [45_000_000, 45_000_000, 10_000_000]);
}
