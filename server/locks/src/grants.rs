//! Grants a new lease for a lock or an ephemeral node.
//!
//! If a call has a request id, its retries use the same session, on any member. An interrupted call therefore leaves the
//! session open, and it expires unless a retry continues. Without an id, the session is closed at once.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use quorate_coordination::connection::{Connection, Opened};
use quorate_coordination::inbox::Incoming;
use quorate_coordination::restore_grace::too_early_for_locks;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::{CloseReason, Create, Operation, RequestId};
use quorate_core::tree::znode::Stat;
use tokio::time::{Instant, sleep_until, timeout};

use super::contenders::{Contender, lost};
use crate::changes::EVENTS_MAX;
use crate::{CallerSession, Changes, Committer, LeaseKey, Locks, RENEWALS_PER_TTL};

/// How long a caller that has given up waits for its session to close. Afterwards the session is left to expire.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A caller's request for a lease.
pub struct NewLease<'a> {
    /// The member's locks.
    pub locks: &'a Locks,
    /// How long the lease lasts without a renewal.
    pub ttl_ms: u32,
    /// Makes the call safe to retry.
    pub request: Option<RequestId>,
    /// The caller's identities.
    pub identities: &'a [Identity],
}

/// A new lease.
pub struct Granted {
    /// Its session.
    pub key: LeaseKey,
    /// The node for which it was granted.
    pub path: String,
    /// The zxid that created this node.
    pub token: Zxid,
    /// Its TTL.
    pub ttl_ms: u32,
}

/// How a caller waits for a lock.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    /// For how long. `None` waits until the call is cancelled.
    pub limit_ms: Option<u32>,
    /// What it does if the lock's node is deleted meanwhile.
    pub if_deleted: IfDeleted,
}

/// What a waiting caller does when the node of its whole queue is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfDeleted {
    /// The call fails.
    Fail,
    /// The caller creates the node, and joins the new queue.
    Rejoin,
}

impl NewLease<'_> {
    /// Creates an ephemeral node, and returns its lease and stat.
    pub async fn create(self, create: Create) -> Result<(Granted, Stat), Error> {
        let operation = Operation::Create(create);
        if let Some(left) = self.locks.coordinator().sessions().restore_delay_of(&operation) {
            return Err(too_early_for_locks(left));
        }
        let sessions = self.locks.sessions();
        let (opened, guard) = sessions.open(self.ttl_ms, self.request.as_ref(), self.identities).await?;
        let has_created =
            matches!(opened, Opened::Earlier((session, _)) if sessions.earlier_write(session).is_some());
        let mut connection = sessions.connect(opened, self.ttl_ms, self.identities).await?;
        let lease = self.lease(&connection);
        // A retry must neither create a second node, nor undo the deletion of the first.
        if !has_created && lease.nodes().is_empty() {
            let outcome = Committer(self.locks.coordinator())
                .write(self.identities, Some(&mut connection), &operation, None)
                .await;
            lease.close_if_rejected(&mut connection, outcome).await?;
        }
        let deleted = || Error::new(ErrorKind::SessionExpired, "the node was created, but has been deleted");
        let (path, stat) = lease.nodes().pop().ok_or_else(deleted)?;
        guard.disarm();
        let ttl_ms = connection.attachment.timeout_ms;
        Ok((Granted { key: lease.key(), path, token: stat.czxid, ttl_ms }, stat))
    }

    /// Joins the queue of the lock at `path`. With `wait`, returns only once the caller holds the lock.
    ///
    /// # Errors
    /// `NodeExists` if the wait reaches its limit.
    pub async fn acquire(
        self,
        path: &str,
        data: Option<Bytes>,
        wait: Option<Wait>,
    ) -> Result<Granted, Error> {
        let limit = wait.and_then(|wait| wait.limit_ms).map(|limit| Duration::from_millis(limit.into()));
        let deadline = limit.map(|limit| Instant::now() + limit);
        self.locks.coordinator().limits().validate_path(path)?;
        let sessions = self.locks.sessions();
        let (opened, guard) = sessions.open(self.ttl_ms, self.request.as_ref(), self.identities).await?;
        let mut connection = sessions.connect(opened, self.ttl_ms, self.identities).await?;
        let lease = self.lease(&connection);
        // A retry must not undo the deletion of the first attempt's contender.
        if let Some(token) = sessions.earlier_write(lease.session)
            && lease.contender(path).is_none()
            && !wait.is_some_and(|wait| lease.may_rejoin(path, token, wait))
        {
            if lease.nodes().is_empty() {
                lease.close(&mut connection).await;
            }
            return Err(lost());
        }
        let contender = loop {
            let joined = lease.join_queue(&mut connection, path, data.clone()).await;
            let contender = lease.close_if_rejected(&mut connection, joined).await?;
            let Some(wait) = wait else { break contender };
            if lease.wait_for_lock(&mut connection, &contender, deadline).await? {
                lease.close_if_rejected(&mut connection, lease.check_may_take(path)).await?;
                // The last confirmed heartbeat may be old, but the response promises a whole TTL.
                lease.keep_alive().await?;
                if !lease.owns(&contender.path) {
                    return Err(lost());
                }
                break contender;
            }
            // The contender still exists, so the wait has reached its limit.
            if lease.owns(&contender.path) {
                if lease.close(&mut connection).await {
                    guard.disarm();
                }
                let detail = match lease.restore_delay() {
                    Some(_) => {
                        format!("the cluster was restored, and an earlier lease may still hold {path}")
                    }
                    None => format!("another client holds {path}; timed out waiting for it to be released"),
                };
                return Err(Error::new(ErrorKind::NodeExists, detail));
            }
            // The contender was deleted, alone or with its queue.
            if !lease.may_rejoin(path, contender.token, wait) {
                let queue = self.locks.stat(path);
                let error = if queue.is_none() { Error::new(ErrorKind::NoNode, path) } else { lost() };
                return lease.close_if_rejected(&mut connection, Err(error)).await;
            }
        };
        guard.disarm();
        let ttl_ms = connection.attachment.timeout_ms;
        Ok(Granted { key: lease.key(), path: contender.path, token: contender.token, ttl_ms })
    }

    fn lease(&self, Connection { attachment, .. }: &Connection) -> CallerSession<'_> {
        CallerSession::new(self.locks, (attachment.session, attachment.password), self.identities)
    }
}

