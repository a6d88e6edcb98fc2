//! Tests the memory use of a member: when it is idle, and under a limit.

use std::fs;
use std::time::Duration;

use quorate_proto::v1;
use quorate_proto::v1::cluster_client::ClusterClient;
use quorate_proto::v1::znodes_client::ZnodesClient;

use crate::grpc_services::connect;
use crate::support::{Member, is_isolated, run};

/// The limit on an idle member's anonymous memory, in MiB. It is low enough to fail the test if any of three
/// large allocations becomes resident: sled's histograms, openraft's histograms, or the unused part of sled's
/// page table. Each takes at least 6 MiB.
const IDLE_MIB_MAX: usize = 12;

#[test]
fn an_idle_member_uses_little_memory() {
    let taken = Member::start(&[("--worker-threads", "1")]).resident_mib();
    assert!(taken <= IDLE_MIB_MAX, "{taken} MiB");
}

#[tokio::test]
#[ignore = "needs mount namespaces"]
async fn a_full_member_writes_and_reads_checkpoints_within_its_limit_in_namespace() {
    const LIMIT_MIB: usize = 256;
    if !is_isolated("idle_memory::a_full_member_writes_and_reads_checkpoints_within_its_limit_in_namespace") {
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
    let member = Member::start(&[]);
    let fill_and_export = async {
        let channel = connect(&member).await;
        let mut znodes = ZnodesClient::new(channel.clone());
        for number in 0.. {
            let data = Some(vec![1; 500_000].into());
            let request = v1::CreateRequest { path: format!("/{number}"), data, ..Default::default() };
            if let Err(status) = znodes.create(request).await {
                assert!(status.message().contains("out of memory"), "{status}");
                break;
            }
        }
        let snapshot = ClusterClient::new(channel).snapshot(v1::SnapshotRequest {}).await;
        let mut chunks = snapshot.expect("a snapshot").into_inner();
        while chunks.message().await.expect("a chunk").is_some() {}
    };
    let mut fill_and_export = std::pin::pin!(fill_and_export);
    while tokio::time::timeout(Duration::from_millis(10), &mut fill_and_export).await.is_err() {
        let used = member.resident_mib();
        assert!(used <= LIMIT_MIB, "the member uses {used} MiB");
        publish("current", used);
    }
}
