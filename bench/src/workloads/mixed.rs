//! Mixed workload: nine local reads per set, all on the session's own 100 nodes.

use std::sync::Arc;

use super::{Params, Stats, TargetCluster, closed_loop, ensure_nodes, node_paths};
use crate::failure::Outcome;
use crate::targets::Freshness;

pub(super) async fn run(cluster_info: &TargetCluster, params: &Params) -> Outcome<Vec<Stats>> {
    let connections = cluster_info.connect_all(params.connections).await?;
    let value = params.value();
    for (index, connection) in connections.iter().enumerate() {
        ensure_nodes(&**connection, &format!("/bench/mixed/{index}"), &value).await;
        connection.get(&format!("/bench/mixed/{index}/99"), Freshness::Linearizable).await?;
    }
    let paths = node_paths("/bench/mixed", connections.len());
    let send: Arc<closed_loop::Send> = Arc::new(move |connection, session, count| {
        let path = &paths[session][count as usize % 100];
        // Offset by the session index, so that the sessions do not all write at the same time.
        if (count + session as u64).is_multiple_of(10) {
            return connection.set(path, &value);
        }
        let response = connection.get(path, Freshness::Local);
        Box::pin(async move { response.await.map(drop) })
    });
    Ok(vec![closed_loop::run("mixed 90/10", connections, &cluster_info.pids, params, send).await?])
}
