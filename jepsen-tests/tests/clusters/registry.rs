//! Service discovery on a cluster of real processes. Instances live as long as their sessions, survive member
//! restarts and are health-checked by the leader. A load-balanced channel stops calling an instance that was
//! killed.

use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jepsen_tests::cluster::admin::exchange;
use jepsen_tests::cluster::{Cluster, Options, PortBlock};
use jepsen_tests::run_local;
use quorate::registry::{Check, CheckKind, Health, Instance, Mode, ServiceFollower};
use quorate::{Client, ErrorKind, balance};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::support::{Process, wait_until};

/// The timeout for every wait in these tests. It allows for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Environment variable that makes this test binary run a gRPC service at the given address.
const SERVE_AT: &str = "QUORATE_TEST_SERVE_AT";

fn run(test: impl Future<Output = ()>) {
    let ran = run_local(async {
        test.await;
        Ok::<(), std::io::Error>(())
    });
    ran.expect("the runtime starts");
}

async fn cluster() -> Cluster {
    Cluster::start(Options::members(3)).await.expect("the cluster starts")
}

async fn client(cluster: &Cluster) -> Client {
    let builder = Client::builder().endpoints(cluster.endpoints()).session_timeout(Duration::from_secs(20));
    builder.connect().await.expect("the client connects")
}

fn ids(follower: &ServiceFollower) -> Vec<String> {
    follower.current().entries().iter().map(|entry| entry.instance.id.clone()).collect()
}

/// Waits until a followed service satisfies the predicate.
async fn until(follower: &mut ServiceFollower, what: &str, predicate: impl Fn(&ServiceFollower) -> bool) {
    let waiting = async {
        while !predicate(follower) {
            follower.changed().await.expect("the session is alive");
        }
    };
    let waited = timeout(TIMEOUT, waiting).await;
    assert!(waited.is_ok(), "timed out waiting until {what}: {:?}", follower.current().entries());
}

