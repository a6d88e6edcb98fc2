//! Tests a member's first start. A member that has lost its disk must be rejected under its old id, but may
//! join again under a new id. A new cluster must reach the latest cluster version.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{FutureExt, StreamExt};
use prost::Message;
use quorate_config::{Config, Settings};
use quorate_consensus::bootstrap::cluster_id;
use quorate_consensus::bootstrap::{BootstrapError, Bootstrapped, Hello, bootstrap_or_join};
use quorate_consensus::peers::handshake::{self, Greeting};
use quorate_consensus::peers::messages::{Envelope, PeerRequest, PeerResponse, decode, encode};
use quorate_consensus::startup::Disk;
use quorate_core::cluster::version::NEWEST_VERSION;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::threads::Threads;
use quorate_server::member::{self, Member, Platform};
use quorate_storage::files::Files;
use quorate_testing::MemoryFiles;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::peer::{Inbound, Outbound, PeerError, PeerHandler, PeerTransport, StreamKind};

use crate::support::WAIT_TIMEOUT;

const NAME: &str = "bootstrap";

/// A fake transport on which every peer gives the same response to the `Hello` request that a member sends
/// before it starts Raft. With `None`, every peer is unreachable.
#[derive(Debug)]
struct FakePeers(Option<Hello>);

impl PeerTransport for FakePeers {
    fn call(&self, _: &str, request: Bytes, _: Duration) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let response = self.0.clone().ok_or_else(|| PeerError::Unreachable("connection refused".into()));
        async move {
            let (Envelope { cluster, from, to }, request) = decode::<PeerRequest>(&request)?;
            let response = match (request, response?) {
                (PeerRequest::Handshake(_), _) => {
                    // The id of a cluster that release 0.1.0 created.
                    let cluster = handshake::id_bytes(cluster_id::by_name(NAME));
                    PeerResponse::Handshake(
                        Greeting { cluster, ..handshake::base_message(to) }.encode_to_vec().into(),
                    )
                }
                (_, hello) => PeerResponse::Hello(hello),
            };
            Ok(encode(&Envelope { cluster, from: to, to: from }, &response))
        }
        .boxed()
    }

    fn stream(
        &self,
        _: &str,
        _: StreamKind,
        _: Outbound,
        _: Duration,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>> {
        async { Err(PeerError::Unreachable("connection refused".into())) }.boxed()
    }
}

/// A transport that calls the handlers of members 1 to 3 directly.
#[derive(Debug, Default)]
struct LocalPeers([PeerSwitch; 3]);

impl LocalPeers {
    fn handler(&self, address: &str) -> Result<Arc<dyn PeerHandler>, PeerError> {
        self.0[address[..1].parse::<usize>().expect("the host is the member id") - 1].current()
    }
}

impl PeerTransport for LocalPeers {
    fn call(
        &self,
        address: &str,
        request: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let handler = self.handler(address);
        async move { handler?.call(request).await }.boxed()
    }

    fn stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
        _: Duration,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>> {
        let handler = self.handler(address);
        async move { Ok(handler?.stream(kind, Box::pin(input.map(Ok)))) }.boxed()
    }
}

/// Returns fake peers that report a running cluster with voters 1 to 3 and learner 4. The peers have a
/// different incarnation id (the id of a data directory) on record for member 1. Member 1 therefore appears
/// to have lost its disk.
fn members() -> FakePeers {
    let incarnation_ids = BTreeMap::from([(1, 11), (2, 22), (3, 33)]);
    let members = BTreeMap::from([(1, true), (2, true), (3, true), (4, false)]);
    FakePeers(Some(Hello::Member { incarnation_ids, members }))
}

fn config(member: u64, join: bool) -> Config {
    let settings = Settings {
        member_id: Some(member),
        data_dir: Some("/data".into()),
        initial_cluster: Some("1=1:7401/1:7400,2=2:7401/2:7400,3=3:7401/3:7400".into()),
        cluster_name: Some(NAME.into()),
        join: Some(join),
        client_listen: Some(format!("{member}:7400")),
        peer_listen: Some(format!("{member}:7401")),
        http_listen: Some(format!("{member}:7480")),
        ..Settings::default()
    };
    settings.into_config().expect("valid settings")
}

