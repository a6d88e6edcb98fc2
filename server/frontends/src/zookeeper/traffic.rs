//! Packet counts and request latencies for the four-letter commands `srvr`, `stat`, `mntr` and `cons`, per
//! connection and for all ZooKeeper clients together. These are separate from the Prometheus metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Packet and latency counters, which an operator can reset with `crst` or `srst`.
#[derive(Debug)]
pub struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
    completed: AtomicU64,
    micros: AtomicU64,
    micros_min: AtomicU64,
    micros_max: AtomicU64,
}

/// A point-in-time copy of the counters.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Counts {
    /// Number of frames received.
    pub received: u64,
    /// Number of frames sent.
    pub sent: u64,
    /// Minimum request latency, in milliseconds.
    pub latency_min: u64,
    /// Mean request latency, in milliseconds.
    pub latency_mean: f64,
    /// Maximum request latency, in milliseconds.
    pub latency_max: u64,
}

impl Default for Traffic {
    fn default() -> Traffic {
        Traffic {
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            completed: AtomicU64::new(0),
            micros: AtomicU64::new(0),
            micros_min: AtomicU64::new(u64::MAX),
            micros_max: AtomicU64::new(0),
        }
    }
}

impl Traffic {
    /// Counts a received frame.
    pub fn receive(&self) {
        self.received.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a sent frame.
    pub fn send(&self) {
        self.sent.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the latency of a completed request.
    pub fn record_latency(&self, after: Duration) {
        let micros = u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        self.completed.fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(micros, Ordering::Relaxed);
        self.micros_min.fetch_min(micros, Ordering::Relaxed);
        self.micros_max.fetch_max(micros, Ordering::Relaxed);
    }

    /// Resets the counters.
    pub fn reset(&self) {
        for counter in [&self.received, &self.sent, &self.completed, &self.micros, &self.micros_max] {
            counter.store(0, Ordering::Relaxed);
        }
        self.micros_min.store(u64::MAX, Ordering::Relaxed);
    }

    /// Returns the current values of the counters.
    pub fn counts(&self) -> Counts {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let completed = load(&self.completed);
        let mean = if completed == 0 { 0.0 } else { load(&self.micros) as f64 / completed as f64 / 1_000.0 };
        Counts {
            received: load(&self.received),
            sent: load(&self.sent),
            latency_min: if completed == 0 { 0 } else { load(&self.micros_min) / 1_000 },
            latency_mean: mean,
            latency_max: load(&self.micros_max) / 1_000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_clears_all_counters() {
        let traffic = Traffic::default();
        let fresh = traffic.counts();
        assert_eq!((fresh.latency_min, fresh.latency_max), (0, 0));
        traffic.receive();
        traffic.send();
        traffic.record_latency(Duration::from_millis(2));
        traffic.record_latency(Duration::from_millis(5));
        let counts = traffic.counts();
        assert_eq!((counts.received, counts.sent), (1, 1));
        assert_eq!((counts.latency_min, counts.latency_mean, counts.latency_max), (2, 3.5, 5));
        traffic.reset();
        assert_eq!(traffic.counts(), fresh);
    }
}
