//! The statistics of a workload run, and the recorder that collects them.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;

use crate::cluster::processes;

/// One row of the report. Statistics that the workload does not measure are `None`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Stats {
    /// The row label, which names the workload.
    pub label: String,
    /// Operations per second.
    pub throughput: Option<f64>,
    /// Median latency, in µs.
    pub p50: Option<f64>,
    /// 99th percentile latency, in µs.
    pub p99: Option<f64>,
    /// 99.9th percentile latency, in µs.
    pub p999: Option<f64>,
    /// Total CPU time of all servers per operation, in µs.
    pub server_cpu: Option<f64>,
    /// CPU time of the load generator per operation, in µs.
    pub client_cpu: Option<f64>,
    /// Resident memory of the largest server, in MiB.
    pub resident: Option<f64>,
    /// The busiest thread of each server.
    pub busiest_threads: Vec<Option<ThreadLoad>>,
}

/// What one operation costs a thread.
#[derive(Clone, Debug, Serialize)]
pub struct ThreadLoad {
    name: String,
    /// CPU time per operation, in µs.
    cpu: f64,
}

impl Stats {
    /// Creates a row with a label and no statistics.
    pub fn named(label: impl Into<String>) -> Stats {
        Stats { label: label.into(), ..Stats::default() }
    }

    /// Sets the latency percentiles from a histogram of microseconds.
    pub fn with_times(mut self, times: &Histogram<u64>) -> Stats {
        if !times.is_empty() {
            let at = |quantile| Some(times.value_at_quantile(quantile) as f64);
            (self.p50, self.p99, self.p999) = (at(0.5), at(0.99), at(0.999));
        }
        self
    }
}

/// Creates an empty latency histogram with three significant digits.
pub fn histogram() -> Histogram<u64> {
    Histogram::new(3).expect("3 significant digits is a valid histogram precision")
}

/// Converts a duration to whole microseconds for a latency histogram. The result is at least 1.
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1)
}

/// Measures elapsed time and the CPU time of the servers and of this process.
pub struct Recorder {
    pids: Vec<u32>,
    servers: u64,
    threads: Vec<processes::ThreadTimes>,
    client: u64,
    started: Instant,
}

impl Recorder {
    /// Starts measuring. `pids` are the server processes.
    pub fn start(pids: &[u32]) -> Recorder {
        let client = processes::cpu_micros(&[std::process::id()]);
        Recorder {
            pids: pids.to_vec(),
            servers: processes::cpu_micros(pids),
            threads: pids.iter().map(|pid| processes::thread_cpu_micros(*pid).unwrap_or_default()).collect(),
            client,
            started: Instant::now(),
        }
    }

    /// Returns the time at which the measurement started.
    pub fn started(&self) -> Instant {
        self.started
    }

    /// Stops measuring and computes throughput and CPU time per operation.
    pub fn finish(self, label: impl Into<String>, operations: u64) -> Stats {
        let each = |micros: u64| (operations > 0).then(|| micros as f64 / operations as f64);
        let elapsed = self.started.elapsed().as_secs_f64();
        let client = processes::cpu_micros(&[std::process::id()]);
        let servers = processes::cpu_micros(&self.pids).saturating_sub(self.servers);
        let busiest = |(pid, before): (&u32, _)| {
            let (name, micros) = processes::busy_threads(*pid, before).ok()?.into_iter().next()?;
            Some(ThreadLoad { name, cpu: each(micros)? })
        };
        Stats {
            label: label.into(),
            throughput: Some(operations as f64 / elapsed),
            server_cpu: each(servers).filter(|_| !self.pids.is_empty()),
            client_cpu: each(client.saturating_sub(self.client)),
            resident: processes::resident_mib(&self.pids),
            busiest_threads: self.pids.iter().zip(&self.threads).map(busiest).collect(),
            ..Stats::default()
        }
    }
}