async fn start(
    files: &MemoryFiles,
    switch: &PeerSwitch,
    config: &Config,
    peers: FakePeers,
) -> Result<Bootstrapped, BootstrapError> {
    let environment = Environment::system();
    let peers = Arc::new(peers);
    let starting = bootstrap_or_join(&config.replica, &environment, peers, switch, files);
    tokio::time::timeout(Duration::from_secs(30), starting).await.expect("bootstrap finishes in time")
}

fn is_lost<T>(outcome: &Result<T, BootstrapError>) -> bool {
    matches!(outcome, Err(BootstrapError::DiskLost { member: 1, .. }))
}

#[tokio::test]
async fn a_lost_disk_stays_rejected_whatever_peers_respond() {
    let (files, switch) = (MemoryFiles::new(), PeerSwitch::default());
    assert!(is_lost(&start(&files, &switch, &config(1, false), members()).await.map(drop)));
    assert!(switch.current().is_err(), "a rejected member must not respond to peers");
    assert!(is_lost(&start(&files, &switch, &config(1, false), FakePeers(None)).await.map(drop)));
    // The other initial members have also lost their disks.
    let initial_members =
        || FakePeers(Some(Hello::Bootstrap { incarnation_id: 7, incarnation_ids: BTreeMap::from([(1, 7)]) }));
    assert!(is_lost(&start(&files, &switch, &config(1, false), initial_members()).await.map(drop)));
    assert!(switch.current().is_err(), "a rejected member must not respond to peers");
}

#[tokio::test]
async fn a_new_data_directory_may_contain_only_lost_and_found() {
    for (name, is_taken) in [("lost+found", true), ("photos", false)] {
        let (files, switch) = (MemoryFiles::new(), PeerSwitch::default());
        files.create_directory(Path::new("/data")).expect("created");
        files.create(&Path::new("/data").join(name)).expect("created");
        let bootstrapped = start(&files, &switch, &config(4, true), members()).await;
        assert_eq!(bootstrapped.is_ok(), is_taken, "{name}: {bootstrapped:?}");
    }
}

#[tokio::test]
async fn a_rejected_directory_can_join_with_a_new_id() {
    let (files, switch) = (MemoryFiles::new(), PeerSwitch::default());
    let rejection =
        start(&files, &switch, &config(1, false), members()).await.expect_err("its disk was lost");
    assert!(rejection.to_string().contains("member_id = 5, join = true"), "{rejection}");
    let bootstrapped = start(&files, &switch, &config(4, true), members()).await.expect("a learner");
    assert!(bootstrapped.is_new);
    assert_eq!(
        bootstrapped.incarnation_ids.len(),
        3,
        "incarnation ids of the initial members: {:?}",
        bootstrapped.incarnation_ids
    );
    assert_eq!(bootstrapped.cluster, cluster_id::by_name(NAME), "a cluster of release 0.1.0 keeps its id");
}

#[tokio::test]
async fn a_new_cluster_reaches_the_latest_version_while_an_initial_member_is_down() {
    let (directory, peers) = (tempfile::tempdir().expect("a directory"), Arc::new(LocalPeers::default()));
    let [first, second, third] = [1, 2, 3].map(|id| {
        let mut config = config(id, false);
        config.replica.data_dir = directory.path().join(id.to_string());
        std::fs::create_dir(&config.replica.data_dir).expect("created");
        let platform = Platform {
            environment: Environment::system(),
            threads: Threads::default(),
            transport: peers.clone(),
            switch: peers.0[id as usize - 1].clone(),
            disk: Disk::real(),
            observer: None,
        };
        (config, platform)
    });
    let bootstrapping =
        [&first, &second, &third].map(|(config, platform)| member::bootstrap(config, platform));
    let bootstrapped = try_join_all(bootstrapping).await.expect("the cluster bootstraps");
    peers.0[2].clear();
    let starting = [&first, &second].into_iter().zip(bootstrapped);
    let starting = starting.map(|((config, platform), bootstrapped)| async move {
        let metrics = Metrics::new();
        let storage = member::open(config, platform, &bootstrapped, &metrics).await?;
        Member::start(config, platform, bootstrapped, storage, metrics).await
    });
    let members = try_join_all(starting).await.expect("two members start");
    let upgraded = members[0].replica.until_minimum_version();
    tokio::time::timeout(WAIT_TIMEOUT, upgraded).await.expect("the cluster is upgraded");
    let coordinator = &members[0].backend.coordinator;
    assert_eq!(coordinator.view().cluster_version(), NEWEST_VERSION);
}
