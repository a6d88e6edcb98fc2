//! Tests the memory use of a member: when it is idle, and under a limit.

use std::cell::Cell;
use std::fs;
use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::v1::znodes_client::ZnodesClient;
use tokio::time::{Instant, sleep, timeout};

use crate::grpc_services::connect;
use crate::support::{Member, is_isolated, run};

/// The limit on an idle member's anonymous memory, in MiB. It is low enough to fail the test if any of three
/// large allocations becomes resident: sled's histograms, openraft's histograms, or the unused part of sled's
/// page table. Each takes at least 6 MiB.
const IDLE_MIB_MAX: usize = 12;

/// The memory limit of a small container.
const LIMIT_MIB: usize = 256;

#[test]
fn an_idle_member_uses_little_memory() {
    let taken = Member::start(&[("--worker-threads", "1")]).resident_mib();
    assert!(taken <= IDLE_MIB_MAX, "{taken} MiB");
}

#[tokio::test]
#[ignore = "needs mount namespaces"]
async fn a_full_member_sends_and_receives_snapshots_within_its_limit_in_namespace() {
    if !is_isolated("idle_memory::a_full_member_sends_and_receives_snapshots_within_its_limit_in_namespace") {
        return;
    }
    run("ip", &["link", "set", "lo", "up"]);
    run("mount", &["-t", "tmpfs", "none", "/sys/fs/cgroup"]);
    let publish = |name: &str, mib: usize| {
        fs::write("/sys/fs/cgroup/next", (mib << 20).to_string()).expect("written");
        fs::rename("/sys/fs/cgroup/next", format!("/sys/fs/cgroup/memory.{name}")).expect("renamed");
    };
    publish("max", LIMIT_MIB);
    publish("current", 0);
    let leader = Member::start(&[("--checkpoint-seconds", "1")]);
    let learner = Member::start_joining(2, &[&leader]);
    let reported_max = Cell::new(LIMIT_MIB);
    let mut scenario = std::pin::pin!(fill_and_send_snapshot(&leader, &learner, &reported_max));
    while timeout(Duration::from_millis(10), &mut scenario).await.is_err() {
        let used = [&leader, &learner].map(Member::resident_mib);
        assert!(used.iter().all(|mib| *mib <= LIMIT_MIB), "the members use {used:?} MiB");
        publish("current", used[0].max(used[1]).min(reported_max.get()));
    }
    // A rejection makes the leader send its newest snapshot, for which the learner would restart again.
    let log = leader.log();
    for failure in ["failed to send a snapshot error=peer rejected", "failed to build a snapshot"] {
        assert!(!log.contains(failure), "{log}");
    }
}

/// Fills both members' memory, and then lets the learner fall behind the leader's log and catch up.
async fn fill_and_send_snapshot(leader: &Member, learner: &Member, reported_max: &Cell<usize>) {
    /// More writes than the frozen learner's socket buffers.
    const MISSED_WRITES: u64 = 40;
    let channel = connect(leader).await;
    let (mut znodes, cluster) = (ZnodesClient::new(channel.clone()), ClusterClient::new(channel));
    let status =
        async || cluster.clone().status(v1::StatusRequest::default()).await.expect("a status").into_inner();
    let [client_address, peer_address] =
        [0, 1].map(|offset| format!("127.0.0.1:{}", learner.client_port() + offset));
    cluster
        .clone()
        .add_learner(v1::AddLearnerRequest { id: 2, peer_address, client_address })
        .await
        .expect("added");
    let catch_up = async || {
        let target = status().await.applied_index;
        let applied = || {
            learner
                .page("/metrics")
                .lines()
                .find_map(|line| line.strip_prefix("quorate_applied_index ")?.parse().ok())
        };
        let deadline = Instant::now() + Duration::from_secs(180);
        while applied() < Some(target) {
            assert!(Instant::now() < deadline, "the learner does not catch up");
            sleep(Duration::from_millis(100)).await;
        }
        target
    };
    let data = || Some(vec![1; 500_000].into());
    for number in 0.. {
        let request = v1::CreateRequest { path: format!("/{number}"), data: data(), ..Default::default() };
        if let Err(status) = znodes.create(request).await {
            assert!(status.message().contains("out of memory"), "{status}");
            break;
        }
    }
    let frozen_at = catch_up().await;
    learner.signal("STOP");
    // Report just enough free memory for the leader to accept writes again.
    reported_max.set(140);
    while status().await.purged_index < frozen_at + MISSED_WRITES {
        if let Err(status) =
            znodes.set(v1::SetRequest { path: "/0".into(), data: data(), ..Default::default() }).await
        {
            assert!(status.message().contains("out of memory"), "{status}");
        }
        sleep(Duration::from_millis(100)).await;
    }
    reported_max.set(LIMIT_MIB);
    learner.signal("CONT");
    catch_up().await;
}
