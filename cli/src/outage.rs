//! Reports on standard error when a long-running command disconnects and reconnects.

use std::fmt::Display;

use quorate::failover::backoff;

use crate::output::Output;

/// Tracks whether a long-running command is disconnected, so that each disconnect and reconnect is reported
/// only once.
#[derive(Debug, Default)]
pub struct Outage {
    is_disconnected: bool,
    has_named_certificate: bool,
    failures: u32,
}

impl Outage {
    /// Records that a stream or connection attempt has failed. Prints a warning with `reason` only for the
    /// first failure of an outage, and for the first about a certificate, which waiting will not repair.
    pub fn begin(&mut self, output: &Output, reason: &dyn Display) {
        let is_new_reason = reason.to_string().contains("certificate")
            && !std::mem::replace(&mut self.has_named_certificate, true);
        if !std::mem::replace(&mut self.is_disconnected, true) || is_new_reason {
            output.warn(&format!("disconnected: {reason}; reconnecting"));
        }
    }

    /// Sleeps before the next attempt, with increasing backoff.
    pub async fn pause(&mut self) {
        tokio::time::sleep(backoff(self.failures)).await;
        self.failures = self.failures.saturating_add(1);
    }

    /// Records that the command is connected, and reports the end of an outage.
    pub fn end(&mut self, output: &Output) {
        if std::mem::take(self).is_disconnected {
            output.warn("reconnected");
        }
    }
}
