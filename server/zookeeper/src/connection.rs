//! Serves one ZooKeeper connection. After the handshake, a reader passes the client's requests to the
//! session, and a writer sends the session's responses to the client.
//!
//! The state machine needs a sequence number on each of a session's writes. ZooKeeper's protocol has none, so
//! the reader assigns them. The reader also queues the expected response type of each request. The session
//! produces responses in request order, as ZooKeeper requires, so the writer pops one queue entry per
//! response. Watch events and ping responses are interleaved with these responses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_coordination::client_memory::Charge;
use quorate_coordination::connection::{Connect, Connection, SessionKind};
use quorate_coordination::inbox::{InboxSender, Incoming};
use quorate_coordination::outbox::{OutboxReader, Outgoing};
use quorate_coordination::serving::Serving;
use quorate_core::access::acl::Identity;
use quorate_core::access::validation::access_deletions;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{WriteNumber, Zxid};
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::Attachment;
use quorate_core::operations::request::Consistency;
use quorate_frontends::requests::ResponseCounters;
use quorate_proto::zookeeper::jute::{Reader as Jute, take_frame};
use quorate_proto::zookeeper::records::{ConnectRequest, ConnectResponse, XID_PING, put_event};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::tasks::TaskGuard;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::barrier::{LastPacket, ResponseBarrier};
use super::pending::{PendingRequest, PendingRequests};
use super::replies::{put_empty, put_read, put_shared_read, put_write};
use super::requests::{self, DecodedRequest, ReconfigRequest, ResponseType};
use super::traffic::{Sent, Traffic};
use super::{ConnectionInfo, ZooKeeperFrontend, four_letter, read_only, reconfig};

/// Timeout for receiving the connect request or a four-letter command.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of bytes by which the read buffer grows at a time. Only frames larger than this count against
/// the client's memory limit.
const READ_BYTES: usize = 16 << 10;
/// Maximum size of one write to the socket.
const WRITE_BYTES: usize = 64 << 10;
/// Maximum number of messages taken from the outbox at once.
const TAKE_MAX: usize = 512;
/// A write buffer that grew beyond this many bytes is freed after use.
pub(super) const BUFFER_BYTES_MAX: usize = 16 << 10;

/// How long a client may take to read the last responses when its connection is closing.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub type SocketReader = Box<dyn AsyncRead + Unpin + Send + Sync>;
pub type SocketWriter = Box<dyn AsyncWrite + Unpin + Send>;

/// Serves one connection until it closes. `identities` are those from the client's address and TLS
/// certificate.
pub async fn serve(
    mut frontend: ZooKeeperFrontend,
    reader: SocketReader,
    writer: SocketWriter,
    address: SocketAddr,
    identities: Vec<Identity>,
) {
    let frame_bytes_max = frontend.settings.frame_bytes;
    let charge =
        frontend.coordinator.request_budget().charge(frontend.coordinator.authorizer().payer_of(&identities));
    let mut frames = Frames {
        reader,
        buffer: BytesMut::with_capacity(4096),
        frame_bytes_max,
        charge,
        read_at: Instant::now(),
    };
    match timeout(HANDSHAKE_TIMEOUT, frames.begin()).await {
        Ok(Some(FirstInput::Word(word))) => four_letter::respond(&frontend, word, &identities, writer).await,
        Ok(Some(FirstInput::Frame(frame))) => {
            let Ok(connect_request) = ConnectRequest::read(&mut Jute::new(frame)) else { return };
            // A session that has no team yet may be one that a limit has just rejected.
            frontend.caller.is_upkeep = connect_request.resume().is_some_and(|(session, _)| {
                frontend.coordinator.view().with_state(|state| state.team_of_session(session).is_some())
            });
            if frontend.coordinator.authorizer().admit_connection(&frontend.caller, &identities).is_err() {
                return;
            }
            if let Some((session, _)) = connect_request.resume() {
                frontend.replay.begin(session);
            }
            if connect_request.read_only == Some(true)
                && frontend.coordinator.availability().ensure_serving().await.is_err()
            {
                read_only::serve(frontend, frames, writer, connect_request, identities).await;
            } else {
                open(frontend, frames, writer, (address, connect_request), identities).await;
            }
        }
        Ok(None) | Err(_) => {}
    }
}

