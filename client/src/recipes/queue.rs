//! A distributed FIFO queue. Each item is delivered to one consumer.

use std::time::Duration;

use bytes::Bytes;
use quorate_core::id::Zxid;
use quorate_core::operations::request::Consistency;
use quorate_core::operations::work_queue::ITEM;
use quorate_core::tree::path::join;
use quorate_core::tree::znode::CreateMode;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::contender::{wait_for_event, watch_children};
use super::delivery::Delivery;
use super::line::{Place, Recipe};
use super::resumable::Resumable;
use super::retries::Retries;
use super::turn::Turn;
use crate::client::Client;
use crate::error::{Result, if_exists};
use crate::watch::OneShot;
use crate::{Child, ErrorKind, SessionState};

/// The most items for which a consumer bids in one round trip.
const BIDS_MAX: u32 = 256;
/// How many races a consumer may lose after its deadline. Only one that cannot bid, as under a full quota, loses so many.
const LATE_ATTEMPTS_MAX: u32 = 100;

/// A queue at a path, which clients in all languages can share. Every item is a node, and so takes memory on each member.
///
/// ```no_run
/// # quorate_fake::with_client(async |client| {
/// let jobs = quorate::recipes::Queue::new(&client, "/jobs");
/// jobs.put("resize").await?;
/// let job = jobs.receive().await?;
/// client.transaction().create("/result", job.data().clone()).ack(&job).await?;
/// # Ok(())
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct Queue {
    client: Client,
    path: String,
    /// The first item, and a watch on it once that was checked.
    peeking: Resumable<Result<(Item, Option<OneShot>)>>,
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
    /// Returns the queue at `path`. The first producer or consumer creates its node.
    pub fn new(client: &Client, path: impl Into<String>) -> Queue {
        Queue { client: client.clone(), path: path.into(), peeking: Resumable::default() }
    }

    /// Adds an item at the end. It stays after the session ends.
    ///
    /// # Errors
    /// Same as [`Client::create`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the item may or may not have been added.
    pub async fn put(&self, data: impl Into<Bytes>) -> Result<Zxid> {
        let prefix = super::child_path(&self.path, ITEM)?;
        let data = data.into();
        loop {
            let create = self.client.create(&prefix, data.clone()).mode(CreateMode::PersistentSequential);
            match if_exists(create.await)? {
                Some(created) => return Ok(created.stat.czxid),
                None => self.client.ensure_path(&self.path).await?,
            }
        }
    }

    /// Waits for the first free item, also through outages and expiries. The item returns to its place unless the
    /// delivery is acknowledged.
    ///
    /// # Errors
    /// `NoAuth` if the client may not read and delete the items, or create a child of them. Also fails if the client's
    /// [writes fail](Client) for a session timeout after an expiry.
    ///
    /// # Cancel safety
    /// This method is cancel safe: no item is lost.
    pub async fn receive(&self) -> Result<Delivery> {
        let mut retries = Retries::new("cannot receive an item", &self.path);
        loop {
            // A consumer that cannot acknowledge would receive the same item again and again.
            self.client.writable().await?;
            match async { Delivery::claim(self.client.attached().await?, &self.path, true).await }.await {
                Ok(Some(delivery)) => return Ok(delivery),
                // The item was deleted before it could be read.
                Err(error) if error.kind() == ErrorKind::NoNode => {}
                Err(error) => retries.wait_after(error, false).await?,
                Ok(None) => {}
            }
        }
    }

    /// Like [`Queue::receive`], but returns `None` if no item is free, and fails in an outage.
    pub async fn try_receive(&self) -> Result<Option<Delivery>> {
        self.client.writable().await?;
        Delivery::claim(self.client.attached().await?, &self.path, false).await
    }

    /// Waits for an item and returns it without removing it.
    ///
    /// # Errors
    /// Fails if the session has ended, or with `NoAuth` if the client may not read the queue.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn peek(&self) -> Result<Item> {
        let mut candidate = None;
        loop {
            let finished = self.peeking.run(|| self.clone().peek_at(candidate.take())).await;
            let (item, deleted) = finished.output?;
            // What an earlier call has read may have been removed since.
            if !finished.was_resumed || deleted.is_some_and(|deleted| !deleted.has_fired()) {
                return Ok(item);
            }
            candidate = Some(item);
        }
    }

    /// Returns `candidate` with a watch on it if it still exists, and else waits for the first item.
    async fn peek_at(self, candidate: Option<Item>) -> Result<(Item, Option<OneShot>)> {
        if let Some(item) = candidate {
            let (stat, changed) = self.client.exists(&item.path).and_watch().await?;
            if stat.is_some_and(|stat| stat.czxid == item.token) {
                return Ok((item, Some(changed)));
            }
        }
        Ok((self.peek_until(None).await?.expect("only a deadline ends the wait without an item"), None))
    }

    /// Like [`Queue::peek`], but returns `None` if the queue is still empty, or unreachable, after `limit`.
    pub async fn peek_within(&self, limit: Duration) -> Result<Option<Item>> {
        self.peek_until(Instant::now().checked_add(limit)).await
    }

    /// Waits for an item and removes it, so that no other consumer gets it. If this process crashes before
    /// processing the item, the item is lost, which [`Queue::receive`] avoids. Use only one of the two on a
    /// queue, because a waiting `take` does not notice an item that returns.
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

    /// Like [`Queue::take`], but returns `None` if the queue is empty, or unreachable, after `limit`. Unlike
    /// a timeout around `take`, this loses no item, because it does not interrupt a removal.
    pub async fn take_within(&self, limit: Duration) -> Result<Option<Item>> {
        self.take_until(Instant::now().checked_add(limit)).await
    }

    async fn peek_until(&self, deadline: Option<Instant>) -> Result<Option<Item>> {
        loop {
            match self.next(deadline, IfMissing::Wait).await? {
                Next::Item(item) => return Ok(Some(item)),
                Next::Missed if !has_passed(deadline) => {}
                Next::Missed | Next::TimedOut => return Ok(None),
            }
        }
    }

    async fn take_until(&self, deadline: Option<Instant>) -> Result<Option<Item>> {
        // At its deadline a consumer tries out of turn, so that it does not report a queue with items as empty.
        let _place = until(deadline, Place::wait(&self.client, Recipe::Queue, &self.path, None)).await;
        let mut turn: Option<Turn> = None;
        let mut bids = 4;
        let mut late_attempts = 0;
        while late_attempts < LATE_ATTEMPTS_MAX {
            match self.next(deadline, IfMissing::Create).await? {
                Next::Item(item) => {
                    // A recreated queue reuses the names of its items.
                    let same_item = self.client.transaction().guard_created(&item.path, item.token);
                    match same_item.delete(&item.path).await {
                        Ok(_) => {
                            turn.unwrap_or_default().finish();
                            return Ok(Some(item));
                        }
                        Err(error)
                            if matches!(error.kind(), ErrorKind::GuardFailed | ErrorKind::NotEmpty) => {}
                        Err(error) => return Err(error),
                    }
                }
                // The change may have been another consumer's turn. Turns end at their deadlines, so one would cause the next.
                Next::Missed if deadline.is_some() => continue,
                Next::Missed => {}
                Next::TimedOut => return Ok(None),
            }
            // Another consumer took the item first.
            if has_passed(deadline) {
                if let Some(item) = self.bid(bids).await? {
                    return Ok(Some(item));
                }
                bids = BIDS_MAX.min(4 * bids);
                late_attempts += 1;
            } else if turn.is_none() {
                turn = Some(
                    until(deadline, Turn::wait(&self.client, &self.path, Some(ITEM)))
                        .await
                        .unwrap_or_default(),
                );
            }
        }
        Ok(None)
    }

    /// Takes the first of the next `count` items that is still there, if any. A distant consumer that tried one item in
    /// each round trip could lose every race to nearer ones.
    async fn bid(&self, count: u32) -> Result<Option<Item>> {
        // Each bid also deletes this node, so that only one can succeed. Without it, the consumer keeps racing.
        let Ok(stake) = Turn::create_node(&self.client, &self.path).await else { return Ok(None) };
        let stake_path = join(&self.path, stake.name());
        let list = self.client.list(&self.path).after(ITEM).limit(count).with_stat().with_data();
        // The race for a single item reports any error that matters.
        let Ok(list) = list.await else { return Ok(None) };
        let mut bids = Vec::new();
        for item in list.children.into_iter().filter_map(|child| self.item(child)) {
            let same_item = self.client.transaction().guard_created(&item.path, item.token);
            bids.push((same_item.delete(&item.path).delete(&stake_path).send(), item));
        }
        let mut outcome = Ok(None);
        for (bid, item) in bids {
            match bid.await {
                Ok(_) => return Ok(Some(item)),
                Err(error) if error.kind() == ErrorKind::OutcomeUnknown => outcome = Err(error),
                Err(_) => {}
            }
        }
        outcome
    }

    /// Returns `None` if the child is no item, another consumer has received it, or this client may not read it.
    fn item(&self, child: Child) -> Option<Item> {
        let stat = child.stat.filter(|stat| child.name.starts_with(ITEM) && stat.num_children == 0)?;
        Some(Item {
            path: join(&self.path, &child.name),
            token: stat.czxid,
            data: child.data.unwrap_or_default(),
        })
    }

    /// Returns the first item. If there is none, waits for one change of the queue.
    async fn next(&self, deadline: Option<Instant>, if_missing: IfMissing) -> Result<Next> {
        let next = async {
            let changed = match self.first(Consistency::Linearizable, if_missing).await? {
                (Some(item), _) => return Ok(Next::Item(item)),
                (None, changed) => changed,
            };
            if until(deadline, wait_for_event(changed)).await.transpose()?.is_none() {
                return Ok(Next::TimedOut);
            }
            // The member that has reported the change also has it.
            Ok(self.first(Consistency::Session, if_missing).await?.0.map_or(Next::Missed, Next::Item))
        };
        // A read may outlast the deadline, so that a short one still finds an item. A reconnect may not.
        let suspended = async {
            sleep_until(deadline?).await;
            self.client.state().wait_for(|state| *state == SessionState::Suspended).await.ok().map(drop)
        };
        tokio::select! {
            biased;
            next = next => next,
            Some(()) = suspended => Ok(Next::TimedOut),
        }
    }

    /// Returns the first item that this client may read, and a watch on the queue.
    async fn first(
        &self,
        consistency: Consistency,
        if_missing: IfMissing,
    ) -> Result<(Option<Item>, OneShot)> {
        let mut limit = 1u32;
        loop {
            let list = || {
                let page = self.client.list(&self.path).after(ITEM).limit(limit);
                page.with_stat().with_data().consistency(consistency)
            };
            let (list, changed) = watch_children(&self.client, &self.path, list).await?;
            let list = match (list, if_missing) {
                (Some(list), _) => list,
                (None, IfMissing::Wait) => return Ok((None, changed)),
                (None, IfMissing::Create) => {
                    self.client.ensure_path(&self.path).await?;
                    continue;
                }
            };
            for child in list.children {
                if !child.name.starts_with(ITEM) {
                    return Ok((None, changed));
                }
                if let Some(item) = self.item(child) {
                    return Ok((Some(item), changed));
                }
            }
            if !list.more {
                return Ok((None, changed));
            }
            limit = limit.saturating_mul(4);
        }
    }
}

/// What a call does if the queue's node does not exist. A client that only peeks may lack the right to create it.
#[derive(Clone, Copy)]
enum IfMissing {
    Wait,
    Create,
}

/// The outcome of one wait for an item.
enum Next {
    Item(Item),
    /// The queue has changed, but is empty.
    Missed,
    TimedOut,
}

fn has_passed(deadline: Option<Instant>) -> bool {
    deadline.is_some_and(|deadline| Instant::now() >= deadline)
}

async fn until<T>(deadline: Option<Instant>, wait: impl Future<Output = T>) -> Option<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, wait).await.ok(),
        None => Some(wait.await),
    }
}
