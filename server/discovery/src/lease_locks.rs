//! Runs the registrations that share a lease one at a time.
//!
//! Each registration attaches to the lease's session, which would fail an earlier one with `SessionMoved`.

use quorate_core::id::SessionId;
use quorate_runtime::weak_table::WeakTable;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A session's id and password. The password keeps other callers out of the lease's queue.
type Lease = (SessionId, [u8; 16]);

/// A queue for each lease that has a registration in progress on this member.
#[derive(Debug, Default)]
pub(crate) struct LeaseLocks {
    queues: WeakTable<Lease, Semaphore>,
}

impl LeaseLocks {
    /// Waits for the earlier callers with this lease. The next one proceeds when the result is dropped.
    pub(crate) async fn acquire(&self, lease: Lease) -> OwnedSemaphorePermit {
        let queue = self.queues.get_or_create(lease, || Semaphore::new(1));
        queue.acquire_owned().await.expect("the semaphore is never closed")
    }
}
