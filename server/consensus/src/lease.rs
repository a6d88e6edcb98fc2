//! A leader's lease, as a follower counts it: from the last word that renewed it.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// See the file's comment.
#[derive(Debug)]
pub(super) struct Lease {
    length: Duration,
    renewed: Mutex<Option<Instant>>,
}

impl Lease {
    /// One of this length, which nobody has yet.
    pub(super) fn new(length: Duration) -> Lease {
        Lease { length, renewed: Mutex::new(None) }
    }

    /// How long it lasts.
    pub(super) fn length(&self) -> Duration {
        self.length
    }

    /// Begins it again now.
    pub(super) fn renew(&self) {
        *self.renewed.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Ends it now.
    pub(super) fn revoke(&self) {
        *self.renewed.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Returns whether it has been renewed and has not ended.
    pub(super) fn is_valid(&self) -> bool {
        self.end().is_some_and(|end| end > Instant::now())
    }

    /// When it ends if nothing renews it; `None` if nothing ever did.
    pub(super) fn end(&self) -> Option<Instant> {
        let renewed = *self.renewed.lock().unwrap_or_else(PoisonError::into_inner);
        renewed.map(|renewed| renewed + self.length)
    }
}