/// Completes the handshake by opening or resuming a session, then serves the session.
async fn open(
    mut frontend: ZooKeeperFrontend,
    frames: Frames,
    mut writer: SocketWriter,
    (address, connect_request): (SocketAddr, ConnectRequest),
    identities: Vec<Identity>,
) {
    let seen = Zxid(connect_request.last_zxid_seen.max(0).unsigned_abs());
    let is_from_elsewhere = connect_request.resume().is_some() && is_ahead_of_cluster(&frontend, seen).await;
    let connect = Connect {
        // A client of another cluster may have seen a higher zxid than this cluster has, and would be
        // rejected for that. Ignore its zxid, so that it learns that its session has expired and opens a new
        // one.
        resume: connect_request.resume(),
        timeout_ms: u32::try_from(connect_request.timeout_ms).unwrap_or(0),
        last_zxid_seen: if is_from_elsewhere { Zxid(0) } else { seen },
        // Mark all earlier writes as acknowledged, because ZooKeeper's protocol never replays responses from
        // an earlier connection.
        acknowledged: WriteNumber(u64::MAX),
        identities: identities.clone(),
    };
    let read_only = connect_request.read_only.map(|_| false);
    let mut out = BytesMut::new();
    let attached = async {
        check_imported_session(&frontend, &connect, seen).await?;
        let connection = attach(&frontend, &connect).await?;
        ensure_config_is_published(&frontend).await?;
        Ok::<_, Error>(connection)
    };
    let connection = match attached.await {
        Ok(connection) => connection,
        Err(error) => {
            tracing::debug!(%address, %error, "rejected a ZooKeeper client");
            if error.kind == ErrorKind::SessionExpired {
                ConnectResponse { timeout_ms: 0, session: 0, password: [0; 16], read_only }.put(&mut out);
                let _ = writer.write_all(&out).await; // the client may have disconnected
                let _ = writer.shutdown().await;
            }
            return;
        }
    };
    let attachment = connection.attachment;
    if connect_request.resume().is_none() {
        frontend.replay.begin_new(attachment.session);
    }
    frontend.coordinator.sessions().describe_connection(
        attachment.session,
        Some(address.port()),
        String::new(),
    );
    let session_timeout = Duration::from_millis(attachment.timeout_ms.into());
    let coordinator = frontend.coordinator.clone();
    let send_heartbeat = move || coordinator.sessions().touch(attachment.session, attachment.epoch);
    let mut barrier = ResponseBarrier::new(connection.confirmed_at.clone(), session_timeout, send_heartbeat);
    // The connect response also restarts the client's session timer, and attaching may have taken long.
    if !barrier.wait_open(true).await {
        return;
    }
    let timeout_ms = i32::try_from(attachment.timeout_ms).unwrap_or(i32::MAX);
    let session = attachment.session.0.cast_signed();
    ConnectResponse { timeout_ms, session, password: attachment.password, read_only }.put(&mut out);
    if writer.write_all(&out).await.and(writer.flush().await).is_err() {
        return;
    }
    let traffic = Arc::new(Traffic::of_connection(frontend.caller.is_encrypted));
    let Attachment { session, timeout_ms, .. } = attachment;
    let info =
        ConnectionInfo { address, session, timeout_ms, since: Instant::now(), traffic: traffic.clone() };
    let _listed = frontend.connections.list(info);
    serve_session(frontend, frames, writer, (connection, barrier), (identities, traffic)).await;
}

