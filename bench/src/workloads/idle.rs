//! Measures the CPU and memory usage of an idle three-member cluster.

use std::time::Duration;

use super::{Recorder, Stats};
use crate::cluster::Cluster;

/// Time to wait for startup work to finish.
const STARTUP_DELAY: Duration = Duration::from_secs(5);
/// Measurement period, long enough to include periodic tasks that run every few seconds.
const MEASUREMENT_PERIOD: Duration = Duration::from_secs(20);

pub(super) async fn run(cluster: &Cluster) -> Vec<Stats> {
    tokio::time::sleep(STARTUP_DELAY).await;
    let recorder = Recorder::start(&cluster.pids());
    tokio::time::sleep(MEASUREMENT_PERIOD).await;
    let stats = recorder.finish("at rest, a second", MEASUREMENT_PERIOD.as_secs());
    vec![Stats { throughput: None, client_cpu: None, ..stats }]
}
