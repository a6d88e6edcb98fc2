//! Measures the cost of operations on long lock queues, large services and long child lists, and during large
//! writes.

use std::time::Duration;

use bytes::Bytes;

use super::Cost;
use crate::cluster::Cluster;
use crate::cluster::tls::client;
use crate::failure::Outcome;
use crate::followers::{Api, Followers};
use crate::workloads::{Params, Recorder, TargetCluster, Workload, large_writes, run_steady};

/// Workload parameters for a single session with one small request in flight.
const SINGLE_CLIENT: Params = Params {
    connections: 1,
    in_flight: 1,
    value_bytes: 100,
    duration: Duration::from_secs(5),
    nodes: 0,
    kills: 0,
};
/// Number of sessions over which the lock contenders are spread.
const CONTENDER_SESSIONS: usize = 15;
/// Number of clients that subscribe to the service in the benchmark of a service with many instances.
const FOLLOWERS: usize = 200;
/// Number of child nodes created per transaction.
const BATCH: usize = 500;
/// Number of list calls per measurement. A single call is too short to measure, because the kernel reports
/// CPU time in steps of 10 ms.
const LISTS: usize = 20;

pub(super) async fn contenders(cluster: &Cluster, count: usize) -> Outcome<Vec<Cost>> {
    let params = Params {
        connections: count.min(CONTENDER_SESSIONS),
        in_flight: count.div_ceil(CONTENDER_SESSIONS),
        ..SINGLE_CLIENT
    };
    let rows = run_steady(Workload::Lock, &TargetCluster::of(cluster), &params).await?;
    let amount = rows
        .first()
        .and_then(|row| row.server_cpu)
        .ok_or("cannot measure lock hand-overs: no contender acquired the lock")?;
    Ok(vec![Cost { what: "CPU time per lock hand-over", amount, unit: "µs" }])
}

pub(super) async fn instances(cluster: &Cluster, count: usize) -> Outcome<Vec<Cost>> {
    let found = Followers::of_one_service(cluster, Api::Registry, FOLLOWERS, count).measure().await?;
    Ok(vec![
        Cost { what: "CPU time per change", amount: found.change_ms, unit: "ms" },
        Cost { what: "CPU time per initial response", amount: found.first_response_ms, unit: "ms" },
        Cost { what: "memory per client", amount: found.kib_per_stream, unit: "KiB" },
        Cost { what: "peak memory while all clients connect", amount: found.mib_peak, unit: "MiB" },
    ])
}

pub(super) async fn children(cluster: &Cluster, count: usize) -> Outcome<Vec<Cost>> {
    let writer = cluster.connect(0).await?;
    writer.create("/many", &Bytes::new()).await?;
    for first in (0..count).step_by(BATCH) {
        let paths: Vec<String> = (first..count).take(BATCH).map(|child| format!("/many/{child}")).collect();
        writer.create_many(&paths, &Bytes::new()).await?;
    }
    TargetCluster::of(cluster).settle().await;
    let reader = client(&cluster.endpoints()).connect().await?;
    let recorder = Recorder::start(&cluster.pids());
    let mut names = 0;
    for _ in 0..LISTS {
        names += reader.list("/many").await?.children.len() as u64;
    }
    let micros = recorder
        .finish("list", names)
        .server_cpu
        .ok_or("cannot measure list calls: listing /many returned no children")?;
    Ok(vec![Cost { what: "CPU time per name in a full list", amount: micros * 1000.0, unit: "ns" }])
}

pub(super) async fn large(cluster: &Cluster, count: usize) -> Outcome<Vec<Cost>> {
    let rows = large_writes::run(&TargetCluster::of(cluster), &SINGLE_CLIENT, count).await?;
    let (median, slow) = rows
        .first()
        .and_then(|row| row.p50.zip(row.p99))
        .ok_or("cannot measure latency: no small set request completed during the large writes")?;
    Ok(vec![
        Cost { what: "concurrent small set, p50", amount: median / 1000.0, unit: "ms" },
        Cost { what: "concurrent small set, p99", amount: slow / 1000.0, unit: "ms" },
    ])
}
