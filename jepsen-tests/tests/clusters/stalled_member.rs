//! Timing, in simulated time: members that freeze or lag, disks that stall, and long steady delays.

use std::time::Duration;

use jepsen_tests::simulation::environment::SteadyDelays;
use jepsen_tests::simulation::host::Host;
use jepsen_tests::simulation::workload::spawn_writers;
use quorate_consensus::leadership::Reason;
use quorate_coordination::Coordinator;
use quorate_core::id::MemberId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::simulated::{Cluster, PROGRESS_TIMEOUT, create, write_through};

/// The time allowed for a failover. It is longer than an election (under 1 s), but shorter than the request
/// timeout (2 s) and the connection timeout (4 s).
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(1_500);

#[tokio::test(start_paused = true)]
async fn reads_and_heartbeats_at_a_follower_wait_no_longer_than_the_election() {
    let cluster = Cluster::start().await;
    let (_, replica) = cluster.follower();
    replica.read_barrier().await.expect("there is a leader");
    cluster.freeze_leader();
    let started = Instant::now();
    let read = replica.read_barrier();
    let touch = async {
        replica.touch(Vec::new()).await.expect_err("the frozen leader does not respond");
        started.elapsed()
    };
    let (read, touched_after) = tokio::join!(read, touch);
    read.expect("the read completes under the new leader");
    assert!(touched_after < FAILOVER_TIMEOUT, "{touched_after:?}");
    assert!(started.elapsed() < FAILOVER_TIMEOUT, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn session_heartbeats_time_out_on_a_leader_without_a_quorum() {
    let cluster = Cluster::start().await;
    let MemberId(frozen) = cluster.freeze_leader();
    let leader =
        cluster.hosts.iter().find(|host| host.node == frozen).expect("the frozen leader is one of the hosts");
    let replica =
        leader.with_components(|components| components.replica.clone()).expect("the member has started");
    let touched = timeout(Duration::from_secs(3), replica.touch(Vec::new())).await;
    touched.expect("the heartbeat returns before the timeout").expect_err("no quorum confirms the leader");
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_to_a_frozen_leader_does_not_delay_failover() {
    let cluster = Cluster::start().await;
    let (coordinator, replica) = cluster.follower();
    replica.read_barrier().await.expect("there is a leader");
    let frozen = cluster.freeze_leader();
    let mut writes = JoinSet::new();
    for number in 0..120 {
        cluster.write(&mut writes, &coordinator, number);
        for _ in 0..20 {
            tokio::task::yield_now().await; // forward each write in a separate message
        }
    }
    let mut leadership = replica.leadership();
    let next = leadership.wait_for(|known| known.leader.is_some_and(|leader| leader != frozen));
    timeout(FAILOVER_TIMEOUT, next).await.expect("a new leader is elected").expect("the member is running");
    let all = async {
        while let Some(written) = writes.join_next().await {
            written.expect("no write fails")
        }
    };
    timeout(Duration::from_millis(500), all).await.expect("all writes reach the new leader promptly");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_permanently_lagging_follower_does_not_block_log_purging() {
    let cluster = Cluster::start().await;
    let leads = |host: &&Host| host.leads();
    let leader = cluster.hosts.iter().find(leads).expect("the cluster has a leader");
    let late = cluster.hosts.iter().find(|host| !host.leads()).expect("the cluster has a follower");
    let components = leader
        .with_components(|components| (components.backend.coordinator.clone(), components.replica.clone()));
    let (coordinator, replica) = components.expect("the member has started");
    // The follower receives entries promptly, but its acknowledgements reach the leader several checkpoints
    // later.
    cluster.network.add_delay(late.node, leader.node, Duration::from_millis(1_800));
    let mut writes = JoinSet::new();
    for number in 0..2_000 {
        cluster.write(&mut writes, &coordinator, number);
        sleep(Duration::from_millis(5)).await;
    }
    let (purged, committed) = (replica.own_status().purged_index, replica.committed_index());
    assert!(committed > 1_500, "writes stalled at index {committed}");
    assert!(purged > committed / 4, "purged up to {purged} of {committed}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_cluster_bootstraps_and_fails_over_with_delays_of_seconds() {
    for (round_trip, sync) in [(1_500, 0), (0, 4_000), (1_000, 2_000)] {
        let [round_trip, sync] = [round_trip, sync].map(Duration::from_millis);
        let cluster =
            Cluster::with(|setup| setup.delays = SteadyDelays { round_trip, sync, seed: None }).await;
        write_through(&cluster.hosts[0]).await;
        let MemberId(frozen) = cluster.freeze_leader();
        write_through(&cluster.hosts[frozen as usize % 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_sudden_long_round_trip_is_measured() {
    let cluster = Cluster::start().await;
    write_through(cluster.leader()).await;
    cluster.set_round_trip(Duration::from_millis(2_400));
    sleep(Duration::from_secs(90)).await;
    let assert_undisturbed = cluster.settle().await;
    sleep(Duration::from_secs(30)).await;
    assert_undisturbed();
}

#[tokio::test(start_paused = true)]
async fn stalled_disks_cause_no_election_and_no_stale_member() {
    let cluster = Cluster::start().await;
    let assert_undisturbed = cluster.settle().await;
    for stalled in [vec![cluster.leader()], cluster.hosts.iter().collect()] {
        stalled.iter().for_each(|host| host.set_sync_time(Duration::from_secs(6)));
        let recover = async {
            sleep(Duration::from_secs(1)).await;
            stalled.iter().for_each(|host| host.set_sync_time(Duration::ZERO));
            sleep(Duration::from_secs(8)).await;
        };
        tokio::join!(write_through(cluster.leader()), recover);
        assert_undisturbed();
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_reaches_only_one_follower_is_replaced() {
    let cluster = Cluster::with(|setup| setup.members = 5).await;
    write_through(cluster.leader()).await;
    let MemberId(leader) = cluster.freeze_leader();
    let (bridge, lost) = (leader % 5 + 1, (leader + 1) % 5 + 1);
    (1..=5).for_each(|node| cluster.network.cut(lost, node));
    cluster.network.heal_link(leader, bridge);
    cluster.network.heal_link(bridge, leader);
    write_through(&cluster.hosts[bridge as usize - 1]).await;
}

#[tokio::test(start_paused = true)]
async fn no_clock_is_blamed_while_too_few_are_known() {
    let mut cluster = Cluster::start().await;
    for _ in 0..3 {
        write_through(&cluster.hosts[0]).await;
    }
    cluster.hosts.iter_mut().for_each(Host::crash);
    sleep(Duration::from_secs(60)).await;
    cluster.hosts[0].start();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.hosts[0].with_components(|member| member.replica.clocks_ahead()), Some([].into()));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_leader_needs_no_search_of_a_long_log() {
    let mut cluster = Cluster::with(|setup| setup.checkpoint_bytes = 1 << 30).await;
    for _ in 0..2_000 {
        write_through(cluster.leader()).await;
    }
    let round_trip = Duration::from_millis(300);
    cluster.set_round_trip(round_trip);
    sleep(Duration::from_secs(10)).await;
    let leader = cluster.leader().node as usize;
    cluster.hosts[leader - 1].crash();
    let (_, replica) = cluster.follower();
    // Fourteen round trips for the election, the new connections and the read.
    timeout(14 * round_trip, replica.read_barrier()).await.expect("the new leader commits").expect("a read");
}

#[tokio::test(start_paused = true)]
async fn a_stopping_leader_hands_over_to_the_faster_follower_even_with_a_stalled_disk() {
    let cluster = Cluster::start().await;
    let followers: Vec<&Host> = cluster.hosts.iter().filter(|host| !host.leads()).collect();
    followers[0].set_sync_time(Duration::from_millis(500));
    for _ in 0..8 {
        write_through(cluster.leader()).await;
        sleep(Duration::from_secs(1)).await;
    }
    cluster.leader().set_sync_time(PROGRESS_TIMEOUT);
    let leader = cluster.leader().with_components(|member| member.replica.clone()).expect("the leader runs");
    timeout(Duration::from_secs(4), leader.retire()).await.expect("the leader sees the transfer succeed");
    assert!(followers[1].leads());
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_stalled_disk_reports_the_term_of_its_successor() {
    let cluster = Cluster::start().await;
    write_through(cluster.leader()).await;
    cluster.leader().set_sync_time(PROGRESS_TIMEOUT);
    write_through(cluster.leader()).await;
    let admin = cluster.leader().with_components(|member| member.backend.admin.clone()).expect("it runs");
    let (to, term) = admin.membership.transfer(None).await.expect("the transfer succeeds");
    let status = cluster.hosts[to as usize - 1].with_components(|member| member.replica.own_status());
    assert_eq!(status.map(|status| (status.leader, status.term)), Some((Some(to), term)));
}

#[tokio::test(start_paused = true)]
async fn writes_without_a_request_id_survive_a_planned_change_of_leader() {
    for (round_trip, sync) in [(2, 5), (140, 1), (300, 500)] {
        let mut cluster = Cluster::start().await;
        cluster.set_round_trip(Duration::from_millis(round_trip));
        cluster.hosts.iter().for_each(|host| host.set_sync_time(Duration::from_millis(sync)));
        for _ in 0..10 {
            write_through(&cluster.hosts[0]).await;
            sleep(Duration::from_secs(2)).await;
        }
        for stops in [false, true] {
            let old = cluster.leader().node as usize - 1;
            let leader = cluster.leader().with_components(|member| member.replica.clone()).expect("it runs");
            let remaining = cluster.hosts.iter().filter(|host| !(stops && host.leads()));
            let coordinators: Vec<Coordinator> = remaining
                .filter_map(|host| host.with_components(|member| member.backend.coordinator.clone()))
                .collect();
            let mut writes = JoinSet::new();
            let load = async {
                for coordinator in coordinators.into_iter().cycle() {
                    let create = create(&format!("/{stops}-{}", writes.len()));
                    writes.spawn(async move {
                        coordinator.writes().write(Vec::new(), create, None).await?.result
                    });
                    sleep(Duration::from_millis(round_trip.div_ceil(10))).await;
                }
            };
            tokio::select! {
                biased;
                () = load => {}
                () = leader.membership().hand_over(Reason::Requested), if !stops => assert!(!cluster.hosts[old].leads()),
                () = leader.retire(), if stops => cluster.hosts[old].crash(),
            }
            let errors: Vec<_> = writes.join_all().await.into_iter().filter_map(Result::err).collect();
            assert_eq!(errors.len(), 0, "{round_trip} ms, stops: {stops}: {}", errors[0]);
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_successor_keeps_the_leadership_that_it_won_on_busy_slow_disks() {
    for sync in [100, 200, 500].map(Duration::from_millis) {
        let cluster = Cluster::start().await;
        cluster.hosts.iter().for_each(|host| host.set_sync_time(sync));
        let writers = spawn_writers(&cluster.hosts, sync / 2);
        assert_eq!(writers.len(), cluster.hosts.len(), "every member runs");
        let replica = || cluster.leader().with_components(|member| member.replica.clone()).expect("it runs");
        sleep(Duration::from_secs(10)).await;
        for _ in 0..4 {
            let term = replica().own_status().term;
            replica().membership().hand_over(Reason::Requested).await;
            sleep(Duration::from_secs(10)).await;
            assert_eq!(replica().own_status().term, term + 1, "syncs of {sync:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_does_not_forward_the_writes_of_its_term() {
    let cluster = Cluster::start().await;
    let old = cluster.leader();
    write_through(old).await;
    let coordinator =
        old.with_components(|member| member.backend.coordinator.clone()).expect("the leader runs");
    let fenced = coordinator.system().as_leader().expect("the member leads");
    coordinator.replica().membership().hand_over(Reason::Requested).await;
    write_through(old).await;
    let create = || create("/decision");
    fenced.writes().write(Vec::new(), create(), None).await.expect_err("the term has ended");
    let forwarded =
        coordinator.writes().write(Vec::new(), create(), None).await.expect("other writes are forwarded");
    forwarded.result.expect("the fenced write had no effect");
}
