//! A lagging member catches up through one snapshot. No reply or event is lost.

use std::time::Duration;

use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, lagging_member};
use jepsen_tests::simulation::host::Host;
use jepsen_tests::simulation::link_faults::LinkChange;
use jepsen_tests::simulation::workload::spawn_writers;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::simulated::{Cluster, create, write_through};

#[test]
fn clients_of_a_member_that_installs_a_snapshot_lose_nothing() -> Result<(), Failure> {
    let measured = run_local(lagging_member::run())?;
    println!("{measured}");
    Ok(())
}

/// Returns a cluster under load, and the indexes of its leader and of a crashed member that needs a snapshot.
async fn with_lagging_member() -> (Cluster, JoinSet<()>, [usize; 2]) {
    let mut cluster = Cluster::with(|setup| setup.checkpoint_bytes = 1).await;
    drop(cluster.settle().await);
    let leader = cluster.leader().node as usize - 1;
    let lagging = (leader + 1) % 3;
    let writer = spawn_writers(&cluster.hosts[leader..=leader], Duration::from_millis(100));
    cluster.hosts[lagging].crash();
    sleep(Duration::from_secs(10)).await;
    (cluster, writer, [leader, lagging])
}

/// Watches a host for 40 s, and returns the most checkpoints that it has written without a compaction.
async fn most_checkpoints(host: &Host) -> u64 {
    let mut most = 0;
    for _ in 0..400 {
        sleep(Duration::from_millis(100)).await;
        most = most.max(host.checkpoints_since_compaction());
    }
    most
}

#[tokio::test(start_paused = true)]
async fn one_slow_snapshot_is_enough_and_leaves_no_garbage() {
    let (mut cluster, _writer, [leader, lagging]) = with_lagging_member().await;
    cluster.network.add_delay(
        cluster.hosts[leader].node,
        cluster.hosts[lagging].node,
        Duration::from_secs(1),
    );
    cluster.hosts[lagging].start();
    // On the simulated disk, every third checkpoint is due to be a compaction.
    assert_eq!(most_checkpoints(&cluster.hosts[leader]).await, 2);
    let coordinator = cluster.hosts[lagging].coordinator().expect("the member runs");
    assert_eq!(coordinator.metrics().snapshots_installed.get(), 1);
    write_through(&cluster.hosts[lagging]).await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_member_delays_neither_checkpoints_nor_compactions() {
    let (mut cluster, _writer, [leader, lagging]) = with_lagging_member().await;
    cluster.network.cut(cluster.hosts[lagging].node, cluster.hosts[leader].node);
    cluster.hosts[lagging].start();
    let leader = &cluster.hosts[leader];
    let is_recent = async {
        for _ in 0..20 {
            let applied = leader.applied();
            sleep(Duration::from_secs(2)).await;
            assert!(leader.status().expect("the leader runs").checkpoint_index >= applied);
        }
    };
    assert_eq!(tokio::join!(most_checkpoints(leader), is_recent).0, 2);
}

#[tokio::test(start_paused = true)]
async fn a_member_writes_no_checkpoint_while_it_receives_a_snapshot() {
    const INTERVAL: Duration = Duration::from_secs(20);
    let mut cluster = Cluster::with(|setup| setup.checkpoint_interval = INTERVAL).await;
    drop(cluster.settle().await);
    let leader = cluster.leader().node as usize - 1;
    let lagging = (leader + 1) % 3;
    // The second write puts the first one's commit into the log.
    write_through(&cluster.hosts[lagging]).await;
    write_through(&cluster.hosts[lagging]).await;
    cluster.hosts[lagging].crash();
    let coordinator = cluster.hosts[leader].coordinator().expect("the leader runs");
    for node in 0..10 {
        let large = create(&format!("/{node}-{}", "x".repeat(4000)));
        let written = coordinator.writes().write(Vec::new(), large, None).await;
        written.expect("the write commits").result.expect("the path is unique");
        sleep(Duration::from_secs(1)).await;
    }
    let link = (cluster.hosts[leader].node, cluster.hosts[lagging].node);
    cluster.network.change_link(link, LinkChange::Bandwidth(Some(1_000)));
    cluster.hosts[lagging].start();
    cluster.wait_ready().await;

    let (lagging, started) = (&cluster.hosts[lagging], Instant::now());
    let checkpoint = || lagging.status().expect("the member runs").checkpoint_index;
    let before = checkpoint();
    while started.elapsed() < 2 * INTERVAL {
        sleep(Duration::from_secs(1)).await;
        assert_eq!(checkpoint(), before);
    }
    assert!(lagging.applied() > before, "no checkpoint was due");
    let error = lagging.coordinator().expect("the member runs").availability().ensure_serving().await;
    assert!(error.expect_err("the member is stale").detail.contains("receiving a snapshot"));
    cluster.network.change_link(link, LinkChange::Bandwidth(None));
    write_through(lagging).await;
    assert!(checkpoint() > before);
}

#[tokio::test(start_paused = true)]
async fn a_member_without_space_is_sent_few_snapshots_and_catches_up_once_it_has_space() {
    let (mut cluster, writer, [_, lagging]) = with_lagging_member().await;
    drop(writer);
    cluster.hosts[lagging].limit_disk_by_quota();
    cluster.hosts[lagging].start();
    sleep(Duration::from_secs(60)).await;
    let attempts = cluster.hosts[lagging].remove_disk_quota();
    assert!((4..=12).contains(&attempts), "{attempts} attempts in a simulated minute");
    write_through(&cluster.hosts[lagging]).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_stops_receiving_a_snapshot_before_its_disk_is_full() {
    let (mut cluster, writer, [_, lagging]) = with_lagging_member().await;
    drop(writer);
    cluster.hosts[lagging].set_free_bytes(100);
    cluster.hosts[lagging].start();
    sleep(Duration::from_secs(20)).await;
    let lagging = &cluster.hosts[lagging];
    let coordinator = lagging.coordinator().expect("the member runs");
    assert_eq!(coordinator.metrics().snapshots_installed.get(), 0);
    let error = coordinator.availability().ensure_serving().await.expect_err("the member is stale");
    assert!(error.detail.contains("no disk space for the leader's snapshot"), "{error}");
    let has_problem = || coordinator.replica().problems().iter().any(|problem| problem.contains("snapshot"));
    assert!(has_problem());
    // This is less than the log's reserve, but a snapshot that fits frees the old checkpoint.
    lagging.set_free_bytes(1 << 20);
    write_through(lagging).await;
    assert!(!has_problem());
}
