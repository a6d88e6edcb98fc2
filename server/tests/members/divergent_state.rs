//! Tests a member whose state has diverged from that of the majority. The member must stop and report why,
//! while the other members keep serving.

use std::sync::Arc;
use std::time::Duration;

use quorate_config::Settings;
use quorate_consensus::startup::Disk;
use quorate_core::access::acl::AclEntry;
use quorate_core::operations::command::{Command, Create, EntryHeader, Operation, Origin};
use quorate_core::tree::znode::CreateMode;
use quorate_grpc::peer_port;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::threads::Threads;
use quorate_server::member::{Member, Platform, bootstrap, open};
use quorate_transport::frames::client::FrameTransport;
use quorate_transport::listener::Listener;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::security::TlsMode;
use quorate_transport::security::acceptor::{Acceptor, Port};
use quorate_transport::security::metrics::RejectedConnections;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

/// The upper bound on any wait in these tests.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub fn create(path: &str) -> Operation {
    Operation::Create(Create {
        path: path.into(),
        data: None,
        acl: AclEntry::open(),
        mode: CreateMode::Persistent,
    })
}

/// Starts three members without client frontends. Also returns the tasks that serve their peer ports.
pub async fn cluster(directory: &tempfile::TempDir, threads: &Threads) -> (Vec<Member>, Vec<TaskGuard>) {
    let mut listeners = Vec::new();
    for _ in 0..3 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    }
    let ports = listeners.iter().map(|listener| listener.local_addr().expect("an address").port());
    let ports: Vec<u16> = ports.collect();
    let initial_members =
        (1..=3).zip(&ports).map(|(id, port)| format!("{id}=127.0.0.1:{port}/127.0.0.1:{id}"));
    let initial_members: Vec<String> = initial_members.collect();
    let (mut starting, mut peer_tasks) = (Vec::new(), Vec::new());
    for (id, (listener, port)) in (1..).zip(listeners.into_iter().zip(&ports)) {
        let settings = Settings {
            member_id: Some(id),
            data_dir: Some(directory.path().join(id.to_string())),
            initial_cluster: Some(initial_members.join(",")),
            client_listen: Some(format!("127.0.0.1:{id}")),
            peer_listen: Some(format!("127.0.0.1:{port}")),
            ..Settings::default()
        };
        let config = settings.into_config().expect("valid settings");
        std::fs::create_dir_all(&config.replica.data_dir).expect("a temporary directory");
        let platform = Platform {
            environment: Environment::system(),
            threads: threads.clone(),
            transport: Arc::new(FrameTransport::default()),
            switch: PeerSwitch::default(),
            disk: Disk::real(),
            observer: None,
        };
        let refusals = RejectedConnections::new(&Metrics::new());
        let acceptor = Acceptor::new(Port::Members, TlsMode::Off, None, refusals);
        let peers = Listener::unlimited(listener, acceptor);
        peer_tasks.push(TaskGuard::spawn("peers", peer_port::serve(peers, platform.switch.clone())));
        starting.push(async move {
            let bootstrapped = bootstrap(&config, &platform).await.expect("bootstrap succeeds");
            let metrics = Metrics::new();
            let storage = open(&config, &platform, &bootstrapped, &metrics).await.expect("the files open");
            Member::start(&config, &platform, bootstrapped, storage, metrics)
                .await
                .expect("the member starts")
        });
    }
    let members = timeout(WAIT_TIMEOUT, futures_util::future::join_all(starting))
        .await
        .expect("the cluster bootstraps in time");
    (members, peer_tasks)
}

#[tokio::test]
async fn a_member_that_diverges_from_the_majority_stops() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (members, _listeners) = cluster(&directory, &Threads::default()).await;
    members[0].replica.read_barrier().await.expect("a quorum");
    let leading = members[0].replica.leadership().borrow().leader.expect("a quorum has a leader");
    let leads = |member: &&Member| std::ptr::eq(*member, &members[leading.0 as usize - 1]);
    let leader = &members[leading.0 as usize - 1];
    let damaged = members.iter().find(|member| !leads(member)).expect("there are two followers");

    leader.backend.admin.digests.stop_diverged_members().await.expect("the digests are compared");
    assert!(
        timeout(Duration::from_millis(200), damaged.replica.failed()).await.is_err(),
        "a member stopped although all states are equal"
    );

    damaged.local.with_state_mut(|state| {
        let command =
            Command { origin: Origin::Internal, identities: [].into(), operation: create("/damage") };
        state.apply(&EntryHeader::default(), &command);
    });
    let reason = async {
        loop {
            leader.backend.admin.digests.stop_diverged_members().await.expect("the digests are compared");
            tokio::select! {
                reason = damaged.replica.failed() => return reason,
                () = sleep(Duration::from_millis(100)) => {}
            }
        }
    };
    let reason = timeout(WAIT_TIMEOUT, reason).await.expect("the damaged member stops");
    assert!(reason.contains("digest"), "{reason}");
    let shown = leader.backend.coordinator.metrics().show();
    assert!(shown.contains("quorate_digest_comparisons_total{outcome=\"different\"}"), "{shown}");
    for other in members.iter().filter(|member| !std::ptr::eq(*member, damaged)) {
        assert!(timeout(Duration::from_millis(200), other.replica.failed()).await.is_err());
    }
    let written = leader.backend.coordinator.writes().write(Vec::new(), create("/after"), None).await;
    assert!(written.expect("a quorum").result.is_ok(), "two of three members still accept writes");
}
