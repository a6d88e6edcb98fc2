//! A distributed FIFO queue. Each item is delivered to one consumer.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::error::ErrorKind;
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_core::tree::path::join;
use quorate_core::tree::znode::CreateMode;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::contender::wait_for_event;
use crate::SessionState;
use crate::client::Client;
use crate::error::Result;

const PREFIX: &str = "item-";
/// The number of items to read at once. If another consumer takes the first item, this consumer can try the
/// next one without reading again.
const PREFETCH: u32 = 16;

/// A queue at a path. Every item is a node, so use it for thousands of items, not millions.
///
/// ```
/// # quorate_fake::with_client(async |client| {
/// use quorate::recipes::Queue;
///
/// let jobs = Queue::new(&client, "/jobs");
/// jobs.put("first").await?;
/// jobs.put("second").await?;
/// assert_eq!(jobs.take().await?.data, "first");
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Queue {
    client: Client,
    path: String,
}

/// An item of a [`Queue`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The path of the item's node. [`Queue::peek`] leaves the item in the queue: to consume it exactly once,
    /// delete this node in the transaction that writes the results of processing it.
    pub path: String,
    /// The zxid at which the item was added. An item that was added later has a higher value.
    pub token: Zxid,
    /// The item's data.
    pub data: Bytes,
}

impl Queue {
    /// Returns the queue at `path`. Its node is created on first use.
    pub fn new(client: &Client, path: impl Into<String>) -> Queue {
        Queue { client: client.clone(), path: path.into() }
    }

    /// Adds an item at the end. It stays after the session ends.
    ///
    /// # Errors
    /// Same as [`Client::create`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the item may or may not have been added.
    pub async fn put(&self, data: impl Into<Bytes>) -> Result<Zxid> {
        let (prefix, data) = (join(&self.path, PREFIX), data.into());
        loop {
            let create = self.client.create(&prefix, data.clone()).mode(CreateMode::PersistentSequential);
            match create.await {
                Ok(created) => return Ok(created.stat.czxid),
                Err(error) if error.kind() == ErrorKind::NoNode => {
                    self.client.ensure_path(&self.path).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits for an item and returns it without removing it.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the queue.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn peek(&self) -> Result<Item> {
        Ok(self.first_items(None).await?.swap_remove(0))
    }

    /// Like [`Queue::peek`], but returns `None` if the queue is still empty, or unreachable, after `limit`.
    pub async fn peek_within(&self, limit: Duration) -> Result<Option<Item>> {
        Ok(self.first_items(Instant::now().checked_add(limit)).await?.into_iter().next())
    }

    /// Waits for an item and removes it, so that no other consumer gets it. If this process crashes before
    /// processing the item, the item is lost. To avoid that, use [`Queue::peek`] and delete the item in the
    /// transaction that processes it.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the queue or delete its
    /// items. Fails with `OutcomeUnknown` if the session ended while an item was being removed.
    ///
    /// # Cancel safety
    /// Not cancel safe: dropping the future may lose an item.
    pub async fn take(&self) -> Result<Item> {
        Ok(self.take_until(None).await?.expect("only a deadline ends the wait without an item"))
    }

    /// Like [`Queue::take`], but returns `None` if the queue is still empty, or unreachable, after `limit`. Unlike a
    /// timeout around `take`, this loses no item, because it does not interrupt a removal.
    pub async fn take_within(&self, limit: Duration) -> Result<Option<Item>> {
        self.take_until(Instant::now().checked_add(limit)).await
    }

    async fn take_until(&self, deadline: Option<Instant>) -> Result<Option<Item>> {
        loop {
            let items = self.first_items(deadline).await?;
            if items.is_empty() {
                return Ok(None);
            }
            for item in items {
                match self.client.delete(&item.path).await {
                    Ok(_) => return Ok(Some(item)),
                    // Another consumer took the item first.
                    Err(error) if error.kind() == ErrorKind::NoNode => {}
                    Err(error) => return Err(error),
                }
            }
        }
    }

    /// Waits until there are items, and returns the first ones. Returns none at the deadline.
    async fn first_items(&self, deadline: Option<Instant>) -> Result<Vec<Item>> {
        // A read may outlast the deadline, so that a short one still finds an item. A reconnect may not.
        let suspended = async {
            sleep_until(deadline?).await;
            self.client.state().wait_for(|state| *state == SessionState::Suspended).await.ok().map(drop)
        };
        tokio::select! {
            biased;
            items = self.wait_for_items(deadline) => items,
            Some(()) = suspended => Ok(Vec::new()),
        }
    }

    async fn wait_for_items(&self, deadline: Option<Instant>) -> Result<Vec<Item>> {
        let (mut consistency, mut limit) = (Consistency::Linearizable, PREFETCH);
        loop {
            let list = self.client.list(&self.path).limit(limit).with_stat().with_data();
            let (list, changed) = match list.consistency(consistency).and_watch().await {
                Ok(found) => found,
                Err(error) if error.kind() == ErrorKind::NoNode => {
                    self.client.ensure_path(&self.path).await?;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let items: Vec<Item> = list
                .children
                .into_iter()
                .filter(|child| child.name.starts_with(PREFIX))
                // Skip items that this client has no permission to read.
                .filter_map(|item| {
                    Some(Item {
                        path: join(&self.path, &item.name),
                        token: item.stat?.czxid,
                        data: item.data.unwrap_or_default(),
                    })
                })
                .collect();
            if !items.is_empty() {
                return Ok(items);
            }
            if list.more {
                // Every listed child was skipped, but items may follow them.
                limit = limit.saturating_mul(2);
                continue;
            }
            let event = match deadline {
                Some(deadline) => timeout_at(deadline, wait_for_event(changed)).await.ok(),
                None => Some(wait_for_event(changed).await),
            };
            if event.transpose()?.is_none() {
                return Ok(Vec::new());
            }
            // Only the first read must be linearizable. The watch has reported every change since then, so
            // later reads can use session consistency.
            consistency = Consistency::Session;
        }
    }
}
