//! A fair distributed lock with fencing tokens.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::id::Zxid;

use super::MonitoredGuard;
use super::contender::Contender;
use crate::client::Client;
use crate::error::{Error, Result};

/// A distributed lock at a path. It is compatible with the server's `Locks` gRPC service.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::Lock;
///
/// let guard = Lock::new(&client, "/locks/ledger").acquire().await?;
/// // Rejected if the lock was lost, even if this process has not noticed yet.
/// client.transaction().guard_lock("/locks/ledger", guard.token()).create("/ledger", "42").await?;
/// guard.release().await?;
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Lock {
    client: Client,
    path: String,
    data: Bytes,
}

impl Lock {
    /// Returns the lock at `path`. Its node is created on first use.
    pub fn new(client: &Client, path: impl Into<String>) -> Lock {
        Lock { client: client.clone(), path: path.into(), data: Bytes::new() }
    }

    /// Sets the data of the node that represents this client while it waits for or holds the lock. Other
    /// clients can read the data, for example to learn the holder's address.
    pub fn data(mut self, data: impl Into<Bytes>) -> Lock {
        self.data = data.into();
        self
    }

    /// Waits until the lock is acquired.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `GuardFailed` if another client deleted the node that
    /// represents this client in the wait queue.
    ///
    /// # Cancel safety
    /// Dropping the future removes this contender from the wait queue.
    pub async fn acquire(&self) -> Result<LockGuard> {
        let contender = Contender::join(&self.client, &self.path, self.data.clone()).await?;
        contender.wait_until_first().await?;
        Ok(LockGuard { contender })
    }

    /// Acquires the lock if it is free, and returns `None` otherwise.
    ///
    /// # Errors
    /// Fails if the session has ended.
    ///
    /// # Cancel safety
    /// Dropping the future removes this client from the lock's wait queue.
    pub async fn try_acquire(&self) -> Result<Option<LockGuard>> {
        let contender = Contender::try_join(&self.client, &self.path, self.data.clone()).await?;
        if contender.nearest().await?.is_empty() {
            return Ok(Some(LockGuard { contender }));
        }
        contender.leave().await?;
        Ok(None)
    }

    /// Waits up to `limit` for the lock. Returns `None` on timeout.
    ///
    /// # Errors
    /// Same as [`Lock::acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future removes this contender from the wait queue.
    pub async fn acquire_within(&self, limit: Duration) -> Result<Option<LockGuard>> {
        tokio::time::timeout(limit, self.acquire()).await.ok().transpose()
    }
}

/// A guard for an acquired lock. The lock is held until the guard is dropped or the session ends. Dropping
/// the guard releases the lock in the background.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    contender: Contender,
}

impl LockGuard {
    /// Returns the fencing token, which is greater than that of every earlier holder.
    pub fn token(&self) -> Zxid {
        self.contender.token()
    }

    /// Returns the path of the holder's contender node.
    pub fn path(&self) -> &str {
        self.contender.path()
    }

    /// Waits until the lock is lost, and returns the reason: the session ended, or another client deleted the
    /// holder's node. While the session is [`crate::SessionState::Suspended`], the lock may already be lost
    /// without notice, so guard writes with the fencing token.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) -> Error {
        self.contender.lost().await
    }

    /// Returns a guard whose loss can be polled, and is reported before the session can expire.
    pub fn monitored(self) -> MonitoredGuard {
        MonitoredGuard::new(self.contender)
    }

    /// Releases the lock, and waits until the release is committed.
    ///
    /// # Errors
    /// Fails if the session has ended, which also releases the lock.
    ///
    /// # Cancel safety
    /// The release is queued when the future is first polled.
    pub async fn release(self) -> Result<()> {
        self.contender.leave().await
    }
}
