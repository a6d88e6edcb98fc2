//! A contender: an ephemeral sequential node that represents a client in the wait queue of a lock or
//! election.
//!
//! Invariants:
//! - the sequence number in a contender's name gives its queue position, also among contenders from ZooKeeper
//!   recipes;
//! - the fencing token is the czxid of the contender's node, so later contenders have higher tokens;
//! - a contender that is first stays first for as long as its node exists;
//! - new contenders join at the end, so a contender's predecessors only decrease. When its last predecessor
//!   is deleted, the contender is first, provided that its own node still exists;
//! - dropping a contender, or the future that creates one, deletes its node.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{CONTENDER, queue_number};
use quorate_core::operations::contenders;
use quorate_core::operations::reply::Child;
use quorate_core::operations::request::Consistency;
use quorate_core::tree::path::join;
use quorate_core::tree::znode::{CreateMode, Stat};
use quorate_core::watches::change::EventKind;

use super::resumable::Resumable;
use super::retries::Retries;
use super::{child_path, nearest};
use crate::calls::{Children, Created, ListCall};
use crate::client::Client;
use crate::error::{Error, Result, if_exists, rejected};
use crate::failover::Backoff;
use crate::pending::Pending;
use crate::session::{Hold, Holding, OnDenial};
use crate::watch::{NodeEvent, OneShot};

/// A pending `exists` request with a one-shot watch.
type Watched = Pending<(Option<Stat>, OneShot)>;

/// A client's node in a wait queue. Dropping it deletes the node.
#[derive(Debug)]
pub(super) struct Contender {
    client: Client,
    parent: String,
    created: Created,
    is_deleted: AtomicBool,
    /// Stops the client's writes if the session ends first.
    pub(super) hold: Hold,
    loss_watch: Resumable<Error>,
    loss: OnceLock<Error>,
}

impl Contender {
    /// Joins the wait queue of a lock or election by creating an ephemeral sequential node under `parent`.
    /// Creates `parent` and its ancestors if they are missing.
    pub(super) async fn join(client: &Client, parent: &str, data: Bytes) -> Result<Contender> {
        let mut retries = Retries::new("cannot join the queue yet", parent);
        loop {
            match Contender::try_join(client, parent, data.clone()).await {
                Err(error @ Error::Refused { .. }) if error.kind() == ErrorKind::Unavailable => {
                    retries.wait_after(error, false).await?
                }
                outcome => return outcome,
            }
        }
    }

    /// Like [`Contender::join`], but fails with `Unavailable` while a restored cluster waits for earlier holders.
    pub(super) async fn try_join(client: &Client, parent: &str, data: Bytes) -> Result<Contender> {
        let client = &client.attached().await?;
        loop {
            match if_exists(Contender::create(client, parent, CONTENDER, data.clone()).await)? {
                Some(contender) => return Ok(contender),
                None => client.ensure_node(parent, CreateMode::LOCK).await?,
            }
        }
    }

