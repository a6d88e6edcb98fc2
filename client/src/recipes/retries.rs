//! Decides whether a long-lived recipe tries again after an error.

use quorate_core::error::ErrorKind;

use crate::error::{Error, Result};
use crate::failover::Backoff;

/// The failed attempts since the last success.
pub(super) struct Retries<'a> {
    message: &'static str,
    path: &'a str,
    backoff: Backoff,
    reported: Option<ErrorKind>,
}

impl Retries<'_> {
    pub(super) fn new<'a>(message: &'static str, path: &'a str) -> Retries<'a> {
        Retries { message, path, backoff: Backoff::default(), reported: None }
    }

    /// Waits until the next attempt is due, or returns `error` if there is none. Work that `has_succeeded` before
    /// outlasts every error that is not final. Other work outlasts only outages, so that a mistake shows at once.
    pub(super) async fn wait_after(&mut self, error: Error, has_succeeded: bool) -> Result<()> {
        use ErrorKind::{GuardFailed, OutcomeUnknown, SessionExpired};
        let is_outage =
            error.is_retryable() || matches!(error.kind(), SessionExpired | OutcomeUnknown | GuardFailed);
        if error.is_final() || !(is_outage || has_succeeded) {
            return Err(error);
        }
        if self.reported.replace(error.kind()) != Some(error.kind()) {
            tracing::warn!(path = self.path, %error, "{}; retrying", self.message);
        }
        self.backoff.wait().await;
        Ok(())
    }
}
