//! Samples throughput and latency over the last ten minutes, for the charts on the Cluster page.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Json;
use parking_lot::Mutex;
use prometheus::Histogram;
use prometheus::core::Collector;
use quorate_core::access::roles::Role;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::ConsoleComponents;
use crate::request::{JsonResult, NoQuery, Principal};

/// The interval between samples.
const INTERVAL: Duration = Duration::from_secs(5);
/// The number of samples retained, which covers ten minutes.
const SAMPLES_MAX: usize = 120;

/// The retained samples, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Samples(Arc<Mutex<VecDeque<Sample>>>);

/// The average rates and latencies during one sampling interval.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Sample {
    /// The end of the interval on the cluster's replicated clock, in milliseconds since the Unix epoch.
    time_ms: i64,
    /// Transactions per second in the whole cluster.
    writes: f64,
    /// Requests per second served by this member.
    requests: f64,
    /// The mean latency of sessionless writes on this member, in milliseconds; `None` if there were none.
    write_ms: Option<f64>,
    /// The mean latency of a log fsync, in milliseconds; `None` if there were none.
    disk_ms: Option<f64>,
}

/// A reading of the cumulative metrics. A sample is the difference between two readings.
#[derive(Clone, Copy)]
struct Totals {
    at: Instant,
    zxid: u64,
    requests: f64,
    write: (f64, u64),
    disk: (f64, u64),
}

impl Totals {
    fn now(components: &ConsoleComponents) -> Totals {
        let coordinator = &components.backend.coordinator;
        let metrics = coordinator.metrics();
        let all = metrics.requests.collect();
        let counters = all.iter().flat_map(|family| family.get_metric());
        let times = |histogram: &Histogram| (histogram.get_sample_sum(), histogram.get_sample_count());
        Totals {
            at: Instant::now(),
            zxid: coordinator.view().last_zxid().0,
            requests: counters.map(|counter| counter.get_counter().get_value()).sum(),
            write: times(&metrics.proposal),
            disk: times(&metrics.fsync),
        }
    }

    fn since(&self, before: &Totals, time_ms: i64) -> Sample {
        let seconds = self.at.duration_since(before.at).as_secs_f64().max(0.001);
        let mean = |now: (f64, u64), then: (f64, u64)| {
            let count = now.1.saturating_sub(then.1);
            (count > 0).then(|| (now.0 - then.0) * 1000.0 / count as f64)
        };
        Sample {
            time_ms,
            writes: self.zxid.saturating_sub(before.zxid) as f64 / seconds,
            requests: (self.requests - before.requests) / seconds,
            write_ms: mean(self.write, before.write),
            disk_ms: mean(self.disk, before.disk),
        }
    }
}

impl Samples {
    /// Records one sample per interval until the future is dropped.
    pub async fn run(self, components: Arc<OnceLock<ConsoleComponents>>) {
        let mut before = None;
        loop {
            if let Some(components) = components.get() {
                let now = Totals::now(components);
                if let Some(before) = before.replace(now) {
                    let mut samples = self.0.lock();
                    samples.push_back(
                        now.since(&before, components.backend.coordinator.view().cluster_time().0),
                    );
                    let surplus = samples.len().saturating_sub(SAMPLES_MAX);
                    samples.drain(..surplus);
                }
            }
            sleep(INTERVAL).await;
        }
    }
}

/// Returns the retained samples. Requires the reader role.
pub async fn samples(principal: Principal, _: NoQuery) -> JsonResult<Vec<Sample>> {
    principal.require_role("status", Role::Reader).await?;
    let samples = principal.frontend.samples.0.lock().iter().copied().collect();
    Ok(Json(samples))
}
