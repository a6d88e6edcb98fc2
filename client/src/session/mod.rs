//! The client side of a session: a background task that owns the gRPC stream to a cluster member, and the
//! handle through which callers reach that task.
//!
//! - [`requests`]: outstanding requests in call order, kept for resending after a reconnect;
//! - [`watches`]: the registered watches, and how far each has got in the event stream;
//! - [`task`]: connects, sends, receives, keeps the session alive, and resumes it on another member;
//! - [`heartbeats`]: the heartbeats in flight, and the session's deadline;
//! - [`member_search`]: decides when to leave a slow member;
//! - [`events`]: publishes the changes of the session's state;
//! - [`owner`]: owns a client's successive sessions.
//!
//! A call queues its request before it returns its future, so requests take effect in call order. The task
//! exits when the last reference to its [`Handle`] is dropped.

mod events;
mod heartbeats;
mod member_search;
mod owner;
pub(crate) mod requests;
pub(crate) mod task;
pub(crate) mod watches;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

use arc_swap::ArcSwapOption;
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::{ReadResult, WriteResult};
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_proto::v1::Lease;
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use crate::connector::Connector;
use crate::credential::Credential;
use crate::error::{Error, Result};
use crate::failover::Failover;
use crate::sync::locked;
pub use events::SessionEvent;
pub(crate) use owner::SessionOwner;
pub(crate) use task::open;
use watches::WatchSender;

/// The state of a session, as this client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionState {
    /// Attached to a member.
    Connected,
    /// Reconnecting. Requests are queued. Locks are still held, but may be lost at the session's deadline, so
    /// pause any work that relies on them.
    Suspended,
    /// The session has expired: either the cluster ended it, or its deadline passed without a heartbeat
    /// response. In the second case the cluster may keep the session a little longer. Until then its
    /// ephemeral nodes remain, and its writes in flight may still be applied.
    ///
    /// A session also ends in this state if its credentials are rejected, or if a recipe may no longer delete
    /// its own node. [`crate::Client::ended`] returns the reason.
    Expired,
    /// The client was closed.
    Closed,
}

impl SessionState {
    /// Returns whether the session has expired or was closed.
    pub fn is_over(self) -> bool {
        matches!(self, SessionState::Expired | SessionState::Closed)
    }
}

/// The response to one request.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) zxid: Zxid,
    pub(crate) outcome: Outcome,
}

/// The result of a successful write or read.
#[derive(Debug)]
pub(crate) enum Outcome {
    Write(WriteResult),
    Read(ReadResult),
}

/// Delivers a response to the caller.
pub(crate) type Responder = oneshot::Sender<Result<Response>>;

/// A request from a caller to the session task, with the channel for its response.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) kind: JobKind,
    pub(crate) respond: Responder,
}

#[derive(Debug)]
pub(crate) enum JobKind {
    Write(Operation),
    /// A write that deletes a recipe's node. It is repeated for as long as it is rejected with a retryable error.
    Cleanup(Operation, OnDenial),
    /// A read, with the sending end of the watch that it registers, if any.
    Read(ReadRequest, Consistency, ReadOrder, Option<WatchSender>),
    Auth(Credential),
    Close,
}

/// What happens if the session lacks the permission for a cleanup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnDenial {
    /// The caller gets the error.
    Report,
    /// The session is closed, which deletes its ephemeral nodes.
    CloseSession,
}

/// Whether a read that is retried after a reconnect may see later writes of its own session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadOrder {
    /// The read must not see writes that the session sent after it. If a reconnect interrupts the read and
    /// such a write has already been applied, the read fails with [`Error::Overtaken`] instead of being
    /// retried.
    Strict,
    /// The read may see writes that the session sent after it. This is safe if the caller awaits the read
    /// before sending anything else, because any such write then comes from a concurrent task.
    Relaxed,
}

/// A message from a watch's listener to the session task.
#[derive(Debug)]
pub(crate) enum Control {
    /// Removes the watch with this key, because the application has dropped the watch's receiver.
    Remove(u64),
    /// Resumes the watch with this key, which was paused because its event queue was full. The listener has
    /// emptied the queue and now needs the events that it missed.
    Resume(u64),
    /// Requests [`watches::Watches::is_current`] for the watch with this key.
    IsCurrent(u64, Zxid, oneshot::Sender<bool>),
    /// Requests [`watches::Watches::since`] for the watch with this key.
    Position(u64, oneshot::Sender<Option<quorate_core::id::Position>>),
}

