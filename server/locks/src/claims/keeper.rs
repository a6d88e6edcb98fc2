//! The steps that all kinds of claims share, and the simplest kind: an ephemeral node.
//!
//! A keeper never cancels a write, because it would not learn of the nodes that the write creates. It reads the client's
//! intent between its steps.

use std::sync::Arc;

use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::command::{Create, Operation};
use quorate_runtime::backoff::Backoff;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::{Charge, Claim, ClaimState, Extension, Intent, Node, Notice, Stream, Subject, Update};
use crate::contenders::deletion;
use crate::{CallerSession, Committer, Written};

/// The maximum number of nodes that one transaction deletes.
const BATCH_MAX: usize = 256;

/// Keeps one claim, from its request to its last notice.
pub struct Keeper<E: Extension> {
    pub stream: Arc<Stream<E>>,
    pub identities: Arc<[Identity]>,
    /// The claim's node, once it was created. It may have been deleted since.
    pub node: Option<Node>,
    /// Whether the client may have received a notice, and so may rely on the claim.
    pub is_announced: bool,
    xid: u64,
    updates: watch::Receiver<Update<E>>,
    access_changes: watch::Receiver<()>,
    /// The earlier claim on the same path, if the client was releasing one.
    predecessor: Option<watch::Sender<Update<E>>>,
    charge: Charge,
    /// The latest notice, which is not sent twice.
    posted: Option<Notice<E::Status>>,
    /// When the claim is revoked, unless the client regains its rights first.
    revoke_at: Option<Instant>,
}

impl<E: Extension> Keeper<E> {
    pub(super) fn new(
        stream: Arc<Stream<E>>,
        xid: u64,
        identities: &[Identity],
        updates: watch::Receiver<Update<E>>,
        claim: &Claim<E>,
        adopted: Option<Node>,
        charge: Charge,
    ) -> Keeper<E> {
        let predecessor =
            claim.subject.exclusive_path().and_then(|path| stream.table.lock().releases.get(&path).cloned());
        Keeper {
            identities: identities.into(),
            node: adopted.or_else(|| claim.known.clone()),
            is_announced: claim.known.is_some(),
            xid,
            updates,
            access_changes: stream.locks.coordinator().authorizer().access_changes(),
            predecessor,
            charge,
            posted: None,
            // A new timer on each stream would let a client that keeps reconnecting keep its claim.
            revoke_at: claim.was_denied.then(Instant::now),
            stream,
        }
    }

    pub(super) async fn run(mut self, subject: Subject<E>) {
        let path = subject.exclusive_path();
        // The path is free only once the predecessor's keeper has deleted its node.
        if let Some(predecessor) = self.predecessor.take().filter(|_| self.node.is_none()) {
            predecessor.closed().await;
        }
        // Boxed, so that each claim takes only the memory of its own kind.
        let outcome = match subject {
            Subject::Lock(claim) => Box::pin(self.keep_lock(claim)).await,
            Subject::Item(queue) => Box::pin(self.keep_item(queue)).await,
            Subject::Node(claim) => Box::pin(self.keep_node(claim)).await,
            Subject::Other(subject) => Box::pin(E::keep(&mut self, subject)).await,
        };
        Box::pin(self.delete(Vec::from_iter(self.node.clone()))).await;
        let Keeper { stream, xid, node, updates, .. } = self;
        stream
            .post(xid, Notice { state: ClaimState::Ended, node, error: outcome.err(), ..Notice::default() });
        // Closing the channel lets a later claim on the same path start.
        drop(updates);
        let releases = &mut stream.table.lock().releases;
        if let Some(path) = path.filter(|path| releases.get(path).is_some_and(watch::Sender::is_closed)) {
            releases.remove(&path);
        }
    }

    async fn keep_node(&mut self, create: Create) -> Result<(), Error> {
        let operation = Operation::Create(create);
        // The application may use the node as a lock.
        while self.should_create()
            && let Some(left) = self.stream.coordinator.sessions().restore_delay_of(&operation)
        {
            Box::pin(self.wait(tokio::time::sleep(left), None)).await;
        }
        if self.should_create() {
            let written =
                Box::pin(self.stream.committer().write(&self.identities, None, &operation, None)).await?;
            self.record_creation(written)?;
        }
        drop(operation);
        self.hold_node().await
    }

    /// Returns when the client has released the claim's node, or with an error when that was deleted.
    pub(super) async fn hold_node(&mut self) -> Result<(), Error> {
        while let (Some(node), Intent::Hold) = (self.node.clone(), self.latest().intent) {
            let changed = self.next_change(&node.path);
            if !self.owns(&node) {
                return Err(deleted(&node));
            }
            self.post(Notice::default());
            self.wait(changed, None).await;
        }
        Ok(())
    }

    /// Returns whether the claim has no node yet, and the client still wants one.
    pub fn should_create(&self) -> bool {
        self.node.is_none() && self.updates.borrow().intent == Intent::Hold
    }

    pub fn record_creation(&mut self, written: Written) -> Result<(), Error> {
        self.set_node(Node { token: written.zxid, path: written.created_path()? });
        Ok(())
    }