    /// Creates an ephemeral sequential child of `parent` whose name starts with `prefix`.
    pub(super) async fn create(
        client: &Client,
        parent: &str,
        prefix: &str,
        data: Bytes,
    ) -> Result<Contender> {
        let client = client.attached().await?;
        let hold = client.session.hold(Holding::Guard);
        let create = client.create(&child_path(parent, prefix)?, data).mode(CreateMode::EphemeralSequential);
        let created =
            PendingCreate { client: client.clone(), pending: Some(create.send()) }.await_created().await?;
        Ok(Contender {
            client,
            hold,
            parent: parent.into(),
            created,
            is_deleted: false.into(),
            loss_watch: Resumable::default(),
            loss: OnceLock::new(),
        })
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn path(&self) -> &str {
        &self.created.path
    }

    pub(super) fn token(&self) -> Zxid {
        self.created.stat.czxid
    }

    pub(super) fn name(&self) -> &str {
        self.created.path.rsplit('/').next().expect("a path has a last element")
    }

    /// Returns the names of the nodes that are ahead of this one in the wait queue, in queue order.
    ///
    /// The read need not be linearizable: a member that has this contender's node also has all earlier ones.
    async fn before(&self) -> Result<Vec<String>> {
        let queue = self.client.list(&self.parent).consistency(Consistency::Session).into_future();
        let check_own_node = self.check_own_node();
        let queue = queue.await?;
        check_own_node.await?;
        let own = self.number()?;
        let queue = contenders::in_order(queue.children, |child: &Child| &child.name);
        Ok(queue.into_iter().take_while(|(number, _)| *number < own).map(|(_, child)| child.name).collect())
    }

    /// Returns the names of the nodes directly ahead of this one in the wait queue, in queue order: at least
    /// two, unless fewer exist. The read requests are issued immediately, before the future is polled.
    pub(super) fn nearest(&self) -> impl Future<Output = Result<Vec<String>>> {
        self.ahead(2)
    }

    /// Like [`Contender::nearest`], but returns at least `count` names, unless fewer exist.
    pub(super) fn ahead(&self, count: u32) -> impl Future<Output = Result<Vec<String>>> {
        let pending =
            self.number().map(|own| (own, nearest::list_pages(&self.client, &self.parent, own, count)));
        let check_own_node = self.check_own_node();
        async move {
            let (own, lists) = pending?;
            let lists = lists.await?;
            check_own_node.await?;
            if let Some(before) = nearest::predecessors_in(&lists, own, count) {
                return Ok(before);
            }
            self.before().await
        }
    }

    /// Issues a read that checks that this client's node in the wait queue still exists, with the same czxid.
    /// Call this after listing the queue, because finding the node's name in the list is not enough. If the
    /// parent node was recreated, another client's node may have that name.
    pub(super) fn check_own_node(&self) -> impl Future<Output = Result<()>> {
        let own = self.client.exists(self.path()).consistency(Consistency::Session).into_future();
        async move {
            let is_own = own.await?.is_some_and(|stat| stat.czxid == self.token());
            is_own.then_some(()).ok_or_else(|| lost(self.token()))
        }
    }

    /// Returns whether the node of the whole wait queue was deleted after this contender joined.
    pub(super) async fn is_queue_deleted(&self) -> Result<bool> {
        let parent = self.client.exists(&self.parent).consistency(Consistency::Session).await?;
        Ok(parent.is_none_or(|stat| stat.czxid > self.token()))
    }

    /// Waits until this contender is first in the wait queue, and therefore holds the lock or leadership.
    ///
    /// To make the lock handover fast, a contender with several predecessors watches the one two places
    /// ahead. When that node is deleted, the contender reads the queue, usually finds that only the lock
    /// holder is still ahead, and watches the holder. It can then take over as soon as the holder's node is
    /// deleted, without another read.
    pub(super) async fn wait_until_first(&self) -> Result<()> {
        let mut likely_holder: Option<String> = None;
        loop {
            // Pipeline the reads: queue all of them before awaiting any.
            let before = self.nearest();
            let watch = |holder: &str| (self.watched(holder), self.watched(self.name()));
            let likely = likely_holder.take().map(|name| (watch(&name), name));
            match &before.await?[..] {
                [] => return Ok(()),
                [holder] => {
                    let likely = likely.filter(|(_, name)| name == holder);
                    let (of_holder, own) = likely.map_or_else(|| watch(holder), |(watched, _)| watched);
                    if self.outlives(holder, of_holder, own).await? {
                        return Ok(());
                    }
                }
                [.., last_but_one, last] => {
                    drop(likely);
                    self.wait_for_deletion(last_but_one).await?;
                    likely_holder = Some(last.clone());
                }
            }
        }
    }

    /// Waits until `holder`, the only predecessor, is deleted. Returns whether this contender's node provably
    /// still exists; if not, the queue must be read again.
    ///
    /// Events arrive in order, so a silent watch on the own node proves that, once the transaction that deleted
    /// the holder is complete. After a pause of this process the event may be old, so the session must be certain
    /// to be alive too.
    async fn outlives(&self, holder: &str, of_holder: Watched, own: Watched) -> Result<bool> {
        let (stat, own_change) = own.await?;
        if stat.is_none_or(|stat| stat.czxid != self.token()) {
            return Ok(false);
        }
        let Some(deleted_at) = self.wait_for_deletion_with(of_holder, holder).await? else {
            return Ok(false);
        };
        Ok(own_change.is_unchanged_through(deleted_at).await && !self.client.session.remaining().is_zero())
    }

    /// Waits until one of the predecessors called `names` has been deleted.
    pub(super) async fn wait_for_any_deletion(&self, names: &[String]) -> Result<()> {
        let mut waits: FuturesUnordered<_> = names.iter().map(|name| self.wait_for_deletion(name)).collect();
        waits.next().await.unwrap_or(Ok(()))
    }

    pub(super) fn number(&self) -> Result<u32> {
        queue_number(self.name()).ok_or_else(|| lost(self.token()))
    }

    /// Waits until the predecessor called `name` has been deleted.
    pub(super) async fn wait_for_deletion(&self, name: &str) -> Result<()> {
        self.wait_for_deletion_with(self.watched(name), name).await.map(drop)
    }

    /// Returns the zxid of the deletion, if an event has reported it.
    async fn wait_for_deletion_with(&self, mut watched: Watched, name: &str) -> Result<Option<Zxid>> {
        loop {
            let (stat, changed) = watched.await?;
            // If the queue was deleted and recreated, the name may now belong to a later contender.
            if stat.is_none_or(|stat| stat.czxid >= self.token()) {
                return Ok(None);
            }
            if let Some(event) = wait_for_event(changed).await?.filter(is_deletion) {
                return Ok(Some(event.position.zxid));
            }
            watched = self.watched(name);
        }
    }

    fn watched(&self, name: &str) -> Watched {
        let path = join(&self.parent, name);
        self.client.exists(&path).consistency(Consistency::Session).and_watch().into_future()
    }

    /// Waits until this contender's node is deleted or the session ends, and returns the reason.
    pub(super) async fn lost(&self) -> Error {
        if let Some(error) = self.loss.get() {
            return error.clone();
        }
        let start = || wait_for_loss(self.client.clone(), self.path().to_owned(), self.token());
        let error = self.loss_watch.run(start).await.output;
        // A denial can pass, so the next call checks again.
        if error.kind() != ErrorKind::NoAuth {
            self.loss.get_or_init(|| error.clone());
        }
        error
    }

    /// Sets the data of this contender's node, provided that it still exists.
    pub(super) async fn proclaim(&self, value: Bytes) -> Result<()> {
        let transaction = self.client.transaction().guard_created(self.path(), self.token());
        transaction.set(self.path(), value).await.map(drop)
    }

    /// Queues the same deletion as dropping does, and returns a future for its result.
    pub(super) fn delete(&self) -> Pending<()> {
        self.is_deleted.store(true, Ordering::Relaxed);
        self.hold.release();
        self.client.clean_up(self.path(), self.token(), OnDenial::CloseSession)
    }

    /// Deletes this client's node from the wait queue, and waits for the response. Succeeds if the node is
    /// already deleted. If another client has since created a node with the same name, that node is not
    /// deleted.
    pub(super) async fn leave(mut self) -> Result<()> {
        self.client.delete_own(self.path(), self.token()).await?;
        *self.is_deleted.get_mut() = true;
        Ok(())
    }
}

impl Drop for Contender {
    fn drop(&mut self) {
        if !*self.is_deleted.get_mut() {
            self.client.queue_delete_own(&self.created.path, self.token());
        }
    }
}

/// An in-flight request that creates a client's node in the wait queue of a lock or election. If this value
/// is dropped before the response arrives, a background task waits for the response and deletes the node.
struct PendingCreate {
    client: Client,
    pending: Option<Pending<Created>>,
}

impl PendingCreate {
    async fn await_created(mut self) -> Result<Created> {
        let pending = self.pending.as_mut().expect("the future is present until it completes");
        let created = pending.await;
        self.pending = None;
        created
    }
}

impl Drop for PendingCreate {
    fn drop(&mut self) {
        let Some(pending) = self.pending.take() else { return };
        let client = self.client.clone();
        // The spawned cleanup task cannot leak: it ends when the create's response arrives or the session
        // ends.
        self.client.handle.runtime.spawn(async move {
            if let Ok(created) = pending.await {
                client.queue_delete_own(&created.path, created.stat.czxid);
            }
        });
    }
}

/// Waits until the node that was created at `token` is deleted or the session ends, and returns the reason.
pub(super) async fn wait_for_loss(client: Client, path: String, token: Zxid) -> Error {
    // A recreated parent may hold another node with the same name.
    let is_own = |stat: Option<Stat>| stat.is_some_and(|stat| stat.czxid == token);
    let exists = || client.exists(&path).consistency(Consistency::Session);
    let mut backoff = Backoff::default();
    loop {
        let is_deleted = match exists().and_watch().await {
            Ok((stat, _)) if !is_own(stat) => Ok(true),
            Ok((_, changed)) => {
                wait_for_event(changed).await.map(|event| event.as_ref().is_some_and(is_deletion))
            }
            Err(error) => Err(error),
        };
        match is_deleted {
            Ok(true) => return lost(token),
            Ok(false) => {}
            // After a move to a member where the team has no watch left, the holder polls instead.
            Err(error) if error.kind() == ErrorKind::QuotaExceeded => {
                backoff.wait().await;
                if exists().await.is_ok_and(|stat| !is_own(stat)) {
                    return lost(token);
                }
            }
            // The check failed, which does not mean that the node was deleted.
            Err(error) if error.is_retryable() => backoff.wait().await,
            Err(error) => return error,
        }
    }
}

/// Watches the children of the node at `path`, or else its creation. Returns `None` with the watch if it is missing.
pub(super) async fn watch_children<'a>(
    client: &'a Client,
    path: &str,
    list: impl Fn() -> ListCall<'a>,
) -> Result<(Option<Children>, OneShot)> {
    loop {
        if let Some((children, changed)) = if_exists(list().and_watch().await)? {
            return Ok((Some(children), changed));
        }
        if let (None, created) = client.exists(path).consistency(Consistency::Session).and_watch().await? {
            return Ok((None, created));
        }
    }
}

/// Waits until a one-shot watch fires, and returns the event. Returns `None` if the watch may have
/// missed events (`WatchGap`), in which case the caller must read the node again.
///
/// # Errors
/// Fails if the session has ended.
pub(super) async fn wait_for_event(change: OneShot) -> Result<Option<NodeEvent>> {
    match change.await {
        Ok(event) => Ok(Some(event)),
        Err(error) if error.kind() == ErrorKind::WatchGap => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_deletion(event: &NodeEvent) -> bool {
    event.kind == EventKind::NodeDeleted
}

/// Unwraps the Stat that a list call returned for the child at `path`. Fails with `NoAuth` if it is `None`,
/// because the server omits the Stat of a child that the client may not read.
pub(crate) fn require_stat(path: &str, stat: Option<Stat>) -> Result<Stat> {
    stat.ok_or_else(|| rejected(Rejection::new(ErrorKind::NoAuth, format!("no READ permission on {path}"))))
}

pub(super) fn lost(token: Zxid) -> Error {
    let detail = format!(
        "the lock, leadership or queue position with fencing token {token} is lost: its node was deleted"
    );
    Error::Refused { error: Rejection::new(ErrorKind::GuardFailed, detail), zxid: token }
}
