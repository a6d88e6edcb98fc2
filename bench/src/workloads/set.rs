//! Set workload: each session sets its own 100 nodes round-robin.

use std::sync::Arc;

use super::{Params, Stats, TargetCluster, closed_loop, ensure_nodes, node_paths};
use crate::cluster::is_leader;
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

/// Runs the set workload at the leader, and then at a follower, which has to forward each write. Returns the
/// statistics of each run. A run is skipped if no endpoint has the required role.
pub(super) async fn run_by_role(cluster_info: &TargetCluster, params: &Params) -> Outcome<Vec<Stats>> {
    let mut rows = Vec::new();
    for (label, at_leader) in [("single set, at leader", true), ("single set, at follower", false)] {
        for endpoint in &cluster_info.endpoints {
            if is_leader(cluster_info.protocol, endpoint).await? == at_leader {
                let member = TargetCluster { endpoints: vec![endpoint.clone()], ..cluster_info.clone() };
                rows.extend(run(label, &member, params).await?);
                break;
            }
        }
    }
    Ok(rows)
}