/// Returns whether `seen`, the last zxid that a client has seen, is higher than the cluster's latest zxid.
/// This can happen after a migration or a restore, if the client was connected to the original cluster.
async fn is_ahead_of_cluster(frontend: &ZooKeeperFrontend, seen: Zxid) -> bool {
    let is_ahead = || frontend.coordinator.view().last_zxid() < seen;
    is_ahead()
        && frontend.coordinator.reads().wait_fresh(Consistency::Linearizable).await.is_ok()
        && is_ahead()
}

/// Reports an imported session as expired if its client has used it on another cluster since the imported data.
async fn check_imported_session(
    frontend: &ZooKeeperFrontend,
    connect: &Connect,
    seen: Zxid,
) -> Result<(), Error> {
    let Some((session, _)) = connect.resume else { return Ok(()) };
    let is_outdated =
        || frontend.coordinator.view().with_state(|state| state.was_served_elsewhere(session, seen));
    if is_outdated() {
        // The client may just have resumed the session at another member.
        frontend.coordinator.reads().wait_fresh(Consistency::Linearizable).await?;
        if is_outdated() {
            return Err(Error::new(
                ErrorKind::SessionExpired,
                "the imported session lacks its client's later writes",
            ));
        }
    }
    Ok(())
}

/// Fills `/zookeeper/config` in a new cluster, unless the leader has. Curator reads it as soon as it is connected.
async fn ensure_config_is_published(frontend: &ZooKeeperFrontend) -> Result<(), Error> {
    if frontend.coordinator.view().with_state(|state| state.published_members().is_empty()) {
        // Boxed, so that this rare step does not enlarge the future of every connection.
        Box::pin(frontend.admin.membership.publish_members(&BTreeMap::new())).await?;
    }
    Ok(())
}

/// Opens or resumes the session, retrying while a leader is being elected. Fails if this member can no longer
/// confirm that it is up to date, so that the client tries another member.
async fn attach(frontend: &ZooKeeperFrontend, connect: &Connect) -> Result<Connection, Error> {
    let mut backoff = Backoff::default();
    loop {
        match frontend.coordinator.sessions().connect(connect.clone(), SessionKind::ZooKeeper).await {
            // The connection to the leader was lost. Retry, since attaching a session twice is harmless.
            Err(error)
                if error.kind == ErrorKind::Unavailable
                    && frontend.coordinator.availability().serving() == Serving::Current =>
            {
                backoff.wait().await;
            }
            result => return result,
        }
    }
}

async fn serve_session(
    frontend: ZooKeeperFrontend,
    frames: Frames,
    writer: SocketWriter,
    (connection, barrier): (Connection, ResponseBarrier),
    (identities, traffic): (Vec<Identity>, Arc<Traffic>),
) {
    let pending = PendingRequests::default();
    let Connection { attachment, zxid, inbox, outbox, closer, guard, .. } = connection;
    outbox.accept_shared_reads();
    let counters = [frontend.traffic.clone(), traffic];
    let (is_encrypted, responses) = (frontend.caller.is_encrypted, frontend.responses.clone());
    let coordinator = frontend.coordinator.clone();
    let reading = RequestReader {
        frontend,
        counters: counters.clone(),
        frames,
        last_packet: barrier.last_packet.clone(),
        inbox,
        pending: pending.clone(),
        attachment,
        submitted: attachment.last_applied,
        identities,
        is_over: false,
    };
    let reader = TaskGuard::spawn("zookeeper reader", async move {
        closer.close(tokio::select! {
            biased;
            reason = coordinator.availability().until_stale() => reason.into(),
            reason = reading.run() => Error::new(ErrorKind::Unavailable, reason),
        });
    });
    let writing = ResponseWriter {
        writer,
        is_encrypted,
        outbox,
        barrier,
        pending,
        counters,
        responses,
        zxid: zxid.0,
        sent: Sent::begin(),
    };
    writing.run().await;
    drop(reader);
    drop(guard);
}

/// The first input on a connection.
enum FirstInput {
    /// A length-prefixed frame, which should be a connect request.
    Frame(Bytes),
    /// A four-letter command.
    Word([u8; 4]),
}