#[test]
fn a_new_service_and_its_first_instance_are_one_transaction() {
    run(async {
        let cluster =
            Cluster::start(Options { consul: true, ..Options::members(1) }).await.expect("the member starts");
        let client = client(&cluster).await;
        // Publishing the membership takes a zxid too, shortly after the start.
        wait_until("the membership is published", async || {
            let config = client.exists("/zookeeper/config").await.expect("the session is alive");
            config.is_some_and(|config| config.data_length > 0)
        })
        .await;
        let before = client.create("/before", "").await.expect("the path is free").stat.czxid;
        let body = r#"{"Name": "web", "Port": 80}"#;
        let request = format!(
            "PUT /v1/agent/service/register HTTP/1.0\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        // The Consul frontend takes the ZooKeeper frontend's port.
        let response = exchange(&cluster.member(1).zookeeper, &request).await.expect("a response");
        assert!(response.contains(" 200 "), "{response}");
        let instances =
            client.exists("/quorate/registry/default/web/instances").await.expect("the session is alive");
        let instances = instances.expect("the service exists");
        assert_eq!(
            (instances.czxid.0, instances.pzxid.0, instances.num_children),
            (before.0 + 1, before.0 + 1, 1)
        );
    });
}

#[test]
fn instances_survive_a_rolling_restart_and_end_with_their_session() {
    run(async {
        let mut cluster = cluster().await;
        let owner = client(&cluster).await;
        let reader = client(&cluster).await;
        let mut registrations = Vec::new();
        for number in 0..20u16 {
            let instance = Instance::new(format!("i-{number}"), "10.0.0.1", 8000 + number);
            registrations
                .push(owner.registry().register("orders", instance).await.expect("the instance registers"));
        }
        let mut follower = reader.registry().follow("orders").await.expect("the subscription starts");
        assert_eq!(follower.current().entries().len(), 20);
        let owned: Vec<String> = (0..100)
            .map(|key| {
                follower.locate(format!("key-{key}")).expect("the key has an owner").instance.id.clone()
            })
            .collect();
        for id in cluster.ids() {
            cluster.terminate(id, TIMEOUT).await.expect("the member stops");
            cluster.restart(id).await.expect("the member restarts");
            cluster.wait_ready(id).await.expect("the member becomes ready");
            // No instance was lost or added, either in the tree or in the subscriber's view.
            let now = reader.registry().service("orders").await.expect("the service can be read");
            assert_eq!(now.entries().len(), 20, "after the restart of {id}");
            assert_eq!(follower.current().entries().len(), 20);
            for (key, owner) in owned.iter().enumerate() {
                let located = follower.locate(format!("key-{key}")).expect("the key has an owner");
                assert_eq!(located.instance.id, *owner);
            }
        }
        // A duplicate id is rejected, but a higher generation replaces the instance.
        let rejected = reader.registry().register("orders", Instance::new("i-0", "10.0.0.2", 1)).await;
        assert_eq!(rejected.expect_err("a duplicate id is rejected").kind(), ErrorKind::NodeExists);
        let newer = Instance { generation: 1, ..Instance::new("i-0", "10.0.0.2", 1) };
        let newer =
            reader.registry().register("orders", newer).await.expect("a higher generation is accepted");
        owner.close().await.expect("the session closes");
        until(&mut follower, "only the replacement is left", |follower| ids(follower) == ["i-0"]).await;
        newer.deregister().await.expect("the instance deregisters");
        until(&mut follower, "no instance is left", |follower| ids(follower).is_empty()).await;
    });
}

#[test]
fn a_new_leader_removes_a_draining_instance_when_its_window_ends() {
    run(async {
        let mut cluster = cluster().await;
        let client = client(&cluster).await;
        let registry = client.registry();
        for id in ["a", "b"] {
            let instance = Instance::new(id, format!("{id}.example"), 80);
            registry.register_persistent("orders", instance).await.expect("the instance registers");
        }
        let mut follower = registry.follow("orders").await.expect("the subscription starts");
        let key = (0..)
            .map(|key: u32| key.to_string())
            .find(|key| follower.locate(key).is_some_and(|owner| owner.instance.id == "a"));
        let key = key.expect("instance a owns a key");
        assert!(follower.may_own("a", &key) && !follower.may_own("b", &key));
        // This window cannot end before the ownership is checked.
        let long = Mode::Draining { window_ms: 600_000 };
        registry.set_mode("orders", "a", long).await.expect("the mode is set");
        until(&mut follower, "instance a is draining", |follower| {
            follower.locate(&key).expect("the key has an owner").instance.id == "b"
        })
        .await;
        assert!(!follower.may_own("b", &key), "instance a must release the key first");
        let leader = cluster.leader().await.expect("the cluster has a leader");
        registry.set_mode("orders", "a", Mode::Draining { window_ms: 1500 }).await.expect("the mode is set");
        cluster.kill(leader).expect("the leader can be killed");
        until(&mut follower, "instance a is removed", |follower| ids(follower) == ["b"]).await;
        assert!(follower.may_own("b", &key));
    });
}

#[test]
fn the_leader_checks_health_and_writes_only_what_changes() {
    run(async {
        let cluster = cluster().await;
        let client = client(&cluster).await;
        let registry = client.registry();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("the listener is bound");
        let checked = |kind| Check { interval_ms: 100, timeout_ms: 1000, ..Check::new(kind) };
        let instance = Instance {
            check: Some(checked(CheckKind::Grpc { service: String::new() })),
            ..Instance::new("a", "127.0.0.1", address.port())
        };
        registry.register_persistent("orders", instance).await.expect("the instance registers");
        let mut follower = registry.follow("orders").await.expect("the subscription starts");
        let health = |follower: &ServiceFollower| follower.current().entries()[0].instance.health;
        assert_eq!(
            health(&follower),
            Health::Critical,
            "an instance is critical until its first check passes"
        );
        let (reporter, service) = tonic_health::server::health_reporter();
        let incoming = TcpListenerStream::new(listener);
        let serving = tokio::spawn(
            tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming),
        );
        until(&mut follower, "the check passes", |follower| health(follower) == Health::Passing).await;
        let passing_since = follower.current().version();
        reporter.set_service_status("", tonic_health::ServingStatus::NotServing).await;
        until(&mut follower, "the check fails", |follower| health(follower) == Health::Critical).await;
        let entry = follower.current().entries()[0].clone();
        assert_eq!(entry.instance.reason, "NOT_SERVING");
        // Many checks have run, but only the two health transitions were written.
        assert_eq!(entry.version, 2);
        assert!(entry.changed > passing_since);
        reporter.set_service_status("", tonic_health::ServingStatus::Serving).await;
        until(&mut follower, "the check passes again", |follower| health(follower) == Health::Passing).await;
        serving.abort();
        until(&mut follower, "the stopped server is critical", |follower| {
            health(follower) == Health::Critical
        })
        .await;
    });
}

