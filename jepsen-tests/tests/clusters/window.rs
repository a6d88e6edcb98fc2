//! The entries in flight follow the delay and the bandwidth of the quorum, in simulated time.

use std::time::Duration;

use jepsen_tests::simulation::link_faults::LinkChange;
use jepsen_tests::simulation::workload::write_bytes;
use quorate_consensus::leadership::Reason;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::simulated::{Cluster, write_through};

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
async fn writes_to_a_distant_quorum_do_not_wait_for_each_other() {
    for (bytes, pause_ms) in [(100, 3), (100_000, 4)] {
        let cluster = distant_cluster().await;
        let single = median(start_writes(&cluster, 11, bytes, 2 * ROUND_TRIP).await).await;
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
