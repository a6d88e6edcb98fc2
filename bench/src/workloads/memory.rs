//! Measures a member's memory usage with a large tree, after the load has stopped.

use std::time::Duration;

use super::{Figures, Shape};
use crate::cluster::{Cluster, processes};

/// Time for the members to flush pending writes and free memory after the load.
const SETTLE: Duration = Duration::from_secs(10);

pub(super) async fn run(cluster: &Cluster, shape: &Shape) -> Vec<Figures> {
    tokio::time::sleep(SETTLE).await;
    let mut figures = Figures::named(format!("memory, {} nodes", shape.nodes));
    figures.resident = processes::resident_mib(&cluster.pids());
    let mut rows = vec![figures];
    if let Some(heap) = cluster.live_heap_mib() {
        let mut figures = Figures::named("memory, live heap");
        figures.resident = Some(heap);
        rows.push(figures);
    }
    rows
}
