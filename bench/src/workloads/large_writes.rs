//! Measures the latency of small, sequential writes while other sessions keep many large writes in flight.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Params, Recorder, Stats, TargetCluster, closed_loop, ensure};
use crate::failure::Outcome;
use crate::targets::Connection;

/// Size of a large value. ZooKeeper rejects requests above 1,048,575 bytes.
const LARGE_BYTES: usize = 1_000_000;
/// Large sets in flight per session.
const IN_FLIGHT: usize = 4;

/// Runs the workload with `count` large sets in flight.
pub async fn run(cluster_info: &TargetCluster, params: &Params, count: usize) -> Outcome<Vec<Stats>> {
    let small = cluster_info.connect_all(params.connections).await?;
    ensure(&*small[0], "/bench/beside/small").await;
    // Create all nodes before the load starts, because each create would otherwise queue behind large writes.
    let paths: Vec<String> =
        (0..count.div_ceil(IN_FLIGHT)).map(|index| format!("/bench/beside/{index}")).collect();
    for path in &paths {
        ensure(&*small[0], path).await;
    }
    let connections = cluster_info.connect_all(paths.len()).await?;
    let large = Bytes::from(vec![b'x'; LARGE_BYTES]);
    let (written, mut progress) = watch::channel(0);
    // Dropping the `JoinSet` on return aborts the writers.
    let mut writers = JoinSet::new();
    for (index, (connection, path)) in connections.into_iter().zip(paths).enumerate() {
        let in_flight = IN_FLIGHT.min(count - index * IN_FLIGHT);
        writers.spawn(write(connection, path, large.clone(), in_flight, written.clone()));
    }
    // Warm up until the servers' queues are full and their memory is allocated.
    tokio::select! {
        _ = progress.wait_for(|written| *written >= count) => {}
        Some(ended) = writers.join_next() => ended??,
    }
    let value = params.value();
    let send: Arc<closed_loop::Send> =
        Arc::new(move |connection, _, _| connection.set("/bench/beside/small", &value));
    let (before, recorder) = (*progress.borrow(), Recorder::start(&cluster_info.pids));
    let mut stats =
        closed_loop::run(&format!("set, beside {count} large"), small, &cluster_info.pids, params, send)
            .await?;
    let large =
        recorder.finish(format!("set of 1 MB, {count} in flight"), (*progress.borrow() - before) as u64);
    // Do not report CPU time per small set: the measured CPU time also includes the work for the large sets.
    (stats.server_cpu, stats.client_cpu) = (None, None);
    if let Some(ended) = writers.try_join_next() {
        ended??;
    }
    Ok(vec![stats, large])
}

async fn write(
    connection: Box<dyn Connection>,
    path: String,
    value: Bytes,
    in_flight: usize,
    written: watch::Sender<usize>,
) -> Outcome<()> {
    let mut pending: FuturesUnordered<_> = (0..in_flight).map(|_| connection.set(&path, &value)).collect();
    while let Some(response) = pending.next().await {
        response?;
        written.send_modify(|written| *written += 1);
        pending.push(connection.set(&path, &value));
    }
    Ok(())
}
