//! Opens and resumes sessions.
//!
//! A connection serves no requests until its `Attach` command has been applied on this member. The task in `requests`
//! then serves them in order. While no session can be attached, `read_only` serves reads and watches without one.

mod read_only;
mod requests;

use std::sync::Arc;
use std::time::Duration;

use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::{CloseReason, Operation, RequestId};
use quorate_core::operations::reply::{Attachment, WriteResult};
use quorate_core::operations::request::Consistency;
use quorate_runtime::tasks::TaskGuard;
use quorate_state::local_state::AttachParams;
use quorate_state::sessions::inbox::{InboxSender, inbox};
use quorate_state::sessions::outbox::{Outbox, OutboxReader, client_outbox};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use self::requests::{SessionLoop, Skipped};
use crate::Sessions;

/// How long a connecting client waits for this member to apply the last zxid that the client has seen.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// No session reaches this write number. A higher `acknowledged` only says that the client needs no earlier reply.
const WRITE_NUMBER_MAX: WriteNumber = WriteNumber(1 << 56);
/// The cluster counts its own session ids from 1, so they fit in this many bits. ZooKeeper's ids start with a server id
/// and a time, and do not.
const OWN_SESSION_ID_BITS: u32 = 32;

/// The parameters of a client's connect request.
#[derive(Clone, Debug)]
pub struct Connect {
    /// The id and password of the session to resume, or `None` to open a new session.
    pub resume: Option<(SessionId, [u8; 16])>,
    /// The requested session timeout, in milliseconds.
    pub timeout_ms: u32,
    /// The last transaction that the client has seen.
    pub last_zxid_seen: Zxid,
    /// The sequence number, within the session, up to which the client has received the replies to all its
    /// writes.
    pub acknowledged: WriteNumber,
    /// The identities that the client has authenticated so far.
    pub identities: Vec<Identity>,
}

/// A connection that owns a session. Dropping it detaches the session but does not close it.
#[derive(Debug)]
pub struct Connection {
    /// The session's id, password and timeout, for the client.
    pub attachment: Attachment,
    /// The last transaction that this member had applied when the session was attached.
    pub zxid: Zxid,
    /// The queue to which the frontend sends the client's requests.
    pub inbox: InboxSender,
    /// The queue from which the frontend receives replies and watch events.
    pub outbox: OutboxReader,
    /// The time of the last heartbeat that the leader has confirmed. The session stays alive for at least its
    /// timeout after this instant. The channel closes when the session detaches.
    pub confirmed_at: watch::Receiver<Instant>,
    /// A handle to the outbox, with which the frontend can close the connection.
    pub closer: Outbox,
    /// If set, no session is attached, for this reason. The frontend then passes heartbeats to the inbox.
    pub read_only: Option<Error>,
    /// Stops the session's task and detaches the session when dropped.
    pub guard: ConnectionGuard,
}

/// Stops a connection's task and detaches its session when dropped.
#[derive(Debug)]
pub struct ConnectionGuard {
    sessions: Arc<Sessions>,
    session: SessionId,
    epoch: AttachEpoch,
    _task: TaskGuard,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.sessions.local.detach(self.session, self.epoch);
    }
}

/// The session of a call that can be retried.
#[derive(Debug)]
pub enum Opened {
    /// This attempt has opened it, and is connected.
    Now(Box<Connection>),
    /// Another attempt has the session with this id and password.
    Earlier((SessionId, [u8; 16])),
}

/// Who uses a session's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionKind {
    /// A gRPC client that runs its own recipes.
    Plain,
    /// A client of ZooKeeper's protocol.
    ZooKeeper,
    /// The member, for a unary call. It checks by itself whether a lock may be granted.
    Lease,
    /// A gRPC client whose locks and nodes the member keeps.
    WithClaims,
}

impl Sessions {
    /// Opens or resumes a session on a new connection.
    ///
    /// # Errors
    /// `MemberBehind` if the client has seen a later zxid than this member has applied; `SessionExpired` for
    /// an unknown session or a wrong password; `Unavailable` without a quorum; `Overloaded` if a new
    /// session would exceed a limit.
    pub async fn connect(self: &Arc<Self>, connect: Connect, kind: SessionKind) -> Result<Connection, Error> {
        match self.connect_with(connect, kind, None).await? {
            Opened::Now(connection) => Ok(*connection),
            Opened::Earlier(_) => unreachable!("only a request id identifies an earlier attempt"),
        }
    }

