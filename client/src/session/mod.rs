//! The client side of sessions: a background task that owns the gRPC stream to a cluster member, and the
//! handle through which callers reach that task.
//!
//! - [`task`]: sends, receives, keeps the session alive, and opens the next one;
//! - [`requests`]: outstanding requests in call order, kept for resending after a reconnect;
//! - [`watches`] and [`claims`]: what the member keeps for the stream;
//! - [`heartbeats`]: the heartbeats in flight, and the session's deadline;
//! - [`rule`]: decides when to change members, and [`members`] has the connections to them;
//! - [`succession`]: decides which session a call uses, for which it needs the [`plain_nodes`];
//! - [`events`]: publishes the changes of a session's state.
//!
//! A call queues its request before it returns its future, so requests take effect in call order. The task
//! exits when the last reference to its [`Handle`] is dropped.

pub(crate) mod claims;
mod events;
mod heartbeats;
mod members;
mod plain_nodes;
mod requests;
mod rule;
mod succession;
mod task;
pub(crate) mod watches;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::{ReadResult, WriteResult};
use quorate_core::operations::request::{Consistency, ReadRequest};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::credential::Credential;
use crate::error::{Error, Result, rejected};
use crate::failover::Failover;
use crate::options::Options;
use crate::recipes::Lines;
use crate::registry::OwnInstances;
use crate::sync::locked;
pub use events::SessionEvent;
use succession::Succession;
pub(crate) use succession::{Access, Hold, Holding, Session};
pub(crate) use task::open;
use watches::WatchSender;

/// The state of a session, as this client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionState {
    /// Attached to a member.
    Connected,
    /// Reconnecting, or opening the next session. Requests are queued. Locks are still held, but may be lost at the
    /// session's deadline, so pause any work that relies on them.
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
    /// The number of the session for which the request is meant.
    session: u64,
    scope: Scope,
}

/// What a request is tied to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The request of a pinned client, which ends with its session.
    Session,
    /// A request that ends with its session, because the application may rely on something that the session holds.
    Holdings,
    /// A request that may continue in the next session.
    Client,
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

/// A message to the task that does not wait behind requests.
#[derive(Debug)]
pub(crate) enum Control {
    /// Opens the next session, if the last one has ended.
    Open,
    /// Claims an item of the work queue at a server path.
    Claim { key: u64, session: u64, queue: String, notices: claims::NoticeSender },
    /// Releases the claim with this key.
    Release(u64),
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

/// What the task and the clones of a client share, through all their sessions.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) sessions: Succession,
    /// For calls that do not go through the session's stream.
    pub(crate) failover: Failover,
    connect_timeout: Duration,
    /// Set while members reject the credential with which the session tries to reconnect.
    pub(crate) rejection: ArcSwapOption<Error>,
    /// Why the last attempt to open the latest session has failed.
    failure: watch::Sender<Option<Rejection>>,
    /// The credentials that members have last accepted.
    credentials: Mutex<Vec<Credential>>,
    keys: AtomicU64,
    pub(crate) lines: Lines,
    pub(crate) own_instances: Arc<OwnInstances>,
}

impl Shared {
    fn new(sessions: Succession, failover: Failover, options: &Options) -> Shared {
        Shared {
            sessions,
            failover,
            connect_timeout: options.connect_timeout,
            rejection: ArcSwapOption::empty(),
            failure: watch::Sender::default(),
            credentials: Mutex::default(),
            keys: AtomicU64::new(1),
            lines: Lines::default(),
            own_instances: Arc::default(),
        }
    }
}

/// A handle to the task. The task ends when the last reference to the handle is dropped.
#[derive(Debug)]
pub(crate) struct Handle {
    jobs: mpsc::Sender<Job>,
    pub(crate) control: mpsc::UnboundedSender<Control>,
    pub(crate) shared: Arc<Shared>,
    /// The runtime that the task runs on.
    pub(crate) runtime: tokio::runtime::Handle,
}

impl Handle {
    /// Queues a request after all earlier ones, and returns the receiver for its response.
    pub(crate) fn submit(
        &self,
        kind: JobKind,
        session: &Session,
        scope: Scope,
    ) -> oneshot::Receiver<Result<Response>> {
        let (respond, receiver) = oneshot::channel();
        // The receiver is still in scope, so no response can fail.
        if let Some(error) = session.ended.get().filter(|_| scope != Scope::Client) {
            let _ = respond.send(Err(error.clone()));
            return receiver;
        }
        match self.jobs.try_send(Job { kind, respond, session: session.number, scope }) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(job)) if matches!(job.kind, JobKind::Cleanup(..)) => {
                // The node would otherwise remain until the session ends. There is one such task for each dropped guard,
                // and it ends with the client.
                let jobs = self.jobs.clone();
                self.runtime.spawn(async move { drop(jobs.send(job).await) });
            }
            Err(mpsc::error::TrySendError::Full(job)) => {
                let _ = job.respond.send(Err(Error::TooManyRequests { limit: self.jobs.max_capacity() }));
            }
            Err(mpsc::error::TrySendError::Closed(job)) => {
                let _ = job.respond.send(Err(session.ended.get().cloned().unwrap_or(Error::Closed)));
            }
        }
        receiver
    }

    pub(crate) fn send_control(&self, control: Control) {
        // If the task has ended, so has everything that the message could change.
        let _ = self.control.send(control);
    }

    /// Waits until a member has accepted `session`, for at most the connect timeout.
    pub(crate) async fn ensure_open(&self, session: &Session) -> Result<()> {
        if session.is_open() {
            return Ok(());
        }
        self.wait_until_open(session, Instant::now() + self.shared.connect_timeout).await
    }

    async fn wait_until_open(&self, session: &Session, give_up: Instant) -> Result<()> {
        let (mut state, mut failures) = (session.state.clone(), self.shared.failure.subscribe());
        self.send_control(Control::Open);
        let permanent = async {
            // Only an attempt that ends after this call counts, because the credential's file may have changed.
            while failures.changed().await.is_ok() {
                if let Some(error) = failures.borrow().clone().filter(is_permanent) {
                    return Some(error);
                }
            }
            None
        };
        tokio::select! {
            biased;
            _ = state.wait_for(|state| session.is_open() || state.is_over()) => {
                if session.is_open() { Ok(()) } else { Err(Error::Closed) }
            }
            Some(error) = permanent => Err(rejected(error)),
            () = tokio::time::sleep_until(give_up) => {
                let last = self.shared.failure.borrow().as_ref().map(ToString::to_string);
                Err(Error::Connect(last.unwrap_or_else(|| "no member has accepted the session in time".into())))
            }
        }
    }

    /// Returns whether `error` says that members have had no capacity for a replacement session.
    pub(crate) fn lacks_capacity(&self, error: &Error) -> bool {
        matches!(error, Error::Connect(_))
            && self.shared.failure.borrow().as_ref().is_some_and(|last| last.kind == ErrorKind::Overloaded)
    }

    /// Returns the configured credentials, and those added to the session since.
    pub(crate) fn credentials(&self) -> Vec<Credential> {
        locked(&self.shared.credentials).clone()
    }

    /// Returns the key for a new watch or claim.
    pub(crate) fn next_key(&self) -> u64 {
        self.shared.keys.fetch_add(1, Ordering::Relaxed)
    }
}

/// Returns whether every member would reject a handshake with this error.
fn is_permanent(error: &Rejection) -> bool {
    matches!(
        error.kind,
        ErrorKind::AuthFailed | ErrorKind::BadArguments | ErrorKind::TooLarge | ErrorKind::Unimplemented
    )
}
