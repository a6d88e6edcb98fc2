//! Hand-overs, faults that never heal, and the end of an unknown outcome, in simulated time.

mod sessions;
mod yielding;

use std::time::Duration;

use futures_util::future::join_all;
use jepsen_tests::simulation::disk_latency::DiskFault;
use jepsen_tests::simulation::host::Host;
use jepsen_tests::simulation::link_faults::{LinkChange, Port};
use jepsen_tests::simulation::workload::{spawn_writers, write_bytes};
use quorate_consensus::Capacity;
use quorate_consensus::leadership::Reason;
use quorate_consensus::membership::MembershipChange;
use quorate_consensus::peers::messages::PeerRequest;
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
    let (transferred, written) = tokio::join!(admin.membership.transfer(Some(target.node)), write);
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
    assert_eq!(coordinator(leader).replica().members().len(), 2, "the removed member knows");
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
async fn a_read_at_a_distant_leader_waits_for_the_round_in_flight_and_its_own() {
    let (cluster, round_trip) = (Cluster::start().await, SECOND * 3 / 10);
    cluster.set_round_trip(round_trip);
    sleep(30 * SECOND).await;
    znodes(cluster.leader()).await;
    let started = Instant::now();
    for _ in 0..20 {
        znodes(cluster.leader()).await;
    }
    assert!(started.elapsed() < 45 * round_trip, "20 reads took {:?} of simulated time", started.elapsed());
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

#[tokio::test(start_paused = true)]
async fn a_leader_that_accepts_no_connections_is_replaced_while_it_appends() {
    let cluster = Cluster::start().await;
    let [leader, first, second] = roles(&cluster).await;
    let _writer = spawn_writers(std::slice::from_ref(leader), SECOND / 50);
    for (follower, other) in [(first, second), (second, first)] {
        cluster.network.add_delay(follower.node, other.node, SECOND / 5);
        cluster.network.change_link((follower.node, leader.node), LinkChange::Port(Port::Refuses));
    }
    timeout(15 * SECOND, write_through(first)).await.expect("the followers elect a leader");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_serves_only_its_established_connections_is_replaced() {
    let cluster = Cluster::start().await;
    let [former, leader, third] = roles(&cluster).await;
    cluster.set_round_trip(SECOND / 10);
    let mut readers = JoinSet::new();
    for follower in [former, third] {
        // Fill the pool, so that no call needs a new connection.
        let coordinator = coordinator(follower);
        join_all((0..8).map(|_| coordinator.replica().peers().query(leader.node, &PeerRequest::Status)))
            .await;
        cluster.network.change_link((follower.node, leader.node), LinkChange::Port(Port::RefusesNew));
        // A refused connection empties the pool. One that is always in use escapes that.
        readers.spawn(async move {
            loop {
                if coordinator.replica().read_barrier().await.is_err() {
                    sleep(SECOND / 100).await;
                }
            }
        });
    }
    let transfer = MembershipChange::Transfer { to: leader.node };
    coordinator(former).replica().membership().change(transfer).await.expect("the calls still work");
    timeout(15 * SECOND, write_through(third)).await.expect("the followers elect a leader");
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_little_bandwidth_is_replaced_only_by_a_faster_majority() {
    for is_only_leader in [true, false] {
        let cluster = Cluster::start().await;
        let [leader, first, second] = roles(&cluster).await;
        let links = [(leader, first), (leader, second), (first, second), (second, first)];
        for (from, to) in &links[..if is_only_leader { 2 } else { 4 }] {
            cluster.network.change_link((from.node, to.node), LinkChange::Bandwidth(Some(16_000)));
        }
        let _ = timeout(SECOND, write_bytes(&coordinator(leader), 400_000)).await;
        write_through(first).await;
        assert_eq!(leader.leads(), !is_only_leader);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_passes_over_successors_that_are_full_cut_off_or_hung() {
    let cluster = Cluster::with(|setup| setup.members = 5).await;
    drop(cluster.settle().await);
    let followers: Vec<&Host> = cluster.hosts.iter().filter(|host| !host.leads()).collect();
    let ([full, cut_off, hung, distant], leader) =
        (<[&Host; 4]>::try_from(followers).ok().expect("four"), cluster.leader());
    cluster.network.add_delay(leader.node, distant.node, SECOND / 10);
    [full, hung, distant].iter().for_each(|other| cluster.network.cut(cut_off.node, other.node));
    sleep(10 * SECOND).await;
    hung.set_disk_fault(Some(DiskFault::Stalled));
    [leader, full].iter().for_each(|host| coordinator(host).replica().set_capacity(Capacity::LowDisk));
    // The hung disk shows only once it has a write to do.
    let best = coordinator(leader).replica().membership().best_successor().await.expect("followers respond");
    assert!([hung.node, distant.node].contains(&best.0), "member {best} is full or cut off");
    coordinator(leader).replica().membership().hand_over(Reason::Shortage).await;
    assert!(distant.leads());
}

#[tokio::test(start_paused = true)]
async fn a_near_member_that_lacks_a_few_large_entries_is_not_the_best_successor() {
    // With the smaller value, the log is purged and the member needs a snapshot.
    for checkpoint_bytes in [1 << 30, 1] {
        let cluster = Cluster::with(|setup| setup.checkpoint_bytes = checkpoint_bytes).await;
        let [leader, near, distant] = roles(&cluster).await;
        cluster.network.add_delay(leader.node, distant.node, SECOND / 10);
        cluster.network.change_link((leader.node, near.node), LinkChange::Bandwidth(Some(20_000)));
        sleep(10 * SECOND).await;
        for _ in 0..10 {
            assert!(write_bytes(&coordinator(leader), 200_000).await);
            sleep(SECOND).await;
        }
        let best =
            coordinator(leader).replica().membership().best_successor().await.expect("followers respond");
        assert_eq!(best.0, distant.node, "with checkpoints after {checkpoint_bytes} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_hands_over_only_to_a_member_with_space_and_sheds_its_clients() {
    let cluster = Cluster::start().await;
    let [leader, first, second] = roles(&cluster).await;
    let followers = [first, second];
    followers.iter().for_each(|host| coordinator(host).replica().set_capacity(Capacity::LowDisk));
    for delay in [100, 250, 650].map(Duration::from_millis) {
        followers
            .iter()
            .for_each(|to| cluster.network.change_link((leader.node, to.node), LinkChange::Delay(delay)));
        sleep(10 * SECOND).await;
    }
    assert!(leader.leads());
    coordinator(second).replica().set_capacity(Capacity::Sufficient);
    timeout(10 * SECOND, coordinator(leader).availability().until_stale()).await.expect("its clients move");
    // The clients move as soon as the successor asks for votes.
    write_through(leader).await;
    assert!(second.leads());
}
