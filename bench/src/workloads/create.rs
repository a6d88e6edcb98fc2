//! Create workload: each session creates persistent nodes under its own parent.

use std::sync::Arc;

use super::{Params, Stats, TargetCluster, closed_loop, ensure, unique};
use crate::failure::Outcome;

pub(super) async fn run(cluster_info: &TargetCluster, params: &Params) -> Outcome<Vec<Stats>> {
    let connections = cluster_info.connect_all(params.connections).await?;
    let (root, value) = (format!("/bench/create/{}", unique()), params.value());
    for (index, connection) in connections.iter().enumerate() {
        ensure(&**connection, &format!("{root}/{index}")).await;
    }
    let send: Arc<closed_loop::Send> = Arc::new(move |connection, session, count| {
        connection.create(&format!("{root}/{session}/{count}"), &value)
    });
    Ok(vec![closed_loop::run("create", connections, &cluster_info.pids, params, send).await?])
}
