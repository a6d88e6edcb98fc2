//! The progress and the messages of a long operation.

use crate::error::Error;

/// Receives progress and messages for the operator. Only warnings must be shown.
pub trait Report: Send + Sync {
    /// Reports something that may need the operator's attention.
    fn warn(&self, text: &str);
    /// Reports an expected event.
    fn note(&self, _text: &str) {}
    /// Starts a new step, whose count of nodes or bytes is zero.
    fn begin(&self, _step: &str) {}
    /// Sets the count at which the current step ends.
    fn set_total(&self, _count: u64) {}
    /// Adds to the count of the current step.
    fn advance(&self, _count: u64) {}
    /// Replaces the line that describes the current activity.
    fn set_status(&self, _text: &str) {}
    /// Reports a failed attempt that will be retried. One outage may cause many calls.
    fn disconnected(&self, _reason: Error) {}
    /// Reports a successful attempt, which ends an outage if there is one.
    fn connected(&self) {}
}

/// Discards all reports.
#[derive(Clone, Copy, Debug)]
pub struct Silent;

impl Report for Silent {
    fn warn(&self, _text: &str) {}
}
