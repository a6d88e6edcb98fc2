//! Tests the xDS protocol behaviour that clients rely on, using raw ADS streams.

mod model;
mod resizing;

use std::collections::HashMap;
use std::time::Duration;

use prost::Message;
use quorate_config::Settings;
use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::{
    DeregisterRequest, GetPolicyRequest, Instance, ListXdsClientsRequest, Policy, RegisterRequest, Route,
    RouteList, SetPolicyRequest, TrafficSplit,
};
use quorate_proto::xds::aggregated_discovery_service_client::AggregatedDiscoveryServiceClient;
use quorate_proto::xds::{
    ClusterLoadAssignment, DeltaDiscoveryRequest, DeltaDiscoveryResponse, DiscoveryRequest,
    DiscoveryResponse, Node, RouteConfiguration, RpcStatus,
};
use quorate_transport::security::AdminAccess;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Streaming};

use crate::in_process::{InProcess, listen};
use crate::ports::free_port;

/// The upper bound on any wait in these tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a test waits to confirm that no response arrives.
const QUIET_PERIOD: Duration = Duration::from_millis(200);

const CLUSTER: &str = "type.googleapis.com/envoy.config.cluster.v3.Cluster";
const ENDPOINTS: &str = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment";
const LISTENER: &str = "type.googleapis.com/envoy.config.listener.v3.Listener";
const ROUTES: &str = "type.googleapis.com/envoy.config.route.v3.RouteConfiguration";

struct Member {
    channel: Channel,
    _running: InProcess,
}

async fn start() -> Member {
    let port = free_port();
    let running = InProcess::start(Settings {
        client_listen: listen(port),
        admin_access: Some(AdminAccess::Anyone),
        ..Settings::default()
    })
    .await;
    let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).expect("a URL").connect_lazy();
    Member { channel, _running: running }
}

impl Member {
    /// Registers a service instance, using `id` as both its id and its version.
    async fn register(&self, service: &str, id: &str, address: &str) {
        let (ports, version) = (HashMap::from([("main".to_owned(), 80)]), id.to_owned());
        let instance = Instance {
            id: id.into(),
            address: address.into(),
            ports,
            version,
            weight: Some(1),
            ..Default::default()
        };
        let request =
            RegisterRequest { service: service.into(), instance: Some(instance), ..Default::default() };
        RegistryClient::new(self.channel.clone()).register(request).await.expect("registered");
    }

    async fn set_policy(&self, service: &str, policy: Option<Policy>) -> Result<(), tonic::Status> {
        let request = SetPolicyRequest { service: service.into(), policy, ..Default::default() };
        RegistryClient::new(self.channel.clone()).set_policy(request).await.map(drop)
    }

    async fn send_all_traffic_to(&self, service: &str, release: &str) {
        let split = vec![TrafficSplit { version: release.into(), weight: 1 }];
        self.set_policy(service, Some(Policy { split, ..Policy::default() })).await.expect("a valid policy");
    }

    async fn deregister(&self, service: &str, id: &str) {
        let request =
            DeregisterRequest { service: service.into(), instance_id: id.into(), ..Default::default() };
        RegistryClient::new(self.channel.clone()).deregister(request).await.expect("gone");
    }
}

/// An xDS client with one stream.
struct Client<Q, A> {
    requests: mpsc::Sender<Q>,
    responses: Streaming<A>,
}

impl<Q: std::fmt::Debug, A: Message + Default + std::fmt::Debug> Client<Q, A> {
    async fn send_request(&self, request: Q) {
        self.requests.send(request).await.expect("the stream is open");
    }

    async fn receive_next(&mut self) -> A {
        timeout(WAIT_TIMEOUT, self.responses.message())
            .await
            .expect("no timeout")
            .expect("no error")
            .expect("a response")
    }

    async fn expect_no_response(&mut self) {
        timeout(QUIET_PERIOD, self.responses.message()).await.expect_err("no response is due");
    }
}

impl Client<DiscoveryRequest, DiscoveryResponse> {
    async fn whole(member: &Member) -> Client<DiscoveryRequest, DiscoveryResponse> {
        let (requests, outgoing) = mpsc::channel(16);
        let mut client = AggregatedDiscoveryServiceClient::new(member.channel.clone());
        let responses =
            client.stream_aggregated_resources(ReceiverStream::new(outgoing)).await.expect("a stream");
        Client { requests, responses: responses.into_inner() }
    }
}

