//! Opens and resumes sessions, and serves the requests of a session in order.
//!
//! A connection serves no requests until its `Attach` command has been applied on this member. One task then
//! takes the session's requests from its inbox, in order:
//! - Writes are pipelined, up to a limit on their number and size.
//! - A single-node read with session consistency is passed to the local state, which runs it between the
//!   session's preceding and following writes. It does not block the pipeline.
//! - Any other read waits until the session's earlier writes have been applied locally, and later writes wait
//!   for the read. Consecutive reads share one wait and one read barrier.
//! - A read that had arrived when an earlier write of its session was proposed needs no read barrier. That write
//!   follows everything that was committed before, so session consistency makes the read linearizable.
//! - Reads pause while the outbox is full of responses that the client has not consumed.
//!
//! As a result, pipelined requests take effect and get their responses in the order in which they were sent.

use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::reads::serving::Serving;
use quorate_core::access::acl::Identity;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{AttachEpoch, SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::{CloseReason, Operation, RequestId};
use quorate_core::operations::reply::{Attachment, ReadReply, ReadResult, WriteResult};
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_core::state::Caller;
use quorate_runtime::tasks::TaskGuard;
use quorate_state::client_memory::{IDLE_QUEUE_CAPACITY, SHORT_QUEUE_BYTES};
use quorate_state::load::path_of;
use quorate_state::local_state::AttachParams;
use quorate_state::sessions::inbox::{
    InboxReceiver, InboxSender, Incoming, QueuedRequest, RequestPermit, inbox,
};
use quorate_state::sessions::outbox::{Outbox, OutboxReader, Outgoing, RESERVED_REPLY_BYTES, client_outbox};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout, timeout_at};

use crate::Sessions;
use crate::auth::merge_identities;
use crate::read::{check_paths, required_consistency};

/// Maximum number of requests taken from an inbox in one batch.
const BATCH_MAX: usize = 512;
/// How long a session may serve reads before it yields to the other connections on its worker thread.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The maximum number of a reconnecting client's watches that are restored per acquisition of the state lock.
const REARM_STEP: usize = 1024;
/// How long a connecting client waits for this member to apply the last zxid that the client has seen.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// A client whose outbox is full is disconnected if it consumes no response for this long.
const SLOW_CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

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

impl Sessions {
    /// Opens or resumes a session on a new connection.
    ///
    /// # Errors
    /// `MemberBehind` if the client has seen a later zxid than this member has applied; `SessionExpired` for
    /// an unknown session or a wrong password; `Unavailable` without a quorum; `Overloaded` if a new
    /// session would exceed a limit.
    pub async fn connect(self: &Arc<Self>, connect: Connect) -> Result<Connection, Error> {
        match self.connect_with(connect, None).await? {
            Opened::Now(connection) => Ok(*connection),
            Opened::Earlier(_) => unreachable!("only a request id identifies an earlier attempt"),
        }
    }

    async fn connect_with(
        self: &Arc<Self>,
        connect: Connect,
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
            None => self.new_session(timeout_ms, &connect.identities)?,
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
        let attachment = match reply.result? {
            WriteResult::SessionOpened(attachment) | WriteResult::Attached(attachment) => attachment,
            other => {
                return Err(Error::new(
                    ErrorKind::Internal,
                    format!("unexpected result of opening or resuming a session: {other:?}"),
                ));
            }
        };
        // The local state keeps the sender only while this attempt has the session.
        if request.is_some() && confirmed_at.has_changed().is_err() {
            return Ok(Opened::Earlier((attachment.session, attachment.password)));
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
            has_written: false,
        };
        let guard = ConnectionGuard {
            sessions: self.clone(),
            session: attachment.session,
            epoch: attachment.epoch,
            _task: TaskGuard::spawn("session", session.run(requests)),
        };
        let zxid = self.local.progress_now().zxid;
        let connection =
            Connection { attachment, zxid, inbox, outbox: outbox_reader, confirmed_at, closer, guard };
        Ok(Opened::Now(Box::new(connection)))
    }

    /// Opens a session, unless an earlier attempt with the same request id has.
    pub async fn open_session_once(
        self: &Arc<Self>,
        connect: Connect,
        request: RequestId,
    ) -> Result<Opened, Error> {
        let result = self.connect_with(connect, Some(request.clone())).await;
        // No retry with this id can succeed. Unlike a write, an earlier session ends by itself, so a new id is safe.
        if result.is_err() && self.local.with_state(|state| state.is_request_expired(&request)) {
            let detail = "the request id is too old to resume its lease; call again with a new id";
            return Err(Error::new(ErrorKind::SessionExpired, detail));
        }
        result
    }

