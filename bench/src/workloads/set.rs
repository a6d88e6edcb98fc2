//! Set workload: each session sets its own 100 nodes round-robin.

use std::sync::Arc;

use super::{Params, Stats, TargetCluster, closed_loop, ensure_nodes, node_paths};
use crate::failure::Outcome;

pub(super) async fn run(label: &str, cluster_info: &TargetCluster, params: &Params) -> Outcome<Vec<Stats>> {
    let connections = cluster_info.connect_all(params.connections).await?;
    let value = params.value();
    for (index, connection) in connections.iter().enumerate() {
        ensure_nodes(&**connection, &format!("/bench/set/{index}"), &value).await;
    }
    let paths = node_paths("/bench/set", connections.len());
    let send: Arc<closed_loop::Send> = Arc::new(move |connection, session, count| {
        connection.set(&paths[session][count as usize % 100], &value)
    });
    Ok(vec![closed_loop::run(label, connections, &cluster_info.pids, params, send).await?])
}
