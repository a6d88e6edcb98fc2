//! Growth workload: measures how tree size affects writes, by updating random nodes first in a small tree and
//! then in a large one.

use std::sync::Arc;

use super::{Params, Recorder, Stats, TargetCluster, closed_loop, tree};
use crate::cluster::Cluster;
use crate::failure::Outcome;

/// Number of nodes in the small tree.
const SMALL: u64 = 1000;
/// Factor by which this workload runs longer than the configured duration, so that each run includes periodic
/// server work such as checkpoints.
const DURATION_FACTOR: u32 = 4;

pub(super) async fn run(cluster: &Cluster, params: &Params) -> Outcome<Vec<Stats>> {
    let cluster_info = TargetCluster::of(cluster);
    let mut stats = Vec::new();
    tree::fill(cluster, params, 0, SMALL.min(params.nodes)).await?;
    // Discard one warm-up run, so that the server behaves like a long-running one.
    measure(&cluster_info, params, "", SMALL).await?;
    stats.push(measure(&cluster_info, params, "set in a small tree", SMALL).await?);
    let recorder = Recorder::start(&cluster_info.pids);
    tree::fill(cluster, params, SMALL.min(params.nodes), params.nodes).await?;
    stats.push(recorder.finish("load, 100 a transaction", params.nodes - SMALL.min(params.nodes)));
    stats.push(measure(&cluster_info, params, "set in a large tree", params.nodes).await?);
    Ok(stats)
}

async fn measure(cluster_info: &TargetCluster, params: &Params, label: &str, nodes: u64) -> Outcome<Stats> {
    cluster_info.settle().await;
    let params = &Params { duration: params.duration * DURATION_FACTOR, ..params.clone() };
    let connections = cluster_info.connect_all(params.connections).await?;
    let value = params.value();
    let send: Arc<closed_loop::Send> =
        Arc::new(move |connection, _, _| connection.set(&tree::path(fastrand::u64(..nodes)), &value));
    closed_loop::run(label, connections, &cluster_info.pids, params, send).await
}