    /// Returns the timeout that ZooKeeper granted to an imported session, which this member's limits do not change.
    fn imported_timeout_ms(&self, session: SessionId) -> Option<u32> {
        // The cluster counts its own ids from 1. ZooKeeper's start with a server id and a time.
        let imported = (session.0 >> 32 != 0).then_some(session)?;
        self.local.with_state(|state| Some(state.session(imported)?.timeout_ms))
    }

    /// Returns the operation that opens a session, if the limits allow the caller another one.
    fn new_session(&self, timeout_ms: u32, identities: &[Identity]) -> Result<Operation, Error> {
        let admitted = self.local.admit_session(identities);
        admitted.inspect_err(|_| self.metrics.sessions_rejected.inc())?;
        Ok(Operation::OpenSession { timeout_ms, member: self.member })
    }

    /// Records the source port of a session's connection, for operators.
    pub fn set_client_port(&self, session: SessionId, port: u16) {
        self.local.set_client_port(session, port);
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
        self.reads.wait_fresh(Consistency::Linearizable).await?;
        if !self.local.with_state(|state| state.check_password(session, &password)) {
            return Err(Error::new(ErrorKind::SessionExpired, "unknown session or wrong password"));
        }
        self.renew(session).await
    }
}

/// Serves the requests of one attached session, in order.
struct SessionLoop {
    sessions: Arc<Sessions>,
    id: (SessionId, AttachEpoch),
    timeout: Duration,
    identities: Arc<[Identity]>,
    outbox: Outbox,
    progress: Arc<Notify>,
    submitted: WriteNumber,
    /// Whether a write was proposed after the current batch of requests had arrived.
    has_written: bool,
}

/// The error that ends a session's request loop when the session is no longer attached to its connection. The
/// error has no details, because the protocol frontend learns why the connection closed from its response
/// queue (`Outbox`).
struct Detached;

impl SessionLoop {
    async fn run(mut self, requests: InboxReceiver) {
        // After the client has half-closed the connection, still respond to its earlier requests.
        if self.serve(requests).await.is_ok() && self.wait_in_flight(0, 0).await.is_ok() {
            self.outbox.finish();
        }
    }

    async fn serve(&mut self, mut requests: InboxReceiver) -> Result<(), Detached> {
        let (sessions, (session, epoch), touch_interval) = (self.sessions.clone(), self.id, self.timeout / 3);
        let mut taken = Vec::new();
        while requests.recv_many(&mut taken, BATCH_MAX).await > 0 {
            // Stop serving a client that no longer receives responses.
            if self.outbox.is_closed() {
                return Err(Detached);
            }
            sessions.touch(session, epoch);
            // The client's heartbeats may be stuck in the inbox behind this batch, so keep renewing the
            // session until the batch has been served.
            let began = Instant::now();
            // Boxed, so that an idle session does not hold this future's memory.
            let mut serving = Box::pin(self.serve_batch(&mut taken));
            loop {
                match timeout(touch_interval, &mut serving).await {
                    Ok(served) => break served?,
                    Err(_) => sessions.touch(session, epoch),
                }
            }
            // The timer cannot fire during one long read. A ZooKeeper client's response needs a recent renewal.
            if began.elapsed() > touch_interval / 2 {
                sessions.touch(session, epoch);
            }
        }
        Ok(())
    }

