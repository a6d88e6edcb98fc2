//! Measures the CPU and memory usage of an idle three-member cluster.

use std::time::Duration;

use super::{Figures, Meter};
use crate::cluster::Cluster;

/// Time to wait for startup work to finish.
const STARTED: Duration = Duration::from_secs(5);
/// Measurement period, long enough to include periodic tasks that run every few seconds.
const WATCHED: Duration = Duration::from_secs(20);

pub(super) async fn run(cluster: &Cluster) -> Vec<Figures> {
    tokio::time::sleep(STARTED).await;
    let meter = Meter::start(&cluster.pids());
    tokio::time::sleep(WATCHED).await;
    let figures = meter.finish("at rest, a second", WATCHED.as_secs());
    vec![Figures { throughput: None, client_cpu: None, ..figures }]
}
