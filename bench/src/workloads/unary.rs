//! Unary workload: creates nodes with unary gRPC calls, without a session. On etcd, it puts new keys instead.

use std::sync::Arc;

use super::{Params, Stats, TargetCluster, closed_loop, ensure, unique};
use crate::failure::Outcome;
use crate::targets::Protocol;

pub(super) async fn run(cluster_info: &TargetCluster, params: &Params) -> Outcome<Vec<Stats>> {
    let mut connections = Vec::new();
    for index in 0..params.connections {
        let endpoint = cluster_info.endpoints[index % cluster_info.endpoints.len()].clone();
        connections.push(cluster_info.protocol.connect_unary(&[endpoint]).await?);
    }
    let (root, value) = (format!("/bench/unary/{}", unique()), params.value());
    for (index, connection) in connections.iter().enumerate() {
        ensure(&**connection, &format!("{root}/{index}")).await;
    }
    let is_put = cluster_info.protocol == Protocol::Etcd;
    let send: Arc<closed_loop::Send> = Arc::new(move |connection, session, count| {
        let path = format!("{root}/{session}/{count}");
        if is_put { connection.set(&path, &value) } else { connection.create(&path, &value) }
    });
    Ok(vec![closed_loop::run("unary create", connections, &cluster_info.pids, params, send).await?])
}
