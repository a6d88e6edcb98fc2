//! Reports on standard error when a long-running command disconnects and reconnects.

use std::collections::BTreeSet;
use std::fmt::Display;

use quorate::failover::backoff;

use crate::output::Output;

/// The maximum number of different reasons that are printed for one outage.
const REASONS_MAX: usize = 8;

/// Tracks whether a long-running command is disconnected, so that each disconnect and reconnect is reported
/// only once.
#[derive(Debug, Default)]
pub struct Outage {
    /// What has been printed since the command was last connected.
    reasons: BTreeSet<String>,
    failures: u32,
}

impl Outage {
    /// Records that a stream or connection attempt has failed, and prints `reason` if it is new in this outage. A
    /// later reason, such as an expired certificate, may be one that waiting will not repair.
    pub fn begin(&mut self, output: &Output, reason: &dyn Display) {
        let state = if self.reasons.is_empty() { "disconnected" } else { "still not connected" };
        if self.reasons.len() < REASONS_MAX && self.reasons.insert(reason.to_string()) {
            output.log(&format!("{state}: {reason}; reconnecting"));
        }
    }

    /// Sleeps before the next attempt, with increasing backoff.
    pub async fn pause(&mut self) {
        tokio::time::sleep(backoff(self.failures)).await;
        self.failures = self.failures.saturating_add(1);
    }

    /// Records that the command is connected, and reports the end of an outage.
    pub fn end(&mut self, output: &Output) {
        if !std::mem::take(self).reasons.is_empty() {
            output.log("reconnected");
        }
    }
}
