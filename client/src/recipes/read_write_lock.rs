//! A fair distributed lock for many readers or one writer.

use bytes::Bytes;
use quorate_core::id::Zxid;
use quorate_core::operations::command::CONTENDER;
use quorate_core::operations::contenders::{READER, in_order, is_reader};
use quorate_core::operations::reply::Child;

use super::MonitoredGuard;
use super::contender::Contender;
use super::nearest::{AFTER_ALL, NEAR, is_sdk_name};
use crate::calls::{list_except, lists};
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
        while let Some(writer) = self.writer_before(&contender).await? {
            contender.wait_for_deletion(&writer).await?;
        }
        Ok(ReadGuard { contender })
    }

    /// Like [`ReadWriteLock::read`], but returns `None` instead of waiting for a writer.
    pub async fn try_read(&self) -> Result<Option<ReadGuard>> {
        let contender = Contender::try_join(&self.client, &self.path, Bytes::from_static(READER)).await?;
        if self.writer_before(&contender).await?.is_none() {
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
        let contender = Contender::try_join(&self.client, &self.path, Bytes::from_static(WRITER)).await?;
        if contender.nearest().await?.is_empty() {
            return Ok(Some(WriteGuard { contender }));
        }
        contender.leave().await.map(|()| None)
    }

    /// Returns the name of a writer that is ahead of `reader`, preferably the nearest.
    async fn writer_before(&self, reader: &Contender) -> Result<Option<String>> {
        let (client, own) = (reader.client(), reader.number()?);
        let near =
            own.checked_sub(NEAR + 1).map_or(CONTENDER.into(), |number| format!("{CONTENDER}{number:010}"));
        let page = |after: &str, limit| client.list(&self.path).after(after).limit(limit).with_data();
        let pages = lists(client, &[page("", 1), page(AFTER_ALL, 1), page(&near, NEAR)]);
        reader.check_own_node().await?;
        let pages = pages.await?;
        let writer = last_writer(pages.iter().flat_map(|page| &page.children), own);
        let mut names = pages.iter().flat_map(|page| page.names());
        let is_complete = names.all(|name| is_sdk_name(name) && name > near.as_str());
        if writer.is_some() || is_complete {
            return Ok(writer);
        }
        // Only the whole queue shows that a long run of readers has no writer before it.
        let writers = list_except(client, &self.path, READER);
        reader.check_own_node().await?;
        Ok(last_writer(writers.await?.children.iter(), own))
    }
}

fn is_writer(child: &Child) -> bool {
    !is_reader(&child.name, child.data.as_deref().unwrap_or_default())
}

/// Returns the name of the last writer among `children` whose sequence number is below `own`.
fn last_writer<'a>(children: impl Iterator<Item = &'a Child>, own: u32) -> Option<String> {
    let writers = children.filter(|child| is_writer(child));
    let queue = in_order(writers, |child| &child.name);
    queue.into_iter().rfind(|(number, _)| *number < own).map(|(_, child)| child.name.clone())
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