impl Client<DeltaDiscoveryRequest, DeltaDiscoveryResponse> {
    async fn delta(member: &Member) -> Client<DeltaDiscoveryRequest, DeltaDiscoveryResponse> {
        let (requests, outgoing) = mpsc::channel(16);
        let mut client = AggregatedDiscoveryServiceClient::new(member.channel.clone());
        let responses =
            client.delta_aggregated_resources(ReceiverStream::new(outgoing)).await.expect("a stream");
        Client { requests, responses: responses.into_inner() }
    }
}

fn discovery_request(url: &str, names: &[&str]) -> DiscoveryRequest {
    let resource_names = names.iter().map(|name| (*name).to_owned()).collect();
    let node = Some(Node { id: "test".into(), ..Default::default() });
    DiscoveryRequest { node, type_url: url.into(), resource_names, ..Default::default() }
}

fn endpoints(resource: &prost_types::Any) -> (String, usize) {
    let assignment = ClusterLoadAssignment::decode(&resource.value[..]).expect("an assignment");
    let count = assignment.endpoints.iter().map(|locality| locality.lb_endpoints.len()).sum();
    (assignment.cluster_name, count)
}

#[tokio::test]
async fn every_subscription_gets_a_response_and_changes_are_pushed() {
    let member = start().await;
    member.register("orders", "o-1", "10.0.0.1").await;
    let mut client = Client::whole(&member).await;

    // Request an unknown resource type, then an invalid service name.
    client.send_request(discovery_request("type.googleapis.com/other", &["x"])).await;
    let unknown = client.receive_next().await;
    assert_eq!((unknown.type_url.as_str(), unknown.resources.len()), ("type.googleapis.com/other", 0));
    client.send_request(discovery_request(LISTENER, &["orders", "nobody:80", "No Service"])).await;
    assert_eq!(
        client.receive_next().await.resources.len(),
        2,
        "an unregistered service is empty, not missing"
    );

    client.send_request(discovery_request(ENDPOINTS, &["orders", "nobody"])).await;
    let first = client.receive_next().await;
    let received: Vec<_> = first.resources.iter().map(endpoints).collect();
    assert_eq!(received, [("nobody".into(), 0), ("orders".into(), 1)]);
    let accept = DiscoveryRequest {
        response_nonce: first.nonce.clone(),
        ..discovery_request(ENDPOINTS, &["orders", "nobody"])
    };
    client.send_request(accept).await;
    client.expect_no_response().await;
    member.register("orders", "o-2", "10.0.0.2").await;
    let second = client.receive_next().await;
    assert_eq!(
        second.resources.iter().map(endpoints).collect::<Vec<_>>(),
        [("orders".into(), 2)],
        "only what changed"
    );

    // A request with a stale nonce is ignored.
    let late = DiscoveryRequest { response_nonce: first.nonce, ..discovery_request(ENDPOINTS, &[]) };
    client.send_request(late).await;
    member.deregister("orders", "o-2").await;
    assert_eq!(
        client.receive_next().await.resources.iter().map(endpoints).collect::<Vec<_>>(),
        [("orders".into(), 1)]
    );
}

#[tokio::test]
async fn a_nack_is_recorded_and_the_response_is_not_resent() {
    let member = start().await;
    member.register("orders", "o-1", "10.0.0.1").await;
    let mut client = Client::whole(&member).await;
    client.send_request(discovery_request(CLUSTER, &["orders"])).await;
    let received = client.receive_next().await;
    let error_detail = Some(RpcStatus { code: 3, message: "I do not like it".into() });
    client
        .send_request(DiscoveryRequest {
            response_nonce: received.nonce,
            error_detail,
            ..discovery_request(CLUSTER, &["orders"])
        })
        .await;
    client.expect_no_response().await;
    let clients = ClusterClient::new(member.channel.clone()).list_xds_clients(ListXdsClientsRequest {}).await;
    let clients = clients.expect("a list").into_inner().clients;
    assert_eq!((clients.len(), clients[0].node.as_str()), (1, "test"));
    assert_eq!(clients[0].refusals["cluster"], "I do not like it");
}