    async fn serve_batch(&mut self, taken: &mut Vec<QueuedRequest>) -> Result<(), Detached> {
        let (session, epoch) = self.id;
        let mut reads = Vec::new();
        self.has_written = false;
        for waiting in taken.drain(..) {
            match *waiting.incoming {
                Incoming::Read { xid, request, consistency } => {
                    reads.push((xid, request, consistency, waiting.permit));
                    continue;
                }
                Incoming::Write { number, acknowledged, operation } => {
                    self.serve_reads(&mut reads).await?;
                    self.submit(number, acknowledged, operation).await?;
                }
                Incoming::Heartbeat { sequence } => self.sessions.heartbeat(session, epoch, sequence),
                Incoming::Rearm { xid, since, watches } => {
                    self.serve_reads(&mut reads).await?;
                    self.wait_in_flight(0, 0).await?;
                    let limits = &self.sessions.limits;
                    let checked = watches.iter().try_for_each(|(_, path)| limits.check_path(path));
                    if checked.is_ok() {
                        let local = &self.sessions.local;
                        for (step, watches) in watches.chunks(REARM_STEP).enumerate() {
                            if step > 0 {
                                tokio::task::yield_now().await;
                            }
                            local.rearm_for_session(session, epoch, &self.identities, since, watches);
                        }
                    }
                    self.respond_to_read(xid, checked.map(|()| ReadResult::Watch));
                }
                Incoming::Identified { xid, identities } => {
                    self.serve_reads(&mut reads).await?;
                    self.wait_in_flight(0, 0).await?;
                    let mut all = self.identities.to_vec();
                    let merged = merge_identities(&mut all, &identities);
                    self.identities = all.into();
                    self.sessions.local.identify(session, epoch, &self.identities);
                    let charged = Box::pin(self.sessions.charge_to_team(session, &self.identities)).await;
                    charged.map_err(|error| self.end(error))?;
                    self.respond_to_read(xid, merged.map(|()| ReadResult::Identities(identities)));
                }
                Incoming::Rejected { xid, error } => {
                    self.serve_reads(&mut reads).await?;
                    self.wait_in_flight(0, 0).await?;
                    self.respond_to_read(xid, Err(error));
                }
            }
        }
        taken.shrink_to(IDLE_QUEUE_CAPACITY);
        self.serve_reads(&mut reads).await
    }

    async fn submit(
        &mut self,
        number: WriteNumber,
        acknowledged: WriteNumber,
        operation: Operation,
    ) -> Result<(), Detached> {
        if number <= self.submitted {
            return Ok(()); // resent after a reconnect: the reply comes from the reply cache
        }
        if number != self.submitted.next() {
            self.outbox.close(Error::bad_arguments(format!(
                "write_number: received {} after {}, but write numbers must increase by exactly 1",
                number.0, self.submitted.0
            )));
            return Err(Detached);
        }
        self.sessions.availability.ensure_serving().await.map_err(|error| self.end(error))?;
        let limits = &self.sessions.limits;
        let bytes =
            if self.outbox.backlog().is_full() { SHORT_QUEUE_BYTES } else { limits.session_write_bytes };
        self.wait_in_flight(limits.session_writes - 1, bytes).await?;
        let is_denial_foreseen = self.sessions.writes.foresees_denial(&operation, &self.identities);
        if is_denial_foreseen {
            // An earlier write of the session may grant the right.
            self.wait_in_flight(0, 0).await?;
        }
        (self.submitted, self.has_written) = (number, true);
        let accepted = self
            .sessions
            .writes
            .write_for_session(self.id, &self.identities, number, acknowledged, operation, is_denial_foreseen)
            .await
            .map_err(|error| self.end(error))?;
        if accepted { Ok(()) } else { Err(Detached) }
    }

    /// Serves a run of consecutive reads, ordered after the session's earlier writes and sharing one read
    /// barrier.
    async fn serve_reads(
        &mut self,
        reads: &mut Vec<(u64, ReadRequest, Consistency, RequestPermit)>,
    ) -> Result<(), Detached> {
        if reads.is_empty() {
            return Ok(());
        }
        if !reads.iter().all(|(_, request, consistency, _)| self.is_between_writes(request, *consistency)) {
            self.wait_in_flight(0, 0).await?;
        }
        let mut is_linearizable = false;
        let mut at_least = None;
        for (_, request, consistency, _) in reads.iter() {
            match self.consistency_of(request, *consistency) {
                Consistency::Linearizable => is_linearizable = true,
                Consistency::AtLeast(zxid) => at_least = at_least.max(Some(zxid)),
                Consistency::Session => {}
            }
        }
        let (began, mut fresh) = (Instant::now(), Ok(()));
        if is_linearizable {
            fresh = self.sessions.reads.wait_fresh(Consistency::Linearizable).await;
        }
        if let (Ok(()), Some(zxid)) = (&fresh, at_least) {
            fresh = self.sessions.reads.wait_fresh(Consistency::AtLeast(zxid)).await;
        }
        if let (Err(_), Serving::Stale(reason)) = (&fresh, self.sessions.availability.serving()) {
            // Disconnect, so that the client retries the reads on another member.
            return Err(self.end(reason.into()));
        }
        let local = &self.sessions.local;
        let waiting_max = (RESERVED_REPLY_BYTES / self.sessions.limits.znode_bytes.max(1)).max(1);
        let now = Instant::now();
        if fresh.is_ok() {
            let (path, took) = (path_of(&reads[0].1), now - began);
            self.sessions.reads.slow.read(&self.sessions.replica, &self.identities, path, took);
        }
        let mut slice_end = now + TIME_SLICE;
        let backlog_deadline = slice_end + self.timeout / 3;
        for (xid, request, consistency, _permit) in reads.drain(..) {
            if !self.outbox.has_capacity() {
                self.wait_outbox_capacity().await?;
            }
            let rejection = match &fresh {
                Err(error) if self.consistency_of(&request, consistency) != Consistency::Session => {
                    Some(error.clone())
                }
                _ => check_paths(&self.sessions.limits, &request).err(),
            };
            match rejection {
                None => {
                    if self.outbox.backlog().admit_large().is_err() && Instant::now() < backlog_deadline {
                        Box::pin(self.wait_backlog(&request, backlog_deadline)).await;
                    }
                    let read = || local.read_for_session(self.id, xid, &request, waiting_max);
                    while !self.sessions.reads.run_read(&request, read).await {
                        self.progress.notified().await;
                    }
                }
                Some(error) => {
                    self.wait_in_flight(0, 0).await?;
                    self.respond_to_read(xid, Err(error));
                }
            }
            // Replaying missed events may have scanned the whole change log, so it always ends the time slice.
            if matches!(request, ReadRequest::AddWatch { since: Some(_), .. }) || Instant::now() > slice_end {
                tokio::task::yield_now().await;
                slice_end = Instant::now() + TIME_SLICE;
            }
        }
        Ok(())
    }