    /// Like [`Sessions::connect`], for a session with claims. While the disks are full, the connection is
    /// [read-only](Connection::read_only).
    pub async fn connect_with_claims(self: &Arc<Self>, connect: Connect) -> Result<Connection, Error> {
        match self.replica.write_rejection() {
            None => self.connect(connect, SessionKind::WithClaims).await,
            Some(why) => self.connect_read_only(connect, Error::new(ErrorKind::Overloaded, why)).await,
        }
    }

    async fn connect_with(
        self: &Arc<Self>,
        connect: Connect,
        kind: SessionKind,
        request: Option<RequestId>,
    ) -> Result<Opened, Error> {
        self.availability.ensure_serving().await?;
        self.reads
            .wait_zxid(
                connect.last_zxid_seen,
                CATCH_UP_TIMEOUT + self.replica.timing().of_quorum().network_delay(),
            )
            .await?;
        let timeout_ms = self.limits.session_timeout_ms(connect.timeout_ms);
        let member = self.member;
        let operation = match connect.resume {
            None => self.new_session(kind, timeout_ms, &connect.identities)?,
            Some((session, password)) => {
                let timeout_ms = self.imported_timeout_ms(session).unwrap_or(timeout_ms);
                Operation::Attach { session, password, member, timeout_ms }
            }
        };
        let backlog = self.local.backlog().for_client(self.writes.authorizer.payer_of(&connect.identities));
        let (outbox, outbox_reader) =
            client_outbox(Some(&self.metrics.slow_clients_disconnected), backlog.clone());
        let progress = Arc::new(Notify::new());
        // Count the session's timeout from now. That is safe, because the leader starts its own timer later,
        // when it applies the attach.
        let (confirmations, confirmed_at) = watch::channel(Instant::now());
        let attaching = AttachParams {
            confirmed_at: confirmations,
            outbox: outbox.clone(),
            identities: connect.identities.clone(),
            acknowledged: connect.acknowledged,
            progress: progress.clone(),
        };
        let reply = self
            .writes
            .call(
                self.writes.next_ticket(),
                connect.identities.clone(),
                operation,
                request.clone(),
                Some(attaching),
            )
            .await?;
        let mut attachment = match reply.result? {
            WriteResult::SessionOpened(attachment) | WriteResult::Attached(attachment) => attachment,
            other => {
                return Err(Error::new(
                    ErrorKind::Internal,
                    format!("unexpected result of opening or resuming a session: {other:?}"),
                ));
            }
        };
        // The local state keeps the channel's sender only if this attempt has the session. A closed channel thus shows
        // that the reply repeats that of another attempt, or that a later one has taken over.
        if request.is_some() && confirmed_at.has_changed().is_err() {
            return Ok(Opened::Earlier((attachment.session, attachment.password)));
        }
        let skipped =
            connect.resume.and_then(|_| self.skipped_earlier(attachment.session, connect.acknowledged));
        if skipped.is_some() {
            attachment.last_applied = connect.acknowledged;
        }
        let (inbox, requests) = inbox(backlog);
        let closer = outbox.clone();
        let session = SessionLoop {
            sessions: self.clone(),
            id: (attachment.session, attachment.epoch),
            timeout: Duration::from_millis(attachment.timeout_ms.into()),
            identities: connect.identities.into(),
            outbox,
            progress,
            submitted: attachment.last_applied,
            kind,
            skipped,
            has_written: false,
        };
        let guard = ConnectionGuard {
            sessions: self.clone(),
            session: attachment.session,
            epoch: attachment.epoch,
            _task: TaskGuard::spawn("session", session.run(requests)),
        };
        let zxid = self.local.progress_now().zxid;
        let connection = Connection {
            attachment,
            zxid,
            inbox,
            outbox: outbox_reader,
            confirmed_at,
            closer,
            read_only: None,
            guard,
        };
        Ok(Opened::Now(Box::new(connection)))
    }

    /// Opens a session, unless an earlier attempt with the same request id has.
    pub async fn open_session_once(
        self: &Arc<Self>,
        connect: Connect,
        request: RequestId,
    ) -> Result<Opened, Error> {
        let result = self.connect_with(connect, SessionKind::Lease, Some(request.clone())).await;
        // No retry with this id can succeed. Unlike a write, an earlier session ends by itself, so a new id is safe.
        if result.is_err() && self.local.with_state(|state| state.is_request_expired(&request)) {
            let detail = "the request id is too old to resume its lease; call again with a new id";
            return Err(Error::new(ErrorKind::SessionExpired, detail));
        }
        result
    }

