//! A disk quota that is lower than the free space makes compactions fail. It must not stop checkpoints.

use std::time::Duration;

use jepsen_tests::simulation::workload::spawn_writers;
use tokio::time::sleep;

use crate::simulated::{Cluster, write_through};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_ordinary_checkpoint_follows_each_failed_compaction() {
    // Longer than the delay after a failure, so that each scheduled checkpoint from the third on is a compaction.
    const INTERVAL: Duration = Duration::from_secs(35);
    let mut cluster = Cluster::with(|setup| {
        setup.checkpoint_bytes = 1 << 30;
        setup.checkpoint_interval = INTERVAL;
    })
    .await;
    drop(cluster.settle().await);
    cluster.hosts.iter().for_each(|host| host.limit_disk_by_quota());
    let _writer = spawn_writers(&cluster.hosts[..1], Duration::from_secs(2));
    sleep(4 * INTERVAL + INTERVAL / 2).await;
    for host in &cluster.hosts {
        let checkpoints = host.checkpoints_since_compaction();
        assert!(checkpoints >= 4, "member {} wrote {checkpoints} checkpoints", host.node);
    }
    // The checkpoint must include the changes from before each failure, or it would not match its digest.
    cluster.hosts[1].crash();
    cluster.hosts[1].start();
    cluster.wait_ready().await;
    write_through(&cluster.hosts[1]).await;
    assert!(cluster.hosts[1].checkpoints_since_compaction() >= 4, "the member had to repair itself");
}
