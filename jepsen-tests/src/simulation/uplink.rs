//! A member's uplink: a limited bandwidth, and one queue that all its connections share in order of arrival.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The number of packets that a new connection may have in the queue.
const WINDOW_INITIAL: usize = 4;

/// The queue of one member's router. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Uplink {
    bytes_per_second: u32,
    depth: Duration,
    idle_at: Arc<Mutex<Instant>>,
}

impl Uplink {
    /// Creates an idle uplink whose queue holds `depth` of traffic.
    pub fn new(bytes_per_second: u32, depth: Duration) -> Uplink {
        Uplink { bytes_per_second, depth, idle_at: Arc::new(Mutex::new(Instant::now())) }
    }
}

/// One connection's share of the queue. As with TCP, it grows by a packet in each round trip, until the queue is full.
#[derive(Debug, Default)]
pub(super) struct Flow {
    departures: VecDeque<Instant>,
    growth: f64,
}

impl Flow {
    /// Waits until the connection may send a packet, and returns how long that packet then spends in the uplink.
    pub async fn send(&mut self, uplink: &Uplink, bytes: usize) -> Duration {
        loop {
            let now = Instant::now();
            while self.departures.pop_front_if(|at| *at <= now).is_some() {}
            let Some(&next) = self.departures.front() else { break };
            let window = WINDOW_INITIAL + self.growth as usize;
            if *uplink.idle_at.lock() < now + uplink.depth {
                if self.departures.len() < window {
                    break;
                }
                self.growth += 1.0 / window as f64;
            }
            sleep_until(next).await;
        }
        let now = Instant::now();
        let mut idle_at = uplink.idle_at.lock();
        *idle_at = now.max(*idle_at) + Duration::from_secs(bytes as u64) / uplink.bytes_per_second;
        self.departures.push_back(*idle_at);
        *idle_at - now
    }
}