    /// Returns the writes that the client's previous member has rejected outside the log. The client acknowledges their
    /// replies, although their numbers were never applied.
    fn skipped_earlier(&self, session: SessionId, acknowledged: WriteNumber) -> Option<Skipped> {
        let first = self.local.with_state(|state| state.session(session))?.last_applied.next();
        let has_skipped = (first..WRITE_NUMBER_MAX).contains(&acknowledged);
        has_skipped.then(|| Skipped {
            first,
            error: Error::new(ErrorKind::Overloaded, "the write was rejected; retry with backoff"),
        })
    }

    /// Returns the timeout that ZooKeeper granted to an imported session, which this member's limits do not change.
    fn imported_timeout_ms(&self, session: SessionId) -> Option<u32> {
        if session.0 >> OWN_SESSION_ID_BITS == 0 {
            return None;
        }
        self.local.with_state(|state| Some(state.session(session)?.timeout_ms))
    }

    /// Returns the operation that opens a session, if the limits allow the caller another one.
    fn new_session(
        &self,
        kind: SessionKind,
        timeout_ms: u32,
        identities: &[Identity],
    ) -> Result<Operation, Error> {
        let member = self.member;
        let admitted = match kind {
            SessionKind::Plain | SessionKind::ZooKeeper | SessionKind::Lease => {
                self.local.admit_session(identities).map(|()| Operation::OpenSession { timeout_ms, member })
            }
            SessionKind::WithClaims => self
                .local
                .admit_session_with_claims(identities, self.replica.members().len())
                .map(|()| Operation::OpenSessionWithClaims { timeout_ms, member }),
        };
        admitted.inspect_err(|_| self.metrics.sessions_rejected.inc())
    }

    /// Records the source port and the label of a session's connection, for operators.
    pub fn describe_connection(&self, session: SessionId, port: Option<u16>, label: String) {
        self.local.describe_connection(session, port, label);
    }

    /// Closes a session, authorized by its password, and returns the zxid of the close.
    pub async fn close_session(&self, session: SessionId, password: [u8; 16]) -> Result<Zxid, Error> {
        let reason = CloseReason::ByPassword(password);
        let reply = self.writes.write(Vec::new(), Operation::CloseSession { session, reason }, None).await?;
        reply.result.map(|_| reply.zxid)
    }

    /// Proposes to close a session without waiting for the result. If the proposal is lost, the session
    /// expires after its timeout instead.
    pub fn abandon_session(&self, session: SessionId, password: [u8; 16]) {
        let reason = CloseReason::ByPassword(password);
        if let Err(error) = self.writes.propose_without_waiting(Operation::CloseSession { session, reason }) {
            tracing::debug!(%session, %error, "failed to close an abandoned session; it will expire");
        }
    }

    /// Records that the session's client is alive, so that the session does not expire. Unlike a heartbeat,
    /// this sends no response.
    pub fn touch(&self, session: SessionId, epoch: AttachEpoch) {
        self.heartbeats.touch(session, epoch);
    }

    /// Queues a client's heartbeat. The response is sent once the leader has received the heartbeat. It
    /// follows all watch events queued until then, but does not wait for the session's pending requests.
    pub fn heartbeat(&self, session: SessionId, epoch: AttachEpoch, sequence: u64) {
        self.heartbeats.queue_heartbeat(session, epoch, sequence);
    }

    /// Renews a session that has no connection, such as a lease, and returns its timeout in milliseconds.
    ///
    /// # Errors
    /// `SessionExpired` for an unknown session or a wrong password; `Unavailable` without a quorum.
    pub async fn keep_alive(&self, session: SessionId, password: [u8; 16]) -> Result<u32, Error> {
        let is_known = || self.local.with_state(|state| state.check_password(session, &password));
        if !is_known() {
            // This member may not have applied the session's opening yet.
            self.reads.wait_fresh(Consistency::Linearizable).await?;
        }
        if !is_known() {
            return Err(Error::new(ErrorKind::SessionExpired, "unknown session or wrong password"));
        }
        self.renew(session).await
    }
}
