//! A leader's own snapshots do not depose it, and a member whose writes do not complete is not ready.

use std::time::Duration;

use jepsen_tests::simulation::disk_latency::DiskFault;
use jepsen_tests::simulation::host::Host;
use jepsen_tests::simulation::link_faults::LinkChange;
use jepsen_tests::simulation::slow_snapshots::SnapshotTimes;
use jepsen_tests::simulation::uplink::Uplink;
use jepsen_tests::simulation::workload::{spawn_writers, write_bytes};
use quorate_consensus::membership::MembershipChange;
use quorate_core::operations::command::Operation;
use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, coordinator, roles};
use crate::simulated::{Cluster, create, write_through};

/// Returns a cluster that member 1 leads, and whose largest minority is down and has missed `bytes` of purged log.
async fn with_absent_minority(members: usize, bytes: usize) -> Cluster {
    let mut cluster = Cluster::with(|setup| setup.members = members as u64).await;
    drop(cluster.settle().await);
    assert!(cluster.hosts[0].leads());
    cluster.hosts[members / 2 + 1..].iter_mut().for_each(Host::crash);
    for number in 0..4 {
        let Operation::Create(mut node) = create(&format!("/{number}")) else {
            unreachable!("it is a create")
        };
        node.data = Some(vec![0; bytes / 4].into());
        let leader = coordinator(&cluster.hosts[0]);
        leader.writes().write(Vec::new(), Operation::Create(node), None).await.expect("a majority runs");
        sleep(SECOND).await;
    }
    cluster
}

fn term(host: &Host) -> u64 {
    host.status().expect("the member runs").term
}

fn has_snapshot(host: &Host) -> bool {
    host.coordinator().is_some_and(|member| member.metrics().snapshots_installed.get() > 0)
}

fn is_ready(host: &Host) -> bool {
    coordinator(host).availability().check_ready().is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_uses_a_slow_uplink_but_gives_way_to_writes() {
    let mut cluster = with_absent_minority(3, 2_000_000).await;
    (1..=3).for_each(|node| cluster.network.set_uplink(node, Some(Uplink::new(100_000, 2 * SECOND))));
    let before = term(&cluster.hosts[0]);
    cluster.hosts[2].start();
    let started = Instant::now();
    while !has_snapshot(&cluster.hosts[2]) {
        assert!(started.elapsed() < 26 * SECOND, "the link carries the snapshot in 20 s of simulated time");
        assert!(write_through(&cluster.hosts[0]).await < SECOND / 4);
        sleep(SECOND).await;
    }
    assert_eq!(term(&cluster.hosts[0]), before);
}

#[tokio::test(start_paused = true)]
async fn a_leader_waits_for_the_snapshots_that_its_quorum_needs_unless_they_are_lost() {
    for are_lost in [false, true] {
        let mut cluster = with_absent_minority(5, 40_000).await;
        cluster.network.set_snapshot_times(SnapshotTimes { build: 8 * SECOND, store: 8 * SECOND });
        (2..=5).for_each(|to| cluster.network.change_link((1, to), LinkChange::DropsLarge(are_lost)));
        let before = term(&cluster.hosts[1]);
        cluster.hosts[3..].iter_mut().for_each(Host::start);
        cluster.hosts[2].crash();
        timeout(40 * SECOND, write_through(&cluster.hosts[1])).await.expect("writes resume");
        assert!(cluster.hosts[3..].iter().any(has_snapshot));
        assert_eq!(term(&cluster.hosts[1]) > before, are_lost);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_writes_are_lost_is_not_ready_even_if_it_may_not_take_over() {
    let cluster = Cluster::start().await;
    let [first, second, _] = roles(&cluster).await;
    for (from, to) in [(second, first), (first, second)] {
        cluster.network.change_link((from.node, to.node), LinkChange::DropsLarge(true));
        let _ = timeout(Duration::from_millis(100), write_bytes(&coordinator(from), 5000)).await;
        sleep(8 * SECOND).await;
        assert!(second.leads());
    }
    assert!(!is_ready(first));
    cluster.network.heal_among(|_| true);
    sleep(5 * SECOND).await;
    assert!(is_ready(first));
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_followers_store_nothing_is_not_ready() {
    let cluster = Cluster::start().await;
    let [leader, followers @ ..] = roles(&cluster).await;
    let _writer = spawn_writers(std::slice::from_ref(leader), SECOND);
    for fault in [Some(DiskFault::Stalled), None] {
        followers.iter().for_each(|host| host.set_disk_fault(fault));
        sleep(15 * SECOND).await;
        assert_eq!(is_ready(leader), fault.is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn a_witness_leads_only_until_another_voter_has_caught_up() {
    let mut cluster = with_absent_minority(3, 40_000).await;
    cluster.hosts[..2].iter_mut().for_each(Host::crash);
    cluster.hosts[1].avoid_leadership();
    cluster.hosts[1..].iter_mut().for_each(Host::start);
    sleep(10 * SECOND).await;
    assert!(has_snapshot(&cluster.hosts[2]), "only the witness had the data");
    assert!(cluster.hosts[2].leads());
    let back = MembershipChange::Transfer { to: 2 };
    let refused = coordinator(&cluster.hosts[2]).replica().membership().change(back).await;
    assert!(refused.expect_err("the witness is no target").detail.contains("avoid_leadership"));
}