/// Reads length-prefixed frames from a socket.
pub(super) struct Frames {
    reader: SocketReader,
    buffer: BytesMut,
    /// The maximum size of a frame, in bytes. A larger frame closes the connection.
    frame_bytes_max: usize,
    /// The memory reserved for the most recent frame, which counts against the client's memory limit. Nothing
    /// is reserved for small frames.
    charge: Charge,
    /// When the socket last delivered bytes.
    read_at: Instant,
}

impl Frames {
    async fn begin(&mut self) -> Option<FirstInput> {
        while self.buffer.len() < 4 {
            self.fill().await?;
        }
        let word = [self.buffer[0], self.buffer[1], self.buffer[2], self.buffer[3]];
        if word.iter().all(u8::is_ascii_lowercase) {
            return Some(FirstInput::Word(word));
        }
        self.next().await.map(FirstInput::Frame)
    }

    /// Returns the next frame. Returns `None` at the end of the stream, on invalid framing, or if the frame
    /// would exceed the limit on memory used for client requests.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        self.charge.release();
        while self.buffer.len() < 4 {
            self.fill().await?;
        }
        let length = u32::from_be_bytes(*self.buffer.first_chunk()?) as usize;
        let is_large = length > READ_BYTES;
        if is_large && let Err(error) = self.charge.add(length) {
            tracing::debug!(%error, "closing a ZooKeeper connection");
            return None;
        }
        loop {
            if let Some(frame) = take_frame(&mut self.buffer, self.frame_bytes_max).ok()? {
                if is_large {
                    // Leave the allocation to the frame, so that an idle connection does not retain it.
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                return Some(frame);
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> Option<()> {
        if self.buffer.capacity() == self.buffer.len() {
            self.buffer.reserve(READ_BYTES);
        }
        self.reader.read_buf(&mut self.buffer).await.ok().filter(|bytes| *bytes > 0)?;
        self.read_at = Instant::now();
        Some(())
    }
}

struct RequestReader {
    frontend: ZooKeeperFrontend,
    /// The traffic counters to update: the totals for all ZooKeeper clients, and those of this connection.
    counters: [Arc<Traffic>; 2],
    frames: Frames,
    last_packet: LastPacket,
    inbox: InboxSender,
    pending: PendingRequests,
    attachment: Attachment,
    submitted: WriteNumber,
    identities: Vec<Identity>,
    /// Whether a pending request's response will close the connection. If so, no further requests are
    /// processed.
    is_over: bool,
}

impl RequestReader {
    /// Reads requests until the connection or the session ends, and returns the reason.
    async fn run(mut self) -> &'static str {
        let mut recorded = None;
        while let Some(frame) = self.frames.next().await {
            self.counters.iter().for_each(|counter| counter.receive());
            if recorded.replace(self.frames.read_at) != recorded {
                self.last_packet.record();
            }
            let mut jute = Jute::new(frame);
            let (Ok(xid), Ok(code)) = (jute.int(), jute.int()) else {
                return "received a frame without a request header";
            };
            self.counters[1].record_request(xid, code);
            let request = requests::read(code, &mut jute, self.attachment.session);
            if self.frontend.replay.fails_before(&request.0) {
                return "the client has no valid token";
            }
            let (decoded, response_type) = self.frontend.require_authentication(&self.identities, request);
            let is_close = matches!(&decoded, DecodedRequest::Write(Operation::CloseSession { .. }));
            if !self.take(xid, decoded, response_type).await {
                return "the session cannot continue on this connection";
            }
            if self.is_over {
                // Discard further input. Normally the writer sends the last response and then cancels this
                // task. If the client disconnects without reading that response, give the writer a grace
                // period and then stop.
                while self.frames.next().await.is_some() {}
                sleep(CLOSE_TIMEOUT).await;
                if is_close {
                    // The client's close request may never have been committed, so close the session on its
                    // behalf.
                    let Attachment { session, password, .. } = self.attachment;
                    self.frontend.coordinator.sessions().abandon_session(session, password);
                }
                return "the client disconnected";
            }
        }
        "the client disconnected"
    }

    /// Forwards one request to the session's inbox. Returns false if the connection must close.
    async fn take(&mut self, xid: i32, decoded: DecodedRequest, response_type: ResponseType) -> bool {
        let since = self.frames.read_at;
        let pending =
            |response_type, is_last, zxid| PendingRequest { xid, response_type, is_last, zxid, since };
        match decoded {
            DecodedRequest::Write(mut operation) => {
                // ZooKeeper's clients delete a subtree node by node, so no request shows that a role is meant.
                let deleted =
                    access_deletions(&operation).next().map(|step| Error::new(ErrorKind::NoAuth, step.path));
                if let Some(error) = deleted {
                    operation = Operation::Rejected(error);
                }
                self.submitted = self.submitted.next();
                let is_last = matches!(operation, Operation::CloseSession { .. });
                self.push_pending(pending(response_type, is_last, None));
                let acknowledged = WriteNumber(self.submitted.0 - 1);
                self.send(Incoming::Write { number: self.submitted, acknowledged, operation }).await
            }
            DecodedRequest::Read(request) => {
                self.push_pending(pending(response_type, false, None));
                self.send(Incoming::Read { xid: 0, request, consistency: Consistency::Session }).await
            }
            DecodedRequest::Rearm { since, watches } => {
                self.push_pending(pending(response_type, false, None));
                self.send(Incoming::Rearm { xid: 0, since, watches }).await
            }
            DecodedRequest::Reconfig(change) => {
                let changed = Box::pin(self.reconfigure(&change)).await;
                self.push_pending(pending(response_type, false, None));
                match changed {
                    Ok(()) => {
                        let request = reconfig::configuration();
                        self.send(Incoming::Read { xid: 0, request, consistency: Consistency::Session }).await
                    }
                    Err(error) => self.send(Incoming::Rejected { xid: 0, error }).await,
                }
            }
            DecodedRequest::Ping => {
                self.last_packet.record_ping();
                let sessions = self.frontend.coordinator.sessions();
                // After a restore, a create may wait in the inbox for longer than the client waits for this response.
                if sessions.restore_delay().is_some() {
                    sessions.heartbeat(self.attachment.session, self.attachment.epoch, 0);
                    return true;
                }
                self.send(Incoming::Heartbeat { sequence: 0 }).await
            }
            DecodedRequest::Auth { scheme, credential } => self.authenticate(xid, &scheme, &credential).await,
            DecodedRequest::Sasl(token) => {
                let (reply, identities) = Box::pin(self.frontend.sasl(&mut self.identities, token)).await;
                let (is_last, response_type) = (reply.is_failure(), ResponseType::Sasl(reply));
                self.push_pending(pending(response_type, is_last, Some(0)));
                self.identify(identities).await
            }
            DecodedRequest::Rejected(error, is_last) => {
                self.push_pending(pending(response_type, is_last, is_last.then_some(-1)));
                self.send(Incoming::Rejected { xid: 0, error }).await
            }
        }
    }

    async fn reconfigure(&self, decoded: &ReconfigRequest) -> Result<(), Error> {
        let changing = async {
            // Wait for all earlier requests to complete. If the writer stops first, this task is cancelled.
            self.pending.wait_empty().await;
            reconfig::change(&self.frontend, &self.identities, decoded).await
        };
        keep_alive_during(&self.frontend, self.attachment, Box::pin(changing)).await
    }

    async fn authenticate(&mut self, xid: i32, scheme: &str, credential: &[u8]) -> bool {
        let frontend = self.frontend.clone();
        let verifying = Box::pin(self.frontend.authenticate(&mut self.identities, scheme, credential));
        let authenticated = keep_alive_during(&frontend, self.attachment, verifying).await;
        if authenticated.as_ref().is_err_and(|error| error.kind.is_retryable()) {
            return false;
        }
        let (is_last, since) = (authenticated.is_err(), Instant::now());
        self.push_pending(PendingRequest {
            xid,
            response_type: ResponseType::Empty,
            is_last,
            zxid: Some(0),
            since,
        });
        match authenticated {
            Ok(identities) => self.identify(identities).await,
            Err(error) => self.send(Incoming::Rejected { xid: 0, error }).await,
        }
    }

    /// Charges the connection to the payer that it has after a login, and passes on the identities that were `added`.
    async fn identify(&mut self, added: Vec<Identity>) -> bool {
        let ZooKeeperFrontend { coordinator, caller, .. } = &self.frontend;
        if coordinator.authorizer().admit_connection(caller, &self.identities).is_err() {
            coordinator.sessions().reject_uncharged(self.attachment.session);
            return false;
        }
        self.frames.charge.transfer(caller.payer());
        self.send(Incoming::Identified { xid: 0, identities: added }).await
    }

    fn push_pending(&mut self, request: PendingRequest) {
        self.is_over |= request.is_last;
        self.pending.push(request);
    }

    async fn send(&self, incoming: Incoming) -> bool {
        self.inbox.send(incoming).await.is_ok()
    }
}

/// Runs a request that can take long. The client's pings are not read meanwhile, so this function sends
/// heartbeats to keep the session alive.
async fn keep_alive_during<T>(
    frontend: &ZooKeeperFrontend,
    Attachment { session, epoch, timeout_ms, .. }: Attachment,
    mut request: impl Future<Output = T> + Unpin,
) -> T {
    loop {
        match timeout(Duration::from_millis(u64::from(timeout_ms) / 3), &mut request).await {
            Ok(result) => return result,
            Err(_) => frontend.coordinator.sessions().touch(session, epoch),
        }
    }
}

struct ResponseWriter {
    writer: SocketWriter,
    is_encrypted: bool,
    outbox: OutboxReader,
    barrier: ResponseBarrier,
    pending: PendingRequests,
    counters: [Arc<Traffic>; 2],
    responses: ResponseCounters,
    /// The highest zxid sent in a response so far. A client must never see it decrease.
    zxid: u64,
    /// The statistics of the batch that is being encoded.
    sent: Sent,
}

/// Splits encoded messages into socket writes. Without TLS, all messages form one write. With TLS, each
/// message gets its own TLS record, as in ZooKeeper. Some clients read one message and then wait on the
/// socket, so they would miss further messages in the same record.
fn records(messages: &[u8], is_encrypted: bool) -> impl Iterator<Item = &[u8]> {
    let mut rest = messages;
    std::iter::from_fn(move || {
        let length = rest.first_chunk::<4>().map(|length| 4 + u32::from_be_bytes(*length) as usize);
        let end = length.filter(|end| is_encrypted && *end <= rest.len()).unwrap_or(rest.len());
        let record = rest.split_off(..end)?;
        (!record.is_empty()).then_some(record)
    })
}

impl ResponseWriter {
    async fn run(mut self) {
        let (mut out, mut unsent) = (BytesMut::new(), self.outbox.backlog().share(0));
        // Once the outbox has closed, allow only `CLOSE_TIMEOUT` for the remaining writes. Otherwise a client
        // that stops reading would block this task forever.
        let signal = self.outbox.signal();
        let mut close_deadline = std::pin::pin!(async move {
            signal.closed().await;
            sleep(CLOSE_TIMEOUT).await;
        });
        while let Ok(taken) = self.outbox.take(TAKE_MAX).await {
            if taken.is_empty() {
                return;
            }
            // If the barrier stays shut, close the connection. The exception is a client that is closing its
            // session: it no longer relies on the session, and no further heartbeat may be confirmed, so send
            // its responses anyway.
            let is_requested = taken.iter().any(|outgoing| !matches!(outgoing, Outgoing::Event(_)));
            if !self.barrier.wait_open(is_requested).await && !self.pending.is_closing() {
                break;
            }
            let (mut keep_open, mut earlier) = (true, Vec::new());
            self.sent = Sent::begin();
            for outgoing in taken {
                keep_open = self.put(&mut earlier, &mut out, outgoing);
                if !keep_open {
                    break;
                }
            }
            unsent.set(out.len() + earlier.iter().map(|(own, _)| own.len()).sum::<usize>());
            self.counters.iter().for_each(|counter| counter.record_sent(&self.sent));
            self.counters[1].record_response(self.zxid, &self.sent);
            let (writer, outbox) = (&mut self.writer, &self.outbox);
            let write = async {
                // Write in chunks and report progress, so that a slow client is not mistaken for a stalled
                // one.
                let parts = earlier.iter().map(|(own, shared)| (&own[..], &shared[..]));
                let parts: Vec<(&[u8], &[u8])> = parts.chain([(&out[..], &[][..])]).collect();
                for (own, shared) in parts {
                    for record in records(own, self.is_encrypted).chain([shared]) {
                        for piece in record.chunks(WRITE_BYTES) {
                            writer.write_all(piece).await?;
                            outbox.note_progress();
                        }
                    }
                }
                writer.flush().await
            };
            let is_written = tokio::select! {
                biased;
                written = write => written.is_ok(),
                () = &mut close_deadline => false,
            };
            if !is_written || !keep_open {
                break;
            }
            if out.capacity() > BUFFER_BYTES_MAX {
                out = BytesMut::new();
            }
            out.clear();
            unsent.set(0);
        }
        // The client may have disconnected already.
        let _ = timeout(CLOSE_TIMEOUT, self.writer.shutdown()).await;
    }

    /// Encodes one message into `out`. Returns false if the connection must close after it.
    ///
    /// Several connections can share the body of a read result, and such a body is not copied. Instead, the
    /// bytes encoded so far are moved from `out` to `earlier`, paired with the shared body. The caller must
    /// send all buffers in `earlier`, in order, and then `out`.
    fn put(&mut self, earlier: &mut Vec<(Bytes, Bytes)>, out: &mut BytesMut, outgoing: Outgoing) -> bool {
        self.sent.count_frame();
        self.responses.record(&outgoing);
        match outgoing {
            Outgoing::Event(event) => {
                put_event(out, event.body.position.zxid.0, event.body.kind, &event.body.path);
                true
            }
            Outgoing::Heartbeat { zxid, .. } => {
                put_empty(out, (XID_PING, self.advance_zxid(zxid)), 0);
                true
            }
            Outgoing::Write { reply, .. } => {
                let Some(request) = self.next_pending() else { return false };
                put_write(
                    out,
                    (request.xid, self.advance_zxid(reply.zxid)),
                    &request.response_type,
                    &reply.result,
                );
                !request.is_last
            }
            Outgoing::SharedRead { zxid, shared, .. } => {
                let Some(request) = self.next_pending() else { return false };
                let header = (request.xid, self.advance_zxid(zxid));
                let body = put_shared_read(out, header, &request.response_type, &shared);
                earlier.push((std::mem::take(out).freeze(), body));
                true
            }
            Outgoing::Read { reply, .. } => {
                let Some(request) = self.next_pending() else { return false };
                if crate::replies::is_oversized_batch(&request.response_type, &reply.result) {
                    return false;
                }
                let zxid = request.zxid.map_or_else(|| self.advance_zxid(reply.zxid), i64::cast_unsigned);
                put_read(out, (request.xid, zxid), &request.response_type, &reply.result);
                !request.is_last
            }
        }
    }

    fn advance_zxid(&mut self, zxid: Zxid) -> u64 {
        self.zxid = self.zxid.max(zxid.0);
        self.zxid
    }

    /// Pops the oldest pending request and records its latency. Returns `None` if no request is pending. The
    /// caller must then close the connection, because later responses would be matched to the wrong requests.
    fn next_pending(&mut self) -> Option<PendingRequest> {
        let request = self.pending.take()?;
        self.sent.complete(request.since);
        Some(request)
    }
}
