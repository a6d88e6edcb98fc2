//! Rate-limited log messages. A persistent condition is logged when it starts, once a minute while it lasts,
//! and when it ends. Slow operations are logged at most once a minute.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::rate_limit::{Rate, RateLimiter};

/// Limits a repeated message to one a minute.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<RateLimiter<()>>);

impl LogThrottle {
    /// Returns whether the message may be logged now, and counts it if so.
    pub fn admit(&self) -> bool {
        let rate = Rate { burst: 1, refill: 1, interval: Duration::from_secs(60) };
        self.0.lock().take((), rate)
    }
}

/// Logs the periods in which this member cannot serve clients.
#[derive(Debug, Default)]
pub struct StateLog {
    began: Option<Instant>,
    throttle: LogThrottle,
}

impl StateLog {
    /// Records that this member can serve clients (`Ok`), or why it cannot, and logs a message if one is due.
    pub fn note(&mut self, outcome: Result<(), &str>) {
        let now = Instant::now();
        match outcome {
            Ok(()) => {
                if let Some(began) = self.began.take() {
                    tracing::info!(after_s = (now - began).as_secs(), "this member serves clients again");
                }
                self.throttle = LogThrottle::default();
            }
            Err(reason) if self.throttle.admit() => {
                let began = *self.began.get_or_insert(now);
                tracing::warn!(
                    since_s = (now - began).as_secs(),
                    "this member cannot serve clients: {reason}"
                );
            }
            Err(_) => {}
        }
    }
}

/// Operations that take at least this long are logged, because they delay everything queued after them.
const SLOW: Duration = Duration::from_secs(1);

/// Logs slow operations of one kind.
#[derive(Debug, Default)]
pub struct SlowLog {
    throttle: LogThrottle,
    /// The number of slow operations since the last log message.
    unlogged: u64,
}

impl SlowLog {
    /// Records an operation's duration. Logs `message` if the operation was slow and nothing was logged in
    /// the last minute.
    pub fn note(&mut self, took: Duration, message: &'static str) {
        if took < SLOW {
            return;
        }
        self.unlogged += 1;
        if self.throttle.admit() {
            let times = std::mem::take(&mut self.unlogged);
            tracing::warn!(took_ms = took.as_millis(), times, "{message}");
        }
    }
}
