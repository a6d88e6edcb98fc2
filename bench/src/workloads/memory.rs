//! Measures a member's memory usage with a large tree, after the load has stopped.

use std::time::Duration;

use super::{Params, Stats};
use crate::cluster::{Cluster, processes};

/// Time for the members to flush pending writes and free memory after the load.
const SETTLE: Duration = Duration::from_secs(10);

pub(super) async fn run(cluster: &Cluster, params: &Params) -> Vec<Stats> {
    tokio::time::sleep(SETTLE).await;
    let mut stats = Stats::named(format!("memory, {} nodes", params.nodes));
    stats.resident = processes::resident_mib(&cluster.pids());
    let mut rows = vec![stats];
    if let Some(heap) = cluster.live_heap_mib() {
        let mut stats = Stats::named("memory, live heap");
        stats.resident = Some(heap);
        rows.push(stats);
    }
    rows
}
