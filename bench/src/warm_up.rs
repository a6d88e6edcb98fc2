//! Warms a cluster up until its throughput is steady. A JVM needs about a minute of load to compile its hot
//! paths, and is much slower until then.

use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::failure::Outcome;
use crate::workloads::{Params, TargetCluster, Workload, run_steady};

/// Number of consecutive samples that are averaged, to smooth out checkpoints and garbage collections.
const WINDOW: usize = 3;
/// Throughput counts as steady if the average of the last `WINDOW` samples differs from the average of the
/// `WINDOW` samples before them by less than this fraction.
const TOLERANCE: f64 = 0.05;
/// The duration of one throughput sample is the minimum warm-up time divided by this number.
const SAMPLES: u32 = 20;
/// A warm-up stops after this multiple of the minimum warm-up time, even if throughput is not yet steady.
const LIMIT_FACTOR: u32 = 3;

/// The warm-up option of the commands that compare servers.
#[derive(Args, Clone, Copy, Debug)]
pub struct WarmUp {
    /// Minimum warm-up time of each cluster, in seconds. Warm-up continues until throughput is steady. 0
    /// disables it.
    #[arg(long = "warm-up", value_name = "SECONDS", default_value_t = 60)]
    minimum_seconds: u16,
}

/// The result of warming one target up with one workload.
#[derive(Clone, Debug, Serialize)]
pub struct Warmed {
    /// Name of the target.
    pub target: String,
    /// Name of the workload.
    pub workload: String,
    /// The throughput of each sample, in operations per second.
    pub rates: Vec<f64>,
    /// Whether throughput became steady before the time limit.
    pub is_steady: bool,
}

impl WarmUp {
    /// Returns a one-line summary for reports.
    pub fn description(self) -> String {
        match self.minimum_seconds {
            0 => "NO WARM-UP".to_owned(),
            seconds => format!("warm-up of at least {seconds} s"),
        }
    }

    /// Warms up a cluster by running the `Set` workload for the minimum warm-up time, and then until
    /// throughput is steady. Returns `None` if warm-up is disabled.
    pub async fn cluster(self, cluster: &Cluster) -> Outcome<Option<Warmed>> {
        let params = Params::of(Workload::Set, self.minimum() / SAMPLES);
        repeat(cluster, Workload::Set, &params, self.minimum(), self.minimum() * LIMIT_FACTOR).await
    }

    /// Warms up a cluster for one specific workload, by running `workload` until its throughput is steady.
    /// Call this after the cluster's initial warm-up.
    pub async fn workload(
        self,
        cluster: &Cluster,
        workload: Workload,
        params: &Params,
    ) -> Outcome<Option<Warmed>> {
        let params = Params { duration: self.minimum() / SAMPLES, ..params.clone() };
        if workload == Workload::Create {
            // Take only one sample. Creates grow the tree, so a long warm-up would slow down all later
            // workloads, most of all on the fastest server.
            return repeat(cluster, workload, &params, Duration::ZERO, params.duration).await.map(|_| None);
        }
        repeat(cluster, workload, &params, Duration::ZERO, self.minimum() * LIMIT_FACTOR).await
    }

    fn minimum(self) -> Duration {
        Duration::from_secs(self.minimum_seconds.into())
    }
}

impl Warmed {
    /// Returns a warning for reports if throughput did not become steady.
    pub fn warning(&self) -> Option<String> {
        let Warmed { target, workload, rates, is_steady } = self;
        (!is_steady)
            .then(|| format!("NOT STEADY {target} {workload}: warm-up ended at {:.0?} ops/s", last(rates)))
    }
}

async fn repeat(
    cluster: &Cluster,
    workload: Workload,
    params: &Params,
    minimum: Duration,
    limit: Duration,
) -> Outcome<Option<Warmed>> {
    // Omit the process ids. With them, each sample would first wait until the members are idle.
    let cluster_info = TargetCluster { pids: Vec::new(), ..TargetCluster::of(cluster) };
    let (started, mut rates) = (Instant::now(), Vec::new());
    while started.elapsed() < limit && (started.elapsed() < minimum || !is_steady(&rates)) {
        let rows = run_steady(workload, &cluster_info, params).await;
        let rows = rows.map_err(|error| format!("warm-up with {workload:?}: {error}"))?;
        rates.push(rows.iter().find_map(|row| row.throughput).unwrap_or_default());
    }
    let (target, workload) = (cluster.protocol().name().into(), format!("{workload:?}"));
    Ok((!rates.is_empty()).then(|| Warmed { target, workload, is_steady: is_steady(&rates), rates }))
}

/// Returns the last `2 * WINDOW` throughput samples, which decide whether throughput is steady.
fn last(rates: &[f64]) -> &[f64] {
    &rates[rates.len().saturating_sub(2 * WINDOW)..]
}

fn is_steady(rates: &[f64]) -> bool {
    if rates.len() < 2 * WINDOW {
        return false;
    }
    let (earlier, later) = last(rates).split_at(WINDOW);
    let (earlier, later): (f64, f64) = (earlier.iter().sum(), later.iter().sum());
    (later - earlier).abs() < TOLERANCE * earlier
}

#[cfg(test)]
mod tests {
    use super::is_steady;

    #[test]
    fn a_rate_is_steady_once_it_has_no_trend() {
        assert!(is_steady(&[10.0, 50.0, 95.0, 105.0, 100.0, 108.0, 94.0, 101.0]));
        assert!(!is_steady(&[100.0, 103.0, 106.0, 109.0, 112.0, 115.0]), "still rising");
        assert!(!is_steady(&[115.0, 112.0, 109.0, 106.0, 103.0, 100.0]), "still falling");
        assert!(!is_steady(&[100.0; 5]), "too few samples");
        assert!(!is_steady(&[0.0; 6]), "stalled");
    }
}
