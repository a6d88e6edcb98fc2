//! Runs the registrations that share a lease one at a time.
//!
//! Each registration attaches to the lease's session, which would fail an earlier one with `SessionMoved`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use quorate_core::id::SessionId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A session's id and password. The password keeps other callers out of the lease's queue.
type Lease = (SessionId, [u8; 16]);

/// A queue for each lease that has a registration in progress on this member.
#[derive(Debug, Default)]
pub(crate) struct LeaseLocks {
    queues: Mutex<HashMap<Lease, Weak<Semaphore>>>,
}

impl LeaseLocks {
    /// Waits for the earlier callers with this lease. The next one proceeds when the result is dropped.
    pub(crate) async fn acquire(&self, lease: Lease) -> OwnedSemaphorePermit {
        self.queue_of(lease).acquire_owned().await.expect("the semaphore is never closed")
    }

    fn queue_of(&self, lease: Lease) -> Arc<Semaphore> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the unused queues before the table would grow.
        if queues.len() == queues.capacity() {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }
        let known = queues.entry(lease).or_default();
        known.upgrade().unwrap_or_else(|| {
            let queue = Arc::new(Semaphore::new(1));
            *known = Arc::downgrade(&queue);
            queue
        })
    }
}
