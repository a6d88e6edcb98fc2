//! Rate-limited log messages. A persistent condition is logged when it starts, once a minute while it lasts,
//! and when it ends. Slow operations are logged at most once a minute.

use std::time::Duration;

use tokio::time::Instant;

/// Minimum interval between repeated messages.
const REMINDER: Duration = Duration::from_secs(60);

/// Logs the periods in which this member cannot serve clients.
#[derive(Debug, Default)]
pub struct StateLog {
    began: Option<Instant>,
    logged_at: Option<Instant>,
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
                self.logged_at = None;
            }
            Err(reason) if self.logged_at.is_none_or(|logged_at| now - logged_at >= REMINDER) => {
                let began = *self.began.get_or_insert(now);
                self.logged_at = Some(now);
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
    logged_at: Option<Instant>,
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
        if self.logged_at.is_none_or(|logged_at| logged_at.elapsed() >= REMINDER) {
            let times = std::mem::take(&mut self.unlogged);
            self.logged_at = Some(Instant::now());
            tracing::warn!(took_ms = took.as_millis(), times, "{message}");
        }
    }
}