    pub fn set_node(&mut self, node: Node) {
        self.node = Some(node);
        self.charge.release_request();
    }

    /// Returns the client's latest update. [`Keeper::wait`] returns after a later one.
    pub fn latest(&mut self) -> Update<E> {
        self.updates.borrow_and_update().clone()
    }

    pub fn caller(&self) -> CallerSession<'_> {
        self.stream.caller(&self.identities)
    }

    pub fn owns(&self, node: &Node) -> bool {
        let stat = self.stream.locks.stat(&node.path);
        stat.is_some_and(|stat| stat.czxid == node.token && stat.ephemeral_owner == self.stream.key.0)
    }

    /// Subscribes to the next change of a node. Call this before reading the node.
    pub fn next_change(&self, path: &str) -> OwnedNotified {
        self.stream.locks.coordinator().local().next_change(path)
    }

    /// Sends the claim's state, if it has changed. A denial that lasts for a TTL revokes the claim, so that a client
    /// without rights does not block the others for good.
    pub fn post(&mut self, mut notice: Notice<E::Status>) {
        if self.is_revoked() {
            return;
        }
        if notice.error.as_ref().is_some_and(|error| error.kind == ErrorKind::NoAuth) {
            let now = Instant::now();
            if *self.revoke_at.get_or_insert(now + self.stream.ttl) <= now {
                notice.state = ClaimState::Revoked;
            }
        } else {
            self.revoke_at = None;
        }
        if self.posted.as_ref() != Some(&notice) {
            self.stream.post(self.xid, Notice { node: self.node.clone(), ..notice.clone() });
            self.posted = Some(notice);
            self.is_announced = true;
        }
    }

    /// Returns the status in the last notice.
    pub fn posted_status(&self) -> Option<&E::Status> {
        self.posted.as_ref().map(|notice| &notice.status)
    }

    fn is_revoked(&self) -> bool {
        self.posted.as_ref().is_some_and(|notice| notice.state == ClaimState::Revoked)
    }

    /// Waits for `event`, for the time `due`, or for a change of the client's update or rights.
    pub async fn wait(&mut self, event: impl Future<Output = ()>, due: Option<Instant>) {
        let revoke_at = self.revoke_at.filter(|_| self.posted.is_some() && !self.is_revoked());
        let due = due.into_iter().chain(revoke_at).min();
        tokio::select! {
            biased;
            () = event => {}
            Ok(()) = self.updates.changed() => {}
            Ok(()) = self.access_changes.changed() => {}
            () = async { sleep_until(due.unwrap_or_else(Instant::now)).await }, if due.is_some() => {}
        }
    }

    /// Returns once `nodes` are gone. The first two are deleted in one transaction.
    pub async fn delete(&self, mut nodes: Vec<Node>) {
        // Each deletion takes two operations: a guard and the delete.
        let batch = (self.stream.locks.coordinator().limits().transaction_operations / 2).clamp(1, BATCH_MAX);
        let mut identities = self.identities.to_vec();
        let mut has_cleanup_identity = false;
        let mut backoff = Backoff::default();
        while !nodes.is_empty() {
            let batch = batch.min(nodes.len());
            let owned = nodes[..batch].iter().filter(|node| self.owns(node));
            let operations = Vec::from_iter(owned.flat_map(|node| deletion(node.path.clone(), node.token)));
            if operations.is_empty() {
                nodes.drain(..batch);
                continue;
            }
            match self.stream.committer().write(&identities, None, &Operation::Multi(operations), None).await
            {
                Ok(_) => {}
                // A client needs no right to give up its own nodes, which it could also do by ending its session.
                Err(error) if error.kind == ErrorKind::NoAuth && !has_cleanup_identity => {
                    identities.push(Identity::cleanup());
                    has_cleanup_identity = true;
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to release a claim; will retry");
                    backoff.wait().await;
                }
            }
        }
    }
}

impl<E: Extension> Stream<E> {
    pub(super) fn committer(&self) -> Committer<'_> {
        Committer(&self.coordinator)
    }

    /// Waits for `event`. If the member becomes stale first, ends the stream, because the member would not see a waiter's
    /// turn.
    pub(super) async fn while_current(&self, event: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = event => {}
            reason = self.locks.coordinator().availability().until_stale() => {
                self.outbox.close(reason.into());
                std::future::pending().await
            }
        }
    }

    /// Returns the stream's session, for a caller with these `identities`.
    pub fn caller<'a>(&'a self, identities: &'a [Identity]) -> CallerSession<'a> {
        CallerSession {
            stream: Some(self.committer()),
            ..CallerSession::new(&self.locks, self.key, identities)
        }
    }
}

/// Returns the reason for the end of a claim whose node another client has deleted.
pub(super) fn deleted(node: &Node) -> Error {
    Error::new(ErrorKind::NoNode, format!("{} was deleted", node.path))
}

/// Waits for one of `signals`, and for ever if there is none.
pub(super) async fn any_of(signals: Vec<OwnedNotified>) {
    if FuturesUnordered::from_iter(signals).next().await.is_none() {
        std::future::pending().await
    }
}