    /// Returns the consistency for which a read must wait, besides the session's earlier writes.
    fn consistency_of(&self, request: &ReadRequest, requested: Consistency) -> Consistency {
        match required_consistency(request, requested) {
            Consistency::Linearizable if self.has_written => Consistency::Session,
            required => required,
        }
    }

    /// Returns whether a read can be pipelined with its session's writes, instead of waiting for them all to be
    /// applied. That holds for single-node reads that need only session consistency.
    fn is_between_writes(&self, request: &ReadRequest, requested: Consistency) -> bool {
        use ReadRequest::{Exists, Get, GetAcl, Sync};
        matches!(request, Get { .. } | Exists { .. } | GetAcl { .. } | Sync { .. })
            && self.consistency_of(request, requested) == Consistency::Session
    }

    /// Delays a read whose large response would be rejected, until other connections have drained the backlog
    /// or `deadline` has passed. Most ZooKeeper clients do not retry a rejected read.
    async fn wait_backlog(&self, request: &ReadRequest, deadline: Instant) {
        let backlog = self.outbox.backlog();
        let caller = Caller { identities: &self.identities, session: Some(self.id.0) };
        let is_admitted = || self.sessions.local.admits_read(backlog, &caller, request);
        if !self.sessions.reads.run_read(request, is_admitted).await {
            // After a timeout, the read itself reports the overload.
            let _ = timeout_at(deadline, backlog.wait_for_capacity()).await;
        }
    }

    /// Waits until the outbox has capacity. Reads complete faster than the network can send their responses,
    /// so they need this backpressure. Disconnects a client that consumes nothing for [`SLOW_CLIENT_TIMEOUT`].
    async fn wait_outbox_capacity(&self) -> Result<(), Detached> {
        let mut taken = Instant::now();
        while !self.outbox.has_capacity() {
            match timeout(self.timeout / 3, self.outbox.taken()).await {
                Ok(()) => taken = Instant::now(),
                Err(_) if taken.elapsed() < SLOW_CLIENT_TIMEOUT => {}
                Err(_) => self.outbox.close(Error::new(
                    ErrorKind::Overloaded,
                    format!(
                        "client reads too slowly: no response was consumed for {} s",
                        SLOW_CLIENT_TIMEOUT.as_secs()
                    ),
                )),
            }
            if self.outbox.is_closed() {
                return Err(Detached);
            }
        }
        Ok(())
    }

    fn end(&self, reason: Error) -> Detached {
        self.outbox.close(reason);
        Detached
    }

    fn respond_to_read(&self, xid: u64, result: Result<ReadResult, Error>) {
        let zxid = self.sessions.local.progress_now().zxid;
        self.outbox.push(Outgoing::Read { xid, reply: ReadReply { zxid, result } });
    }

    /// Waits until the session has at most `count_max` writes in flight, with a total size of at most
    /// `weight_max` bytes.
    async fn wait_in_flight(&self, count_max: usize, weight_max: usize) -> Result<(), Detached> {
        let (session, epoch) = self.id;
        loop {
            match self.sessions.local.in_flight(session, epoch) {
                None => return Err(Detached),
                Some((count, weight)) if count <= count_max && weight <= weight_max => return Ok(()),
                Some(_) => self.progress.notified().await,
            }
        }
    }
}
