//! Requests to a distant or slow cluster overlap instead of waiting for each other, in simulated time.

use std::time::Duration;

use jepsen_tests::simulation::link_faults::LinkChange;
use jepsen_tests::simulation::network::Conditions;
use jepsen_tests::simulation::workload::write_bytes;
use quorate_consensus::leadership::Reason;
use quorate_coordination::connection::{Connect, SessionKind};
use quorate_coordination::inbox::Incoming;
use quorate_coordination::outbox::Outgoing;
use quorate_core::id::{WriteNumber, Zxid};
use quorate_core::operations::request::{Consistency, ReadRequest};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::simulated::{Cluster, create, write_through};

const ROUND_TRIP: Duration = Duration::from_millis(70);

async fn distant_cluster() -> Cluster {
    let cluster = Cluster::with(|setup| {
        (setup.checkpoint_bytes, setup.segments.segment_bytes, setup.segments.growth_bytes) =
            (1 << 30, 8 << 20, 1 << 20);
    })
    .await;
    cluster.set_round_trip(ROUND_TRIP);
    // The next leader opens new connections.
    cluster.network.connections.widen(4 << 20);
    let leader = cluster.leader().coordinator().expect("the leader runs");
    leader.replica().membership().hand_over(Reason::Requested).await;
    drop(cluster.settle().await);
    sleep(Duration::from_secs(10)).await;
    cluster
}

/// Starts `count` writes at the leader, `pause` apart. Each returns its latency.
async fn start_writes(cluster: &Cluster, count: usize, bytes: usize, pause: Duration) -> JoinSet<Duration> {
    let mut writes = JoinSet::new();
    for _ in 0..count {
        let (coordinator, due) = (cluster.leader().coordinator().expect("the leader runs"), Instant::now());
        writes.spawn(async move {
            assert!(write_bytes(&coordinator, bytes).await);
            due.elapsed()
        });
        sleep(pause).await;
    }
    writes
}

async fn median(writes: JoinSet<Duration>) -> Duration {
    let mut latencies = writes.join_all().await;
    latencies.sort();
    latencies[latencies.len() / 2]
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn writes_to_a_distant_quorum_do_not_wait_for_each_other() {
    for (bytes, pause_ms) in [(100, 3), (100_000, 4)] {
        let cluster = distant_cluster().await;
        // A delayed message holds up those behind it, whatever the leader does.
        let (delay_max, slow_max) = (Duration::ZERO, Duration::ZERO);
        cluster.network.set_conditions(Conditions { delay_max, slow_max, ..Conditions::normal() });
        let single = median(start_writes(&cluster, 81, bytes, 2 * ROUND_TRIP).await).await;
        let pause = Duration::from_millis(pause_ms);
        let _slow_start = start_writes(&cluster, 150, bytes, pause).await;
        let median = median(start_writes(&cluster, 100, bytes, pause).await).await;
        assert!(
            median <= single + Duration::from_millis(3),
            "{bytes} bytes: {median:?} of simulated time, and {single:?} alone"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_write_overtakes_large_ones_on_a_slow_link() {
    let cluster = distant_cluster().await;
    for from in &cluster.hosts {
        for to in &cluster.hosts {
            cluster.network.change_link((from.node, to.node), LinkChange::Bandwidth(Some(2_000_000)));
        }
    }
    let large = start_writes(&cluster, 100, 100_000, Duration::from_millis(4)).await;
    let small = write_through(cluster.leader()).await;
    let longest = large.join_all().await.into_iter().max().expect("there were writes");
    assert!(small < longest / 2, "{small:?} of simulated time, and {longest:?} for the large writes");
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_slow_disk_keeps_up_with_many_small_entries() {
    let cluster = distant_cluster().await;
    let slow = cluster.hosts.iter().find(|host| !host.leads()).expect("a follower");
    slow.set_sync_time(Duration::from_millis(500));
    start_writes(&cluster, 600, 100, Duration::from_millis(10)).await.join_all().await;
    let (began, zxid) = (Instant::now(), cluster.leader().coordinator().expect("it runs").view().last_zxid());
    while slow.coordinator().expect("it runs").view().last_zxid() < zxid {
        sleep(ROUND_TRIP).await;
    }
    assert!(began.elapsed() < Duration::from_secs(3), "{:?} of simulated time behind", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_read_does_not_wait_for_the_whole_round_before_it() {
    let cluster = distant_cluster().await;
    let (_, follower) = cluster.follower();
    let leader = cluster.leader().coordinator().expect("the leader runs").replica().clone();
    // With three voters, a follower's own vote saves the second round trip.
    for replica in [leader, follower] {
        let mut reads = JoinSet::new();
        for _ in 0..200 {
            let (replica, due) = (replica.clone(), Instant::now());
            reads.spawn(async move {
                replica.read_barrier().await.expect("there is a quorum");
                due.elapsed()
            });
            sleep(Duration::from_millis(11)).await;
        }
        let median = median(reads).await;
        assert!(median < ROUND_TRIP * 3 / 2, "{median:?} of simulated time");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_new_write_saves_the_next_read_its_quorum_round() {
    let cluster = distant_cluster().await;
    let (follower, _) = cluster.follower();
    let (acknowledged, identities) = (WriteNumber(0), Vec::new());
    let connect =
        Connect { resume: None, timeout_ms: 30_000, last_zxid_seen: Zxid(0), acknowledged, identities };
    let mut connection = follower.sessions().connect(connect, SessionKind::Plain).await.expect("a session");
    let send_pair = async |number: u64| {
        let operation = create(&format!("/{number}"));
        let write = Incoming::Write { number: WriteNumber(number), acknowledged, operation };
        let request = ReadRequest::Sync { path: "/".into() };
        for incoming in [write, Incoming::Read { xid: number, request, consistency: Consistency::Session }] {
            connection.inbox.send(incoming).await.expect("the session is open");
        }
    };
    let began = Instant::now();
    for number in 1..=20 {
        send_pair(number).await;
    }
    let mut reads = 0;
    while reads < 20 {
        let responses = connection.outbox.take(64).await.expect("the session is open");
        reads += responses
            .iter()
            .filter(|one| matches!(one, Outgoing::Read { reply, .. } if reply.result.is_ok()))
            .count();
    }
    assert!(began.elapsed() < 5 * ROUND_TRIP, "{:?} of simulated time", began.elapsed());

    cluster.freeze_leader();
    send_pair(20).await;
    let response = timeout(ROUND_TRIP, connection.outbox.take(64)).await;
    assert!(response.is_err(), "a resent write proves nothing: {response:?}");
}
