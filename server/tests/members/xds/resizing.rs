//! Resizes the ring of a client that applies each response at once, as gRPC for Go does before 1.80.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use quorate_proto::v1::{Balancing, Policy};
use quorate_proto::xds::route_action::ClusterSpecifier;
use quorate_proto::xds::{Cluster, DiscoveryRequest, DiscoveryResponse, Node, RouteConfiguration};

use super::{CLUSTER, Client, ENDPOINTS, Member, ROUTES, endpoints, start};

const SERVICE: &str = "cache";
const POINTS_PER_INSTANCE: u64 = 256;

#[derive(Default)]
struct Ring {
    assignment: String,
    size_min: u64,
    instances: usize,
}

impl Ring {
    fn keeps_owners(&self) -> bool {
        // The library rounds each instance's share of the minimum size up.
        self.size_min.div_ceil(self.instances as u64) == POINTS_PER_INSTANCE
    }
}

struct Caller {
    client: Client<DiscoveryRequest, DiscoveryResponse>,
    version: &'static str,
    nonces: BTreeMap<String, String>,
    /// The clusters in the routes. The first one gets the calls.
    routed: Vec<String>,
    rings: BTreeMap<String, Ring>,
    /// Every assignment that it has requested. Each costs new connections.
    assignments: BTreeSet<String>,
    /// The number of responses after which calls missed their owners.
    misroutes: usize,
}

impl Caller {
    async fn connect(member: &Member, version: &'static str) -> Caller {
        let mut caller = Caller {
            client: Client::whole(member).await,
            version,
            nonces: BTreeMap::new(),
            routed: Vec::new(),
            rings: BTreeMap::new(),
            assignments: BTreeSet::new(),
            misroutes: 0,
        };
        caller.subscribe_to_all().await;
        caller.settle(2).await;
        caller
    }

    async fn subscribe_to_all(&self) {
        self.subscribe(ROUTES, vec![SERVICE.to_owned()]).await;
        self.subscribe(CLUSTER, self.routed.clone()).await;
        self.subscribe(ENDPOINTS, self.rings.values().map(|ring| ring.assignment.clone()).collect()).await;
    }

    async fn subscribe(&self, url: &str, resource_names: Vec<String>) {
        if resource_names.is_empty() {
            return;
        }
        let node = Node {
            user_agent_name: "gRPC Go".into(),
            user_agent_version: self.version.into(),
            ..Default::default()
        };
        let request = DiscoveryRequest {
            node: Some(node),
            type_url: url.into(),
            resource_names,
            response_nonce: self.nonces.get(url).cloned().unwrap_or_default(),
            ..Default::default()
        };
        self.client.send_request(request).await;
    }

    /// Applies and acknowledges one response.
    async fn step(&mut self) {
        let response = self.client.receive_next().await;
        for resource in &response.resources {
            match &*response.type_url {
                ROUTES => self.routed = routed_clusters(&resource.value),
                CLUSTER => self.apply_cluster(&resource.value),
                _ => self.apply_endpoints(endpoints(resource)),
            }
        }
        if self.serving().is_some_and(|ring| !ring.keeps_owners()) {
            self.misroutes += 1;
        }
        self.nonces.insert(response.type_url, response.nonce);
        self.subscribe_to_all().await;
    }

    fn apply_cluster(&mut self, encoded: &[u8]) {
        let cluster = Cluster::decode(encoded).expect("a cluster");
        let ring = self.rings.entry(cluster.name).or_default();
        ring.size_min = cluster.ring_hash_lb_config.and_then(|ring| ring.minimum_ring_size).expect("a size");
        ring.assignment = cluster.eds_cluster_config.expect("an EDS cluster").service_name;
        self.assignments.insert(ring.assignment.clone());
    }

    fn apply_endpoints(&mut self, (assignment, instances): (String, usize)) {
        for ring in self.rings.values_mut().filter(|ring| ring.assignment == assignment) {
            ring.instances = instances;
        }
    }

    /// Returns the ring that gets the calls. They wait until it has its first instances.
    fn serving(&self) -> Option<&Ring> {
        self.rings.get(self.routed.first()?).filter(|ring| ring.instances > 0)
    }

    /// Follows the member until all rings have this many instances, so that any other member could route to them.
    async fn settle(&mut self, instances: usize) {
        let is_current = |ring: &Ring| ring.instances == instances && ring.keeps_owners();
        while self.serving().is_none() || !self.rings.values().all(is_current) {
            self.step().await;
        }
    }
}

fn routed_clusters(encoded: &[u8]) -> Vec<String> {
    let routes = RouteConfiguration::decode(encoded).expect("routes").virtual_hosts.remove(0).routes;
    let names =
        routes.into_iter().map(|route| match route.route.and_then(|action| action.cluster_specifier) {
            Some(ClusterSpecifier::Cluster(name)) => name,
            other => panic!("not one cluster: {other:?}"),
        });
    names.collect()
}

async fn join(member: &Member, number: usize) {
    member.register(SERVICE, &format!("i-{number}"), &format!("10.0.0.{number}")).await;
}

async fn ring_of_two() -> Member {
    let member = start().await;
    join(&member, 1).await;
    join(&member, 2).await;
    let policy = Policy { balancing: Balancing::RingHash.into(), ..Policy::default() };
    member.set_policy(SERVICE, Some(policy)).await.expect("a valid policy");
    member
}

#[tokio::test]
async fn an_older_library_keeps_its_keys_and_connections_while_a_ring_grows() {
    let member = ring_of_two().await;
    let mut caller = Caller::connect(&member, "1.79.3").await;
    for number in 3..=6 {
        join(&member, number).await;
        caller.settle(number).await;
    }
    assert_eq!(caller.misroutes, 0);
    assert_eq!(caller.assignments.len(), 2, "{:?}", caller.assignments);
}

#[tokio::test]
async fn a_current_library_gets_one_cluster_and_a_new_assignment_for_each_size() {
    let member = ring_of_two().await;
    let mut caller = Caller::connect(&member, "1.80.0").await;
    join(&member, 3).await;
    caller.settle(3).await;
    assert_eq!(caller.routed, [SERVICE]);
    assert_eq!(caller.assignments.len(), 2, "{:?}", caller.assignments);
}

#[tokio::test]
async fn calls_reach_a_new_ring_although_it_changes_before_every_response() {
    let member = ring_of_two().await;
    let mut caller = Caller::connect(&member, "1.79.3").await;
    for number in 3..=15 {
        join(&member, number).await;
        caller.step().await;
    }
    assert!(caller.serving().is_some_and(|ring| ring.instances > 2), "the calls still use the first ring");
    caller.settle(15).await;
    assert_eq!(caller.misroutes, 0);
}

#[tokio::test]
async fn a_reconnect_after_a_resize_does_not_return_to_the_old_ring() {
    let member = ring_of_two().await;
    let mut caller = Caller::connect(&member, "1.79.3").await;
    join(&member, 3).await;
    caller.settle(3).await;
    caller.client = Client::whole(&member).await;
    caller.nonces.clear();
    caller.subscribe_to_all().await;
    while caller.nonces.len() < 3 {
        caller.step().await;
        assert_eq!(caller.serving().map(|ring| ring.instances), Some(3));
    }
    assert_eq!(caller.misroutes, 0);
}
