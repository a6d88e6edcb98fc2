//! A copy of a subtree in memory, kept up to date by one recursive watch.
//!
//! The cache only shows states that the subtree has had: [`updater`] collects changes until they add up to whole
//! transactions, and [`contents`] applies them in one step. [`reads`] keeps each response below the size limit.

mod contents;
mod reads;
mod updater;

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{Stream, stream};
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::tree::path::join;
use quorate_core::tree::znode::Stat;
use tokio::sync::watch;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::failover::Backoff;
use crate::session::SessionState;
use crate::sync::OwnedTask;
use contents::Contents;
use updater::Updater;

/// A node in the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedNode {
    /// The node's data. `None` is null data, which differs from empty data.
    pub data: Option<Bytes>,
    /// The node's Stat as of its last data change. Changes to its children do not update it.
    pub stat: Stat,
}

/// The difference between two states of a cache. See [`TreeCache::updates`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheUpdate {
    /// The zxid of the newer state.
    pub zxid: Zxid,
    /// The nodes that differ, in the order of their paths.
    pub changes: Vec<CacheChange>,
}

/// A node that was created, changed or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CacheChange {
    /// The node's path.
    pub path: String,
    /// The node before the update, or `None` if it was created.
    pub old: Option<CachedNode>,
    /// The node after the update, or `None` if it was deleted.
    pub new: Option<CachedNode>,
}

/// An in-memory copy of a subtree. Reading it needs no network access. Each read sees whole transactions, so use
/// [`TreeCache::snapshot`] for nodes that belong together. Dropping the cache removes its watch.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::TreeCache;
///
/// client.create("/settings", "").await?;
/// let mut settings = TreeCache::start(&client, "/settings").await?;
/// let created = client.create("/settings/colour", "blue").await?;
/// while settings.changed().await? < created.stat.czxid {}
/// assert_eq!(settings.get("/settings/colour").and_then(|node| node.data), Some("blue".into()));
/// # Ok(())
/// # });
/// ```
#[derive(Debug)]
pub struct TreeCache {
    contents: watch::Receiver<Contents>,
    _task: OwnedTask,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum OnExpiry {
    FollowClient,
    Reload,
}

impl TreeCache {
    /// Loads the subtree at `path` and keeps it up to date, also in the sessions with which the [client](Client)
    /// continues. The node need not exist yet.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the subtree.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn start(client: &Client, path: impl Into<String>) -> Result<TreeCache> {
        TreeCache::open(client, path.into(), OnExpiry::FollowClient).await
    }

    /// Like [`TreeCache::start`], but the cache survives every expiry. It also recovers from a rejected credential, and
    /// from a withdrawn right, which [`TreeCache::error`] reports while it lasts.
    pub async fn keep_current(client: &Client, path: impl Into<String>) -> Result<TreeCache> {
        TreeCache::open(client, path.into(), OnExpiry::Reload).await
    }

    async fn open(client: &Client, path: String, on_expiry: OnExpiry) -> Result<TreeCache> {
        let (sender, contents) = watch::channel(Contents::default());
        let updater = Updater::start(&client.attached().await?, &path, &sender).await?;
        let client = client.clone();
        let task = tokio::spawn(async move {
            let error = maintain(updater, client, &path, &sender, on_expiry).await;
            sender.send_modify(|contents| contents.error = Some(error));
        });
        Ok(TreeCache { contents, _task: OwnedTask(task) })
    }

    /// Returns the cached node at `path`, if there is one.
    pub fn get(&self, path: &str) -> Option<CachedNode> {
        self.contents.borrow().nodes.get(path).cloned()
    }

    /// Returns all nodes, in the order of their paths.
    pub fn snapshot(&self) -> BTreeMap<String, CachedNode> {
        self.contents.borrow().nodes.clone()
    }

    /// Returns the names of a node's children, in order.
    pub fn children(&self, path: &str) -> Vec<String> {
        let prefix = join(path, "");
        let nodes = &self.contents.borrow().nodes;
        let below = nodes.range(prefix.clone()..).take_while(|(path, _)| path.starts_with(&prefix));
        below
            .map(|(path, _)| &path[prefix.len()..])
            .filter(|rest| !rest.is_empty() && !rest.contains('/'))
            .map(str::to_string)
            .collect()
    }