#[tokio::test]
async fn a_reconnecting_delta_client_gets_changes_and_removals() {
    let member = start().await;
    member.register("orders", "o-1", "10.0.0.1").await;
    member.register("bills", "b-1", "10.0.0.2").await;
    let node = Some(Node { id: "envoy".into(), user_agent_name: "envoy".into(), ..Default::default() });
    let everything = DeltaDiscoveryRequest { node, type_url: CLUSTER.into(), ..Default::default() };
    let mut first = Client::delta(&member).await;
    first.send_request(everything.clone()).await;
    let received = first.receive_next().await;
    let names: Vec<&str> = received.resources.iter().map(|resource| resource.name.as_str()).collect();
    assert_eq!(names, ["bills", "orders"]);
    let mut had: HashMap<String, String> =
        received.resources.into_iter().map(|resource| (resource.name, resource.version)).collect();
    drop(first);

    had.insert("gone".into(), "7".into());
    had.insert("orders".into(), "0".into());
    let mut again = Client::delta(&member).await;
    again.send_request(DeltaDiscoveryRequest { initial_resource_versions: had, ..everything }).await;
    let received = again.receive_next().await;
    let names: Vec<&str> = received.resources.iter().map(|resource| resource.name.as_str()).collect();
    assert_eq!((names, received.removed_resources), (vec!["orders"], vec!["gone".to_owned()]));
}

#[tokio::test]
async fn too_many_resource_names_are_rejected_with_the_limit() {
    let member = start().await;
    let mut client = Client::whole(&member).await;
    let resource_names = (0..20_001).map(|number| format!("s-{number}")).collect();
    client.send_request(DiscoveryRequest { resource_names, ..discovery_request(ENDPOINTS, &[]) }).await;
    let rejected =
        timeout(WAIT_TIMEOUT, client.responses.message()).await.expect("no timeout").expect_err("too many");
    assert_eq!(rejected.code(), Code::ResourceExhausted);
    assert!(rejected.message().contains("20000"), "{rejected:?}");
}

fn delta_request(url: &str, subscribe: &[&str]) -> DeltaDiscoveryRequest {
    let node = Some(Node { user_agent_name: "envoy".into(), ..Default::default() });
    let resource_names_subscribe = subscribe.iter().map(|name| (*name).to_owned()).collect();
    DeltaDiscoveryRequest { node, type_url: url.into(), resource_names_subscribe, ..Default::default() }
}

/// Returns a response's type URL and the names of its resources.
fn contents(response: &DeltaDiscoveryResponse) -> (&str, Vec<&str>) {
    (&response.type_url, response.resources.iter().map(|resource| resource.name.as_str()).collect())
}

#[tokio::test]
async fn routes_wait_for_their_clusters_and_old_clusters_outlast_their_routes() {
    let member = start().await;
    member.register("orders", "v1", "10.0.0.1").await;
    member.register("orders", "v2", "10.0.0.2").await;
    member.send_all_traffic_to("orders", "v1").await;
    let mut client = Client::delta(&member).await;
    for (url, names) in [(CLUSTER, &[][..]), (ENDPOINTS, &["orders@v1"]), (ROUTES, &["quorate"])] {
        client.send_request(delta_request(url, names)).await;
        assert_eq!(client.receive_next().await.type_url, url);
    }

    member.send_all_traffic_to("orders", "v2").await;
    let clusters = client.receive_next().await;
    assert_eq!((contents(&clusters), clusters.removed_resources.len()), ((CLUSTER, vec!["orders@v2"]), 0));
    client.expect_no_response().await;
    client.send_request(delta_request(ENDPOINTS, &["orders@v2"])).await;
    assert_eq!(contents(&client.receive_next().await), (ENDPOINTS, vec!["orders@v2"]));
    let routes = client.receive_next().await;
    let encoded = routes.resources[0].resource.as_ref().expect("a resource");
    let decoded = RouteConfiguration::decode(&encoded.value[..]).expect("a route configuration");
    assert!(format!("{decoded:?}").contains("orders@v2"), "{decoded:?}");

    // The old cluster has lost its last instance, but requests that still use it must succeed.
    member.deregister("orders", "v1").await;
    let fallback = client.receive_next().await.resources.remove(0).resource.expect("a resource");
    assert_eq!(endpoints(&fallback), ("orders@v1".into(), 1));
    client
        .send_request(DeltaDiscoveryRequest { response_nonce: routes.nonce, ..delta_request(ROUTES, &[]) })
        .await;
    assert_eq!(client.receive_next().await.removed_resources, ["orders@v1"]);
}

#[tokio::test]
async fn a_reconnecting_state_of_the_world_client_keeps_the_clusters_that_its_routes_use() {
    let member = start().await;
    member.register("orders", "v2", "10.0.0.2").await;
    let mut client = Client::whole(&member).await;
    client
        .send_request(DiscoveryRequest { version_info: "7".into(), ..discovery_request(CLUSTER, &[]) })
        .await;
    client.send_request(discovery_request(ENDPOINTS, &["orders", "orders@v1"])).await;
    let clusters = client.receive_next().await;
    assert_eq!((clusters.type_url.as_str(), clusters.resources.len()), (CLUSTER, 2));
}

