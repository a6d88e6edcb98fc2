//! A lagging member catches up through one snapshot. No reply or event is lost.

use std::time::Duration;

use jepsen_tests::run_local;
use jepsen_tests::scenarios::{Failure, lagging_member};
use jepsen_tests::simulation::workload::spawn_writers;
use tokio::time::sleep;

use crate::simulated::{Cluster, write_through};

#[test]
fn clients_of_a_member_that_installs_a_snapshot_lose_nothing() -> Result<(), Failure> {
    let measured = run_local(lagging_member::run())?;
    println!("{measured}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn one_snapshot_is_enough_although_checkpoints_overtake_it() {
    let mut cluster = Cluster::with(|setup| setup.checkpoint_bytes = 1).await;
    drop(cluster.settle().await);
    let leader = cluster.leader().node as usize - 1;
    let lagging = (leader + 1) % 3;
    let _writer = spawn_writers(&cluster.hosts[leader..=leader], Duration::from_millis(100));
    cluster.hosts[lagging].crash();
    sleep(Duration::from_secs(10)).await;
    cluster.network.add_delay(
        cluster.hosts[leader].node,
        cluster.hosts[lagging].node,
        Duration::from_secs(1),
    );
    cluster.hosts[lagging].start();
    sleep(Duration::from_secs(40)).await;
    let coordinator = cluster.hosts[lagging].coordinator().expect("the member runs");
    assert_eq!(coordinator.metrics().snapshots_installed.get(), 1);
    write_through(&cluster.hosts[lagging]).await;
}
