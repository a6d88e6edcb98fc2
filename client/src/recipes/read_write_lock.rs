//! A fair distributed lock for many readers or one writer.

use bytes::Bytes;
use quorate_core::id::Zxid;
use quorate_core::operations::contenders::READER;

use super::MonitoredGuard;
use super::contender::Contender;
use crate::client::Client;
use crate::error::{Error, Result};

/// The data of a writer's node. A node with any other data than a [`READER`]'s counts as a writer too,
/// including the nodes that [`super::Lock`] creates.
const WRITER: &[u8] = b"w";

/// A read-write lock at a path. A reader waits for all earlier writers, and a writer for all earlier
/// contenders, so neither starves.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::ReadWriteLock;
///
/// let lock = ReadWriteLock::new(&client, "/locks/catalog");
/// let readers = (lock.read().await?, lock.read().await?);
/// drop(readers);
/// lock.write().await?.release().await?;
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct ReadWriteLock {
    client: Client,
    path: String,
}

impl ReadWriteLock {
    /// Returns the lock at `path`. Its node is created on first use.
    pub fn new(client: &Client, path: impl Into<String>) -> ReadWriteLock {
        ReadWriteLock { client: client.clone(), path: path.into() }
    }

    /// Acquires the lock for reading, after all earlier writers have released it.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `GuardFailed` if another client deleted the node that
    /// represents this client in the wait queue.
    ///
    /// # Cancel safety
    /// Dropping the future removes this contender from the wait queue.
    pub async fn read(&self) -> Result<ReadGuard> {
        let contender = Contender::join(&self.client, &self.path, Bytes::from_static(READER)).await?;
        while let Some(writer) = last_writer_before(&contender).await? {
            contender.wait_for_deletion(&writer).await?;
        }
        Ok(ReadGuard { contender })
    }

    /// Like [`ReadWriteLock::read`], but returns `None` instead of waiting for a writer.
    pub async fn try_read(&self) -> Result<Option<ReadGuard>> {
        let contender = Contender::join(&self.client, &self.path, Bytes::from_static(READER)).await?;
        if last_writer_before(&contender).await?.is_none() {
            return Ok(Some(ReadGuard { contender }));
        }
        contender.leave().await.map(|()| None)
    }

    /// Acquires the lock for writing, after all earlier readers and writers have released it.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `GuardFailed` if another client deleted the node that
    /// represents this client in the wait queue.
    ///
    /// # Cancel safety
    /// Dropping the future removes this contender from the wait queue.
    pub async fn write(&self) -> Result<WriteGuard> {
        let contender = Contender::join(&self.client, &self.path, Bytes::from_static(WRITER)).await?;
        contender.wait_until_first().await?;
        Ok(WriteGuard { contender })
    }

    /// Like [`ReadWriteLock::write`], but returns `None` instead of waiting for a reader or writer.
    pub async fn try_write(&self) -> Result<Option<WriteGuard>> {
        let contender = Contender::join(&self.client, &self.path, Bytes::from_static(WRITER)).await?;
        if contender.nearest().await?.is_empty() {
            return Ok(Some(WriteGuard { contender }));
        }
        contender.leave().await.map(|()| None)
    }
}

async fn last_writer_before(contender: &Contender) -> Result<Option<String>> {
    let mut before = contender.before(true).await?.into_iter();
    Ok(before.rfind(|(_, data)| data.as_deref() != Some(READER)).map(|(name, _)| name))
}

macro_rules! guard {
    ($guard:ident, $doc:literal) => {
        #[doc = $doc]
        ///
        /// Dropping the guard releases the lock in the background.
        #[derive(Debug)]
        #[must_use = "dropping the guard releases the lock"]
        pub struct $guard {
            contender: Contender,
        }

        impl $guard {
            /// Returns the fencing token. To make a transaction conditional on this lock, pass [`Self::path`]
            /// and the token to [`guard_created`](crate::Transaction::guard_created).
            pub fn token(&self) -> Zxid {
                self.contender.token()
            }

            /// Returns the path of the holder's contender node.
            pub fn path(&self) -> &str {
                self.contender.path()
            }

            /// Waits until the lock is lost, and returns the reason.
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
    };
}
guard!(ReadGuard, "A guard for a read lock, which is shared with other readers.");
guard!(WriteGuard, "A guard for a write lock, which is exclusive.");