#[tokio::test]
async fn routes_survive_a_policy_change_that_omits_them_and_are_removed_with_the_policy() {
    let member = start().await;
    let stored = async || {
        let request = GetPolicyRequest { service: "orders".into(), ..Default::default() };
        let response = RegistryClient::new(member.channel.clone()).get_policy(request).await;
        response.expect("a policy").into_inner().policy.and_then(|policy| policy.routes).unwrap_or_default()
    };
    let with_prefix = |prefix: &str| {
        let split = vec![TrafficSplit { version: "v2".into(), weight: 1 }];
        Some(RouteList { routes: vec![Route { prefix: prefix.into(), headers: Vec::new(), split }] })
    };
    let set = async |routes| member.set_policy("orders", Some(Policy { routes, ..Policy::default() })).await;
    for prefix in ["/first", "/second"] {
        set(with_prefix(prefix)).await.expect("valid routes");
        set(None).await.expect("a valid policy");
        assert_eq!(Some(stored().await), with_prefix(prefix));
    }
    let rejected = set(with_prefix("no-slash")).await.expect_err("an invalid prefix");
    assert!(rejected.message().contains("policy.routes.prefix"), "{rejected:?}");
    member.set_policy("orders", None).await.expect("removed");
    set(None).await.expect("a valid policy");
    assert_eq!(stored().await, RouteList::default());
}

#[tokio::test]
async fn the_node_client_gets_one_assignment_for_each_acknowledgement() {
    let member = start().await;
    let mut client = Client::whole(&member).await;
    let node = Some(Node { user_agent_name: "gRPC Node Pure JS".into(), ..Default::default() });
    let request = DiscoveryRequest { node, ..discovery_request(ENDPOINTS, &["bills", "orders"]) };
    client.send_request(request.clone()).await;
    for name in ["bills", "orders"] {
        let response = client.receive_next().await;
        assert_eq!(response.resources.iter().map(endpoints).collect::<Vec<_>>(), [(name.into(), 0)]);
        client.send_request(DiscoveryRequest { response_nonce: response.nonce, ..request.clone() }).await;
    }
}

#[tokio::test]
async fn routes_leave_out_a_release_without_instances() {
    let member = start().await;
    member.register("orders", "v1", "10.0.0.1").await;
    let split = ["v1", "v2"].map(|version| TrafficSplit { version: version.into(), weight: 1 }).into();
    member.set_policy("orders", Some(Policy { split, ..Policy::default() })).await.expect("valid");
    let mut client = Client::delta(&member).await;
    client.send_request(delta_request(ROUTES, &["quorate"])).await;
    let encoded = client.receive_next().await.resources.remove(0).resource.expect("a resource");
    let routes = format!("{:?}", RouteConfiguration::decode(&encoded.value[..]));
    assert!(routes.contains("orders@v1") && !routes.contains("orders@v2"), "{routes}");
}

#[tokio::test]
async fn each_name_gets_the_instances_that_its_settings_can_call() {
    let member = start().await;
    member.register("orders", "v1", "10.0.0.1").await;
    let mut secure = quorate_core::registry::Instance::new("secure", "10.0.0.2", 443);
    secure.protocol = "https".into();
    let request =
        RegisterRequest { service: "orders".into(), instance: Some(secure.into()), ..Default::default() };
    RegistryClient::new(member.channel.clone()).register(request).await.expect("registered");
    let mut client = Client::delta(&member).await;
    client.send_request(delta_request(CLUSTER, &[])).await;
    client.receive_next().await;
    for (name, count) in [("orders", 2), ("orders#plain", 1), ("orders#tls", 2), ("orders#1-2", 1)] {
        client.send_request(delta_request(ENDPOINTS, &[name])).await;
        let assignment = client.receive_next().await.resources.remove(0).resource.expect("a resource");
        assert_eq!(endpoints(&assignment), (name.into(), count));
    }
}

#[tokio::test]
async fn a_slow_client_skips_to_the_newest_state() {
    let member = start().await;
    let mut client = Client::whole(&member).await;
    let request = discovery_request(ENDPOINTS, &["orders"]);
    client.send_request(request.clone()).await;
    for number in 0..40 {
        member.register("orders", &format!("o-{number}"), &format!("10.0.0.{number}")).await;
    }
    let mut sizes = Vec::new();
    while sizes.last() != Some(&40) {
        let response = client.receive_next().await;
        sizes.push(endpoints(&response.resources[0]).1);
        client.send_request(DiscoveryRequest { response_nonce: response.nonce, ..request.clone() }).await;
    }
    assert!(sizes.len() < 10, "the client got a backlog: {sizes:?}");
}
