//! Serializes the registrations of service instances that share a lease.
//!
//! A lease is backed by a session, and each registration takes over that session in order to write. An
//! earlier registration that was still in progress would then fail with `SessionMoved`.

use quorate_core::id::SessionId;
use quorate_runtime::weak_table::WeakTable;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Identifies a lease by its session's id and password. The password is part of the key so that a caller who
/// knows only the id cannot block the lease's owner.
type Lease = (SessionId, [u8; 16]);

/// A queue for each lease that has a registration in progress on this member.
#[derive(Debug, Default)]
pub(crate) struct LeaseLocks {
    queues: WeakTable<Lease, Semaphore>,
}

impl LeaseLocks {
    /// Locks `lease`, waiting for earlier callers to release it. Dropping the returned permit releases the
    /// lock.
    pub(crate) async fn acquire(&self, lease: Lease) -> OwnedSemaphorePermit {
        let queue = self.queues.get_or_create(lease, || Semaphore::new(1));
        queue.acquire_owned().await.expect("the semaphore is never closed")
    }
}