/// Session properties that the task publishes to the handles.
#[derive(Default)]
pub(crate) struct SharedState {
    pub(crate) session: AtomicU64,
    pub(crate) timeout_ms: AtomicU64,
    pub(crate) member: AtomicU64,
    pub(crate) last_zxid: AtomicU64,
    watch_keys: AtomicU64,
    pub(crate) ended: OnceLock<Error>,
    /// Names the session if it has ended for this client, but may still exist in the cluster.
    unconfirmed: OnceLock<Lease>,
    /// Set while members reject the credential with which the session tries to reconnect.
    pub(crate) rejection: ArcSwapOption<Error>,
    /// Set before a close is sent, because the cluster frees the session's locks before it responds.
    pub(crate) closing: OnceLock<()>,
    /// Has a receiver for each managed instance that this session may still own.
    pub(crate) instances: watch::Sender<()>,
    pub(crate) lines: crate::recipes::Lines,
    /// The credentials that members have last accepted.
    credentials: Mutex<Vec<Credential>>,
}

/// Omits the session's password and credentials.
impl fmt::Debug for SharedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("SharedState");
        fields.field("session", &self.session).field("ended", &self.ended).finish_non_exhaustive()
    }
}

impl SharedState {
    fn set_credentials(&self, credentials: &[Credential]) {
        *locked(&self.credentials) = credentials.to_vec();
    }
}

/// A handle to the session task. The task ends when the last reference to the handle is dropped.
#[derive(Debug)]
pub(crate) struct Handle {
    jobs: mpsc::Sender<Job>,
    pub(crate) control: mpsc::UnboundedSender<Control>,
    pub(crate) state: watch::Receiver<SessionState>,
    events: broadcast::Receiver<SessionState>,
    pub(crate) deadline: watch::Receiver<Instant>,
    pub(crate) shared: Arc<SharedState>,
    connector: Connector,
    /// The runtime that the session task runs on.
    pub(crate) runtime: tokio::runtime::Handle,
}

impl Handle {
    /// Queues a request after all earlier ones, and returns the receiver for its response.
    pub(crate) fn submit(&self, kind: JobKind) -> oneshot::Receiver<Result<Response>> {
        let (respond, receiver) = oneshot::channel();
        match self.jobs.try_send(Job { kind, respond }) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(job)) => {
                let limit = self.jobs.max_capacity();
                // The receiver is still in scope, so this send cannot fail.
                let _ = job.respond.send(Err(Error::TooManyRequests { limit }));
            }
            Err(mpsc::error::TrySendError::Closed(job)) => {
                let _ = job.respond.send(Err(self.ended()));
            }
        }
        receiver
    }

    /// Queues a cleanup write and returns its receiver. `Drop` implementations use this to delete their
    /// node. If the queue is full, a spawned task waits for capacity, because the node would otherwise remain
    /// until the session ends. There is at most one such task per dropped value.
    pub(crate) fn submit_cleanup(
        &self,
        operation: Operation,
        on_denial: OnDenial,
    ) -> oneshot::Receiver<Result<Response>> {
        let (respond, receiver) = oneshot::channel();
        match self.jobs.try_send(Job { kind: JobKind::Cleanup(operation, on_denial), respond }) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Closed(job)) => drop(job.respond.send(Err(self.ended()))),
            Err(mpsc::error::TrySendError::Full(job)) => {
                let jobs = self.jobs.clone();
                let shared = self.shared.clone();
                // The spawned task waits at most until the session ends. The cluster then deletes the
                // ephemeral node anyway.
                self.runtime.spawn(async move {
                    if let (Err(unsent), Some(error)) = (jobs.send(job).await, shared.ended.get()) {
                        drop(unsent.0.respond.send(Err(error.clone())));
                    }
                });
            }
        }
        receiver
    }

    /// Returns the reason why the session ended, or [`Error::Closed`] if the task's runtime shut down before
    /// it recorded one.
    pub(crate) fn ended(&self) -> Error {
        self.shared.ended.get().cloned().unwrap_or(Error::Closed)
    }

    /// Returns a `Failover`, for calls that do not go through the session's stream.
    pub(crate) fn failover(&self) -> Failover {
        self.connector.failover()
    }

    /// Returns whether `error` says that members have had no capacity for a replacement session.
    pub(crate) fn lacks_capacity(&self, error: &Error) -> bool {
        matches!(error, Error::Connect(_))
            && *locked(&self.connector.last_failure) == Some(crate::ErrorKind::Overloaded)
    }

    /// Returns the configured credentials, and those added to the session since.
    pub(crate) fn credentials(&self) -> Vec<Credential> {
        locked(&self.shared.credentials).clone()
    }

    pub(crate) fn next_watch_key(&self) -> u64 {
        self.shared.watch_keys.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn session_id(&self) -> SessionId {
        SessionId(self.shared.session.load(Ordering::Relaxed))
    }
}
