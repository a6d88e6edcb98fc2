//! Log lines that do not repeat themselves. About a state that lasts: one when it begins, a reminder each minute, one when it
//! ends. About steps that take long: one a minute.

use std::time::Duration;

use tokio::time::Instant;

/// Pause between reminders.
const REMINDER: Duration = Duration::from_secs(60);

/// What was said of one state.
#[derive(Debug, Default)]
pub struct StateLog {
    began: Option<Instant>,
    said: Option<Instant>,
}

impl StateLog {
    /// Whether this member can serve, or why not.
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

/// A step that takes longer than this is worth a line: it holds up everything behind it.
const SLOW: Duration = Duration::from_secs(1);

/// What was said of one kind of step.
#[derive(Debug, Default)]
pub struct SlowLog {
    said: Option<Instant>,
    /// Slow ones since then.
    unsaid: u64,
}

impl SlowLog {
    /// A step has taken so long.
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