/// The entry point of the service processes that another test in this file spawns. It is not a test itself.
#[test]
#[ignore = "helper process for another test"]
fn serve_until_killed() {
    let Ok(address) = std::env::var(SERVE_AT) else { return };
    run(async move {
        let (_reporter, service) = tonic_health::server::health_reporter();
        let address = address.parse().expect("the address is valid");
        tonic::transport::Server::builder()
            .add_service(service)
            .serve(address)
            .await
            .expect("the server runs");
    });
}

/// Starts a service in a process of its own.
fn start_service(address: &str) -> Process {
    let child = Command::new(std::env::current_exe().expect("the test binary has a path"))
        .args(["--exact", "registry::serve_until_killed", "--ignored"])
        .env(SERVE_AT, address)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    Process(child.expect("the service process starts"))
}

#[test]
#[ignore = "slow"]
fn a_killed_instance_is_ejected_after_its_first_failures() {
    run(async {
        let cluster = cluster().await;
        let client = client(&cluster).await;
        let ports = PortBlock::take().expect("a block of ports is free");
        let mut processes = Vec::new();
        for number in 0..3 {
            let port = ports.first() + number;
            processes.push(start_service(&format!("127.0.0.1:{port}")));
            let instance = Instance::new(format!("p-{number}"), "127.0.0.1", port);
            client.registry().register_persistent("health", instance).await.expect("the instance registers");
        }
        let channel = balance::channel(&client, "health").await.expect("the channel is created");
        let waiting = async {
            while channel.selection().candidates().count() < 3 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(TIMEOUT, waiting).await.expect("all three instances are connected");

        // Run eight callers, and count the failed calls before and after the killed instance is ejected.
        let (sent, failed) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let callers: Vec<_> = (0..8)
            .map(|_| {
                let (channel, sent, failed) = (channel.clone(), sent.clone(), failed.clone());
                tokio::spawn(async move {
                    let mut health = HealthClient::new(channel);
                    loop {
                        let response = health.check(HealthCheckRequest::default()).await;
                        sent.fetch_add(1, Ordering::Relaxed);
                        failed.fetch_add(u64::from(response.is_err()), Ordering::Relaxed);
                    }
                })
            })
            .collect();
        let calls = async |more: u64| {
            let goal = sent.load(Ordering::Relaxed) + more;
            let waiting = async {
                while sent.load(Ordering::Relaxed) < goal {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(TIMEOUT, waiting).await.expect("the calls complete");
        };
        calls(3000).await;
        assert_eq!(failed.load(Ordering::Relaxed), 0);
        processes[1].0.kill().expect("the process can be killed");
        processes[1].0.wait().expect("the process exits");
        let waiting = async {
            while channel.selection().candidates().any(|candidate| candidate.entry.instance.id == "p-1") {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, waiting).await.expect("the killed instance is ejected");
        calls(16).await;
        let at_ejection = failed.load(Ordering::Relaxed);
        calls(5000).await;
        let later = failed.load(Ordering::Relaxed) - at_ejection;
        println!(
            "{at_ejection} calls failed when 1 of 3 instances was killed under 8 callers; {later} of 5000 afterwards"
        );
        assert_eq!(later, 0);
        // Only the calls in flight to the killed instance may fail, at most one per caller.
        assert!(at_ejection <= 8, "{at_ejection}");
        for caller in callers {
            caller.abort();
        }
    });
}
