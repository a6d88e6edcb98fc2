//! Failover workload: kills the leader under load and measures the outage. The outage lasts from the SIGKILL
//! until the cluster acknowledges a write that was sent after the SIGKILL.
//!
//! Every session keeps writes in flight. It also sends a probe write every few milliseconds, so that recovery
//! is detected even while the earlier writes are stuck.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::{Params, Stats, ensure_nodes, histogram, micros};
use crate::cluster::Cluster;
use crate::failure::Outcome;
use crate::targets::{Connection, within};

/// The label of the report row.
pub const LABEL: &str = "failover";
/// Interval between probe writes. A probe is sent even if earlier probes have not been answered.
const PROBE: Duration = Duration::from_millis(5);
/// Timeout of a single write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for the cluster to accept writes again after the kill.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for which the load runs before each kill.
const SETTLE: Duration = Duration::from_secs(2);

/// Records when the leader was killed and when the first later write was acknowledged.
#[derive(Default)]
struct OutageTimer {
    killed_and_first: Mutex<(Option<Instant>, Option<Instant>)>,
    recovered: Notify,
}

impl OutageTimer {
    fn killed(&self, at: Instant) {
        *self.killed_and_first.lock() = (Some(at), None);
    }

    fn acknowledged(&self, sent: Instant) {
        let mut state = self.killed_and_first.lock();
        if let (Some(killed), None) = *state
            && sent > killed
        {
            state.1 = Some(Instant::now());
            self.recovered.notify_one();
        }
    }

    async fn outage(&self) -> Duration {
        loop {
            if let (Some(killed), Some(first)) = *self.killed_and_first.lock() {
                return first - killed;
            }
            self.recovered.notified().await;
        }
    }
}

pub(super) async fn run(cluster: &mut Cluster, params: &Params) -> Outcome<Vec<Stats>> {
    let mut times = histogram();
    for kill in 0..params.kills {
        let outage =
            one_kill(cluster, params).await.map_err(|error| format!("kill {}: {error}", kill + 1))?;
        times.record(micros(outage))?;
    }
    Ok(vec![Stats::named(LABEL).with_times(&times)])
}

async fn one_kill(cluster: &mut Cluster, params: &Params) -> Outcome<Duration> {
    let timer = Arc::new(OutageTimer::default());
    let mut load = JoinSet::new();
    let endpoints = cluster.endpoints();
    for index in 0..params.connections {
        // Give each session all endpoints, so that it can fail over to another member.
        let mut own = endpoints.clone();
        own.rotate_left(index % endpoints.len());
        let connection: Arc<dyn Connection> = cluster.protocol().connect(&own).await?.into();
        let root = format!("/bench/failover/{index}");
        ensure_nodes(&*connection, &root, &params.value()).await;
        for _ in 0..params.in_flight {
            load.spawn(write_loop(connection.clone(), format!("{root}/1"), params.value(), timer.clone()));
        }
        load.spawn(probe(connection, format!("{root}/2"), params.value(), timer.clone()));
    }
    tokio::time::sleep(SETTLE).await;
    let leader = cluster.leader().await?;
    timer.killed(cluster.signal_kill(leader)?);
    let outage = within(FAILOVER_TIMEOUT, "the next write", async { Ok(timer.outage().await) }).await?;
    load.shutdown().await;
    cluster.kill(leader);
    cluster.launch(leader)?;
    cluster.wait_ready(leader).await?;
    Ok(outage)
}

/// Sends writes sequentially until cancelled, retrying after errors.
async fn write_loop(connection: Arc<dyn Connection>, path: String, value: Bytes, timer: Arc<OutageTimer>) {
    loop {
        let sent = Instant::now();
        match within(WRITE_TIMEOUT, "a write", connection.set(&path, &value)).await {
            Ok(()) => timer.acknowledged(sent),
            Err(_) => tokio::time::sleep(PROBE).await,
        }
    }
}

/// Sends a write every few milliseconds. Dropping the future cancels the writes in flight.
async fn probe(connection: Arc<dyn Connection>, path: String, value: Bytes, timer: Arc<OutageTimer>) {
    let mut pending = JoinSet::new();
    let mut ticks = tokio::time::interval(PROBE);
    loop {
        ticks.tick().await;
        while pending.try_join_next().is_some() {}
        let (sent, response, timer) = (Instant::now(), connection.set(&path, &value), timer.clone());
        pending.spawn(async move {
            if within(WRITE_TIMEOUT, "a write", response).await.is_ok() {
                timer.acknowledged(sent);
            }
        });
    }
}
