//! Get workload: each session reads its own 100 nodes round-robin.

use std::sync::Arc;

use super::{Params, Stats, TargetCluster, closed_loop, ensure_nodes, node_paths};
use crate::failure::Outcome;
use crate::targets::{Connection, Freshness};

pub(super) async fn run(
    cluster_info: &TargetCluster,
    params: &Params,
    freshness: Freshness,
) -> Outcome<Vec<Stats>> {
    let connections = prepare(cluster_info, params).await?;
    Ok(vec![measure(connections, cluster_info, params, freshness).await?])
}

/// Opens the client sessions for the get workload, and creates the 100 nodes that each session will read.
pub async fn prepare(cluster_info: &TargetCluster, params: &Params) -> Outcome<Vec<Box<dyn Connection>>> {
    let connections = cluster_info.connect_all(params.connections).await?;
    let value = params.value();
    for (index, connection) in connections.iter().enumerate() {
        ensure_nodes(&**connection, &format!("/bench/get/{index}"), &value).await;
        // Catch up with a linearizable read, because the member may not have applied the last create yet.
        connection.get(&format!("/bench/get/{index}/99"), Freshness::Linearizable).await?;
    }
    Ok(connections)
}

/// Reads with the sessions from [`prepare`], then closes them.
pub async fn measure(
    connections: Vec<Box<dyn Connection>>,
    cluster_info: &TargetCluster,
    params: &Params,
    freshness: Freshness,
) -> Outcome<Stats> {
    let label = match freshness {
        Freshness::Local => "get, local",
        Freshness::Linearizable => "get, linearizable",
    };
    let paths = node_paths("/bench/get", connections.len());
    let send: Arc<closed_loop::Send> = Arc::new(move |connection, session, count| {
        let response = connection.get(&paths[session][count as usize % 100], freshness);
        Box::pin(async move { response.await.map(drop) })
    });
    closed_loop::run(label, connections, &cluster_info.pids, params, send).await
}