    /// Returns the error that has stopped the updates, if any.
    pub fn error(&self) -> Option<Error> {
        self.contents.borrow().error.clone()
    }

    /// Returns whether updates are interrupted, because the client is disconnected or the cache is reloading.
    pub fn is_stale(&self) -> bool {
        self.contents.borrow().session.as_ref().is_none_or(|state| *state.borrow() != SessionState::Connected)
    }

    /// Returns a stream of the zxid that the cache reflects, now and after changes. It also yields
    /// [`TreeCache::error`].
    pub fn versions(&self) -> impl Stream<Item = Result<Zxid>> + use<> {
        self.observe(|contents| Some(contents.zxid))
    }

    /// Returns a stream of what has changed. The first update has all current nodes as created. Each later one has
    /// the net effect of the transactions since the previous one, so a slow reader misses no difference. The
    /// stream also yields [`TreeCache::error`], and then ends unless the cache recovers.
    pub fn updates(&self) -> impl Stream<Item = Result<CacheUpdate>> + Unpin + use<> {
        let (subscriber, mut is_first) = (self.contents.borrow().subscribe(), true);
        self.observe(move |contents| {
            let update = contents.take_update(&subscriber);
            (std::mem::take(&mut is_first) || !update.changes.is_empty()).then_some(update)
        })
    }

    /// Returns a stream of what `read` finds in the current contents and in later ones.
    fn observe<T, F>(&self, read: F) -> impl Stream<Item = Result<T>> + Unpin + use<T, F>
    where
        F: FnMut(&Contents) -> Option<T>,
    {
        let mut receiver = self.contents.clone();
        receiver.mark_changed();
        Box::pin(stream::unfold((receiver, read), |(mut receiver, mut read)| async move {
            while receiver.changed().await.is_ok() {
                let item = receiver.borrow_and_update().unless_stopped().map(&mut read).transpose();
                if let Some(item) = item {
                    return Some((item, (receiver, read)));
                }
            }
            None
        }))
    }

    /// Waits until the cache has changed since the last call, or since the start. Returns the zxid that the
    /// cache reflects.
    ///
    /// # Errors
    /// Fails if the session has ended. The cache is then no longer updated.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed(&mut self) -> Result<Zxid> {
        self.contents.changed().await.map_err(|_| Error::Closed)?;
        Ok(self.contents.borrow_and_update().unless_stopped()?.zxid)
    }
}

/// Runs `updater`, and a new one after each transient failure. Returns the error that stops the cache.
async fn maintain(
    updater: Updater,
    client: Client,
    path: &str,
    contents: &watch::Sender<Contents>,
    on_expiry: OnExpiry,
) -> Error {
    let (mut error, mut backoff) = (updater.run().await, Backoff::default());
    let mut reported = None;
    loop {
        let may_continue = match on_expiry {
            OnExpiry::FollowClient => {
                error.is_retryable() || (error == Error::SessionExpired && client.has_session())
            }
            OnExpiry::Reload => !error.is_final(),
        };
        if !may_continue {
            return error;
        }
        // Readers must not mistake a withdrawn right for a subtree that does not change.
        if error.kind() == ErrorKind::NoAuth {
            contents.send_if_modified(|contents| contents.error.replace(error.clone()).is_none());
        }
        if reported.replace(error.kind()) != Some(error.kind()) {
            tracing::warn!(path, %error, "the cache is out of date; reloading");
        }
        backoff.wait().await;
        let restart = async {
            let client = match on_expiry {
                OnExpiry::FollowClient => client.attached().await?,
                OnExpiry::Reload => client.ensure_session().await?.pinned_to_latest(),
            };
            Updater::start(&client, path, contents).await
        };
        error = match restart.await {
            Ok(updater) => {
                backoff.reset();
                reported = None;
                contents.send_if_modified(|contents| contents.error.take().is_some());
                updater.run().await
            }
            Err(error) => error,
        };
    }
}