impl CallerSession<'_> {
    /// Returns whether a caller whose contender with this `token` was deleted joins the queue again.
    fn may_rejoin(&self, path: &str, token: Zxid, wait: Wait) -> bool {
        // An operator who deletes only this contender wants it out of the queue.
        let is_same_queue = self.locks.stat(path).is_some_and(|queue| queue.czxid <= token);
        wait.if_deleted == IfDeleted::Rejoin && !is_same_queue
    }

    /// Waits until `contender` holds its lock, and sends heartbeats meanwhile. Returns false if the deadline passes first,
    /// or the contender is deleted.
    async fn wait_for_lock(
        &self,
        connection: &mut Connection,
        contender: &Contender,
        deadline: Option<Instant>,
    ) -> Result<bool, Error> {
        let ttl = Duration::from_millis(connection.attachment.timeout_ms.into());
        let mut heartbeat_at = Instant::now() + ttl / RENEWALS_PER_TTL;
        let own_changes = self.coordinator().local().own_changes(self.session);
        loop {
            let mut own_change = pin!(own_changes.notified());
            let mut changes = Changes::new(self.coordinator(), self.identities);
            let grace_ends_at = self.restore_delay().map(|delay| Instant::now() + delay);
            if grace_ends_at.is_none() && self.is_holder(contender, &mut changes)? {
                return Ok(true);
            }
            if !self.owns(&contender.path) || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Ok(false);
            }
            changes.check_complete()?;
            let wake_at = grace_ends_at.into_iter().chain(deadline).min();
            // A heartbeat is no reason to read the queue again.
            loop {
                tokio::select! {
                    biased;
                    // This fails when a retry takes the session over.
                    taken = connection.outbox.take(EVENTS_MAX) => drop(taken?),
                    changed = changes.next() => break drop(changed?),
                    () = &mut own_change => break,
                    () = sleep_until(wake_at.unwrap_or(heartbeat_at)), if wake_at.is_some() => break,
                    () = sleep_until(heartbeat_at) => {
                        heartbeat_at = Instant::now() + ttl / RENEWALS_PER_TTL;
                        // The outbox reports why a connection has ended.
                        let _ = connection.inbox.send(Incoming::Heartbeat { sequence: 0 }).await;
                    }
                }
            }
        }
    }

    /// Closes the session after an error that no retry changes, so that a caller that polls keeps its quota of sessions.
    async fn close_if_rejected<T>(
        &self,
        connection: &mut Connection,
        outcome: Result<T, Error>,
    ) -> Result<T, Error> {
        if outcome.as_ref().is_err_and(|error| !error.kind.recovery().is_transient()) {
            self.close(connection).await;
        }
        outcome
    }

    /// Closes the session, unless a retry has taken it over. Returns whether the close has succeeded in time.
    async fn close(&self, connection: &mut Connection) -> bool {
        let close = Operation::CloseSession { session: self.session, reason: CloseReason::ByOwner };
        let write =
            Committer(self.locks.coordinator()).write(self.identities, Some(connection), &close, None);
        matches!(timeout(CLOSE_TIMEOUT, write).await, Ok(Ok(_)))
    }
}
