//! A simulated remote cluster that is linked to the cluster under test. The leader under test imports data
//! from it, using the server's real import code.
//!
//! The remote cluster exports one service and one configuration value. The version of each is the simulated
//! second in which it last changed, so [`super::invariants::imports`] can detect when an old import replaces
//! a newer one.
//!
//! The remote cluster is restored from one backup again and again. Its value's revision therefore repeats and goes
//! back, always with new content.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use quorate_coordination::Coordinator;
use quorate_core::registry::Instance;
use quorate_discovery::links::record::Link;
use quorate_discovery::links::stream::{LinkConnector, Progress, Responses, StreamError};
use quorate_discovery::{Discovery, Links};
use quorate_proto::v1;
use tokio::time::sleep;

use super::incarnation::Node;
use super::network::Network;

/// The name under which the cluster under test knows the linked (remote) cluster.
pub const LINK: &str = "west";
/// The name of the exported service, and of the exported value.
pub const EXPORTED: &str = "linked";
/// The linked cluster's address on the network.
pub const NODE: Node = 200;
/// The interval at which the linked cluster changes its exports and sends responses.
const PERIOD: Duration = Duration::from_secs(1);

/// One member's connection to the simulated linked cluster.
#[derive(Clone, Debug)]
pub struct LinkedCluster {
    /// The simulated network.
    pub network: Network,
    /// The importing member.
    pub member: Node,
}

/// Returns the current version of the linked cluster's exports, which increases once per [`PERIOD`].
pub fn current_version(network: &Network) -> u64 {
    1 + network.trace.now_us() / PERIOD.as_micros() as u64
}

/// Links the cluster under test to the simulated remote cluster, so that importing from the remote cluster
/// begins. The request is sent through one member's `coordinator`, and is retried until it succeeds.
pub async fn create_link(coordinator: Coordinator) {
    let endpoints = vec![format!("{NODE}:7400")];
    let link = Link { name: LINK.into(), own_name: "east".into(), endpoints, ..Link::default() };
    let links = Links::new(Discovery::new(coordinator));
    while links.create_link(link.clone(), true).await.is_err() {
        sleep(PERIOD).await;
    }
}

impl LinkConnector for LinkedCluster {
    fn follow<'a>(
        &'a self,
        _: &'a str,
        _: &'a Link,
        _: v1::FollowRequest,
        _: Progress,
    ) -> BoxFuture<'a, Result<Responses, StreamError>> {
        Box::pin(async move {
            self.transmit(self.member, NODE).await?;
            let responses =
                futures_util::stream::unfold((self.clone(), true), |(cluster, is_first)| async move {
                    if !is_first {
                        sleep(PERIOD).await;
                    }
                    let response = response(current_version(&cluster.network), is_first);
                    let arrived = cluster.transmit(NODE, cluster.member).await;
                    Some((arrived.map(|()| response), (cluster, false)))
                });
            Ok(responses.boxed())
        })
    }
}

impl LinkedCluster {
    async fn transmit(&self, from: Node, to: Node) -> Result<(), StreamError> {
        let arrived = self.network.arrive(from, to, self.network.delivery_time()).await;
        arrived.map_err(|_| StreamError::Unreachable("connection reset".into()))
    }
}

fn response(version: u64, is_first: bool) -> v1::FollowResponse {
    let restores = version / 12;
    let id = |restores: u64| format!("{restores:016x}{NODE:016x}");
    let restored_from = (restores > 0).then(|| id(0));
    let latest = [1, 2, 2, 2, 3, 1, 4][(version / 4 % 7) as usize];
    let revisions =
        (1..=latest).map(|revision| v1::ValueRevision { revision, data: version.to_string().into() });
    let instance = Instance::new(format!("instance-{version}"), "10.0.0.1", 80);
    let service = v1::ExportedService {
        service: Some(v1::ServiceVersion {
            namespace: "default".into(),
            service: EXPORTED.into(),
            version,
            digest: None,
        }),
        instances: vec![instance.into()],
        ..Default::default()
    };
    let value = v1::ExportedValue {
        value: Some(v1::ValueVersion { name: EXPORTED.into(), version, digest: None }),
        revisions: revisions.collect(),
        ..Default::default()
    };
    v1::FollowResponse {
        cluster_id: id(restores),
        former_cluster_ids: restored_from.iter().cloned().collect(),
        restored_from: restored_from.unwrap_or_default(),
        services: vec![service],
        values: (is_first || version.is_multiple_of(4)).then_some(value).into_iter().collect(),
        complete: is_first,
        ..v1::FollowResponse::default()
    }
}
