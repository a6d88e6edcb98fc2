//! Hand-overs, faults that never heal, and the end of an unknown outcome, in simulated time.

use std::time::Duration;

use jepsen_tests::simulation::disk_latency::DiskFault;
use jepsen_tests::simulation::host::Host;
use jepsen_tests::simulation::link_faults::{LinkChange, Port};
use quorate_consensus::membership::MembershipChange;
use quorate_coordination::Coordinator;
use quorate_core::error::ErrorKind;
use quorate_core::operations::command::Operation;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::simulated::{Cluster, create, write_through};

const SECOND: Duration = Duration::from_secs(1);

/// Returns the leader and both followers of a cluster whose members all serve.
async fn roles(cluster: &Cluster) -> [&Host; 3] {
    drop(cluster.settle().await);
    sleep(5 * SECOND).await;
    let leader = cluster.leader().node as usize - 1;
    [0, 1, 2].map(|offset| &cluster.hosts[(leader + offset) % 3])
}

fn coordinator(host: &Host) -> Coordinator {
    host.coordinator().expect("the member runs")
}

/// Counts the znodes with a linearizable read.
async fn znodes(host: &Host) -> u64 {
    let replica = coordinator(host).replica().clone();
    replica.read_barrier().await.expect("a quorum responds");
    replica.own_status().znodes
}

#[tokio::test(start_paused = true)]
async fn a_leader_resumes_after_a_failed_transfer() {
    let cluster = Cluster::start().await;
    let [leader, target, third] = roles(&cluster).await;
    let before = *coordinator(third).replica().leadership().borrow();
    target.set_disk_fault(Some(DiskFault::Stalled));
    let admin = leader.with_components(|member| member.backend.admin.clone()).expect("the leader runs");
    let write = async {
        sleep(SECOND / 4).await;
        coordinator(third).writes().write(Vec::new(), create("/held"), None).await?.result
    };
    let (transferred, written) = tokio::join!(admin.transfer(Some(target.node)), write);
    transferred.expect_err("the target cannot store its vote");
    written.expect("the write waits for the end of the hand-over");
    assert_eq!(*coordinator(third).replica().leadership().borrow(), before);
}

#[tokio::test(start_paused = true)]
async fn a_leader_hands_over_before_it_is_removed() {
    let cluster = Cluster::start().await;
    let [leader, follower, _] = roles(&cluster).await;
    let (writer, mut writes) = (coordinator(follower), JoinSet::new());
    let load = async {
        loop {
            let (writer, create) = (writer.clone(), create(&format!("/{}", writes.len())));
            writes.spawn(async move { writer.writes().write(Vec::new(), create, None).await?.result });
            sleep(SECOND / 100).await;
        }
    };
    let removal = MembershipChange::Remove { member: leader.node };
    tokio::select! {
        () = load => {}
        removed = writer.replica().membership().change(removal) => removed.expect("the leader is removed"),
    }
    assert!(!leader.leads());
    assert_eq!(cluster.leader().with_components(|member| member.replica.members().len()), Some(2));
    assert_eq!(writes.join_all().await.into_iter().find_map(Result::err), None);
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_stalled_disk_and_one_follower_is_replaced() {
    let cluster = Cluster::start().await;
    let [leader, reached, unreached] = roles(&cluster).await;
    cluster.network.change_link((leader.node, unreached.node), LinkChange::Port(Port::Drops));
    leader.set_disk_fault(Some(DiskFault::Stalled));
    write_through(reached).await;
    write_through(unreached).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_voter_does_not_keep_an_isolated_member_serving() {
    let cluster = Cluster::start().await;
    let [leader, fast, slow] = roles(&cluster).await;
    for other in [leader, fast] {
        cluster.network.add_delay(slow.node, other.node, 2 * SECOND);
    }
    sleep(60 * SECOND).await;
    for other in [leader, fast] {
        cluster.network.cut(slow.node, other.node);
    }
    sleep(15 * SECOND).await;
    let isolated = coordinator(leader);
    cluster.freeze_leader();
    timeout(4 * SECOND, isolated.availability().until_stale()).await.expect("the usual 3 s apply");
}

#[tokio::test(start_paused = true)]
async fn a_read_at_a_distant_leader_takes_one_round_trip() {
    let (cluster, round_trip) = (Cluster::start().await, SECOND * 3 / 10);
    cluster.set_round_trip(round_trip);
    sleep(30 * SECOND).await;
    znodes(cluster.leader()).await;
    let started = Instant::now();
    for _ in 0..20 {
        znodes(cluster.leader()).await;
    }
    assert!(started.elapsed() < 25 * round_trip, "20 reads took {:?} of simulated time", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_leader_drops_a_write_that_arrives_after_its_deadline() {
    let cluster = Cluster::start().await;
    let [leader, follower, _] = roles(&cluster).await;
    let before = znodes(leader).await;
    cluster.network.change_link((follower.node, leader.node), LinkChange::Bandwidth(Some(10_000)));
    let Operation::Create(mut large) = create("/late") else { unreachable!("`create` returns a create") };
    large.data = Some(vec![0; 700_000].into());
    let failed = coordinator(follower).writes().write(Vec::new(), Operation::Create(large), None).await;
    assert_eq!(failed.err().map(|error| error.kind), Some(ErrorKind::OutcomeUnknown));
    sleep(60 * SECOND).await;
    assert_eq!(znodes(leader).await, before);
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_for_a_failed_write_that_may_still_commit() {
    let cluster = Cluster::start().await;
    let [leader, ..] = roles(&cluster).await;
    let before = znodes(leader).await;
    cluster.hosts.iter().for_each(|host| host.set_disk_fault(Some(DiskFault::Stalled)));
    coordinator(leader)
        .writes()
        .write(Vec::new(), create("/appended"), None)
        .await
        .expect_err("no disk works");
    let recover = async {
        sleep(5 * SECOND).await;
        cluster.hosts.iter().for_each(|host| host.set_disk_fault(None));
    };
    assert_eq!(tokio::join!(znodes(leader), recover).0, before + 1);
}
