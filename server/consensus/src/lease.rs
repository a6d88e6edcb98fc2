//! The leader's lease, as measured by a follower. The lease expires a fixed time after the last message that
//! renewed it.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A period of fixed length that restarts on each renewal.
#[derive(Debug)]
pub(super) struct Lease {
    length: Duration,
    renewed: Mutex<Option<Instant>>,
}

impl Lease {
    /// Creates a lease of the given length that is not yet held.
    pub(super) fn new(length: Duration) -> Lease {
        Lease { length, renewed: Mutex::new(None) }
    }

    /// Returns how long the lease lasts after a renewal.
    pub(super) fn length(&self) -> Duration {
        self.length
    }

    /// Restarts the lease from now.
    pub(super) fn renew(&self) {
        *self.renewed.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Ends the lease immediately.
    pub(super) fn revoke(&self) {
        *self.renewed.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Returns whether the lease is held and has not expired.
    pub(super) fn is_valid(&self) -> bool {
        self.end().is_some_and(|end| end > Instant::now())
    }

    /// Returns when the lease expires, or `None` if it was never renewed or has been revoked.
    pub(super) fn end(&self) -> Option<Instant> {
        let renewed = *self.renewed.lock().unwrap_or_else(PoisonError::into_inner);
        renewed.map(|renewed| renewed + self.length)
    }
}
