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
    said: Option<Instant>,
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
                self.said = None;
            }
            Err(why) if self.said.is_none_or(|said| now - said >= REMINDER) => {
                let began = *self.began.get_or_insert(now);
                self.said = Some(now);
                tracing::warn!(since_s = (now - began).as_secs(), "this member cannot serve clients: {why}");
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
    said: Option<Instant>,
    /// Slow operations since the last message.
    unsaid: u64,
}

impl SlowLog {
    /// Records an operation's duration. Logs `what` if the operation was slow and a message is due.
    pub fn note(&mut self, took: Duration, what: &'static str) {
        if took < SLOW {
            return;
        }
        self.unsaid += 1;
        if self.said.is_none_or(|said| said.elapsed() >= REMINDER) {
            let times = std::mem::take(&mut self.unsaid);
            self.said = Some(Instant::now());
            tracing::warn!(took_ms = took.as_millis(), times, "{what}");
        }
    }
}
