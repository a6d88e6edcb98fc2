//! Packet counts and request latencies for the four-letter commands `srvr`, `stat`, `mntr` and `cons`, per
//! connection and for all ZooKeeper clients together. These are separate from the Prometheus metrics.

use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

use quorate_proto::zookeeper::records::opcode;
use tokio::time::Instant;

/// Packet and latency counters, which an operator can reset with `crst` or `srst`.
#[derive(Debug)]
pub struct Traffic {
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    created: Instant,
    received: AtomicU64,
    sent: AtomicU64,
    completed: AtomicU64,
    micros: AtomicU64,
    micros_min: AtomicU64,
    micros_max: AtomicU64,
    last_micros: AtomicU64,
    last_opcode: AtomicI32,
    last_xid: AtomicI32,
    last_zxid: AtomicU64,
    /// When the last response was sent, in milliseconds after `created`.
    last_response_ms: AtomicU64,
}

/// A batch of frames that are sent together. Adding it to the shared counters at once saves a clock read and a
/// dozen atomic operations for each response.
pub struct Sent {
    at: Instant,
    frames: u64,
    completed: u64,
    micros: u64,
    micros_min: u64,
    micros_max: u64,
    last_micros: u64,
}

impl Sent {
    /// Begins a batch at the current time.
    pub fn begin() -> Sent {
        let at = Instant::now();
        Sent { at, frames: 0, completed: 0, micros: 0, micros_min: u64::MAX, micros_max: 0, last_micros: 0 }
    }

    /// Counts a frame.
    pub fn count_frame(&mut self) {
        self.frames += 1;
    }

    /// Records the latency of a request that was received at `since`.
    pub fn complete(&mut self, since: Instant) {
        self.last_micros = self.at.saturating_duration_since(since).as_micros() as u64;
        self.completed += 1;
        self.micros += self.last_micros;
        self.micros_min = self.micros_min.min(self.last_micros);
        self.micros_max = self.micros_max.max(self.last_micros);
    }
}

/// The last request and response of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Last {
    /// ZooKeeper's abbreviation of the last operation.
    pub operation: &'static str,
    /// The xid of the last regular request. The negative xids of special requests, such as pings, are
    /// ignored.
    pub xid: i32,
    /// The zxid in the last response.
    pub zxid: u64,
    /// The latency of the last request, in milliseconds.
    pub latency: u64,
    /// The time since the last response.
    pub idle: Duration,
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
            is_encrypted: false,
            created: Instant::now(),
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
            completed: AtomicU64::new(0),
            micros: AtomicU64::new(0),
            micros_min: AtomicU64::new(u64::MAX),
            micros_max: AtomicU64::new(0),
            last_micros: AtomicU64::new(0),
            last_opcode: AtomicI32::new(0),
            last_xid: AtomicI32::new(0),
            last_zxid: AtomicU64::new(0),
            last_response_ms: AtomicU64::new(0),
        }
    }
}

impl Traffic {
    /// Creates the counters of one connection.
    pub fn of_connection(is_encrypted: bool) -> Traffic {
        Traffic { is_encrypted, ..Traffic::default() }
    }

    /// Records the header of a request.
    pub fn record_request(&self, xid: i32, opcode: i32) {
        self.last_opcode.store(opcode, Ordering::Relaxed);
        // Pings and credentials have fixed, negative xids.
        if xid >= 0 {
            self.last_xid.store(xid, Ordering::Relaxed);
        }
    }

    /// Records the end of `sent`, with `zxid`, as the most recent response.
    pub fn record_response(&self, zxid: u64, sent: &Sent) {
        self.last_zxid.store(zxid, Ordering::Relaxed);
        self.last_response_ms.store((sent.at - self.created).as_millis() as u64, Ordering::Relaxed);
    }

    /// Returns the last request and response.
    pub fn last(&self) -> Last {
        let responded = Duration::from_millis(self.last_response_ms.load(Ordering::Relaxed));
        Last {
            operation: abbreviation(self.last_opcode.load(Ordering::Relaxed)),
            xid: self.last_xid.load(Ordering::Relaxed),
            zxid: self.last_zxid.load(Ordering::Relaxed),
            latency: self.last_micros.load(Ordering::Relaxed) / 1_000,
            idle: self.created.elapsed().saturating_sub(responded),
        }
    }

    /// Counts a received frame.
    pub fn receive(&self) {
        self.received.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts sent frames, and the latencies of the requests that they complete.
    pub fn record_sent(&self, sent: &Sent) {
        self.sent.fetch_add(sent.frames, Ordering::Relaxed);
        if sent.completed > 0 {
            self.last_micros.store(sent.last_micros, Ordering::Relaxed);
            self.completed.fetch_add(sent.completed, Ordering::Relaxed);
            self.micros.fetch_add(sent.micros, Ordering::Relaxed);
            self.micros_min.fetch_min(sent.micros_min, Ordering::Relaxed);
            self.micros_max.fetch_max(sent.micros_max, Ordering::Relaxed);
        }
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

fn abbreviation(code: i32) -> &'static str {
    match code {
        // The connection has sent only its connect request.
        0 => "SESS",
        opcode::PING => "PING",
        opcode::CREATE | opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => "CREA",
        opcode::DELETE => "DELE",
        opcode::EXISTS => "EXIS",
        opcode::GET_DATA => "GETD",
        opcode::SET_DATA => "SETD",
        opcode::GET_ACL => "GETA",
        opcode::SET_ACL => "SETA",
        opcode::GET_CHILDREN | opcode::GET_CHILDREN2 => "GETC",
        opcode::SYNC => "SYNC",
        opcode::MULTI => "MULT",
        opcode::MULTI_READ => "MLTR",
        opcode::RECONFIG => "RECO",
        opcode::SET_WATCHES => "SETW",
        opcode::SET_WATCHES2 => "STW2",
        opcode::ADD_WATCH => "ADDW",
        opcode::CHECK_WATCHES => "CHKW",
        opcode::REMOVE_WATCHES => "REMW",
        opcode::GET_EPHEMERALS => "GETE",
        opcode::GET_ALL_CHILDREN_NUMBER => "GETACN",
        opcode::WHO_AM_I => "HOMI",
        opcode::CLOSE_SESSION => "CLOS",
        _ => "NA",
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
        let mut sent = Sent::begin();
        sent.count_frame();
        for millis in [2, 5] {
            sent.complete(sent.at - Duration::from_millis(millis));
        }
        traffic.record_sent(&sent);
        let counts = traffic.counts();
        assert_eq!((counts.received, counts.sent), (1, 1));
        assert_eq!((counts.latency_min, counts.latency_mean, counts.latency_max), (2, 3.5, 5));
        traffic.reset();
        assert_eq!(traffic.counts(), fresh);
    }
}
