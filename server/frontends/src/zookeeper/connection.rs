//! Serves one ZooKeeper connection: the handshake, then a reader that fills the session's inbox and a writer
//! that drains its outbox.
//!
//! ZooKeeper's protocol has no write numbers, and responses must follow the order of the requests. So the
//! reader numbers the writes and queues the expected response type of each request. The coordinator responds
//! in request order, and the writer pops one queue entry per response. Watch events and ping responses are
//! interleaved with them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate_core::acl::Identity;
use quorate_core::command::Operation;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{WriteNumber, Zxid};
use quorate_core::reply::Attachment;
use quorate_core::request::Consistency;
use quorate_proto::zookeeper::jute::{Reader as Jute, take_frame};
use quorate_proto::zookeeper::records::{
    ConnectRequest, ConnectResponse, XID_PING, begin_frame, end_frame, put_event, put_reply_header,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::Door;
use super::gate::ResponseGate;
use super::notes::{Note, Notes};
use super::replies::{put_read, put_write};
use super::requests::{self, Asked, MembersAsked, Shape};
use super::traffic::Traffic;
use super::{four_letter, read_only, reconfig};
use crate::requests::Answers;
use quorate_coordination::connection::{Connect, Connection};
use quorate_coordination::inbox::{InboxSender, Incoming};
use quorate_coordination::outbox::{OutboxReader, Outgoing};
use quorate_coordination::serving::Serving;
use quorate_runtime::tasks::TaskGuard;

/// Maximum frame size, equal to ZooKeeper's default `jute.maxbuffer`. A larger frame closes the connection.
const FRAME_BYTES_MAX: usize = 0xf_ffff;
/// Timeout for receiving the connect request or a four-letter command.
const GREETING: Duration = Duration::from_secs(10);
/// Delay between attempts to attach a session during a leader change.
const ATTACH_AGAIN: Duration = Duration::from_millis(50);
/// The read buffer grows by this many bytes at a time.
const READ_BYTES: usize = 64 << 10;
/// Maximum size of one write to the socket.
const WRITE_BYTES: usize = 64 << 10;
/// Maximum number of messages taken from the outbox at once.
const TAKE_MAX: usize = 512;
/// A write buffer that grew beyond this many bytes is freed after use.
pub(super) const BUFFER_KEPT: usize = 256 << 10;

/// How long a client may take to read the last responses when its connection is closing.
pub(super) const PARTING: Duration = Duration::from_secs(10);

/// Serves one connection until it closes. `identities` are those from the client's address and TLS
/// certificate.
pub async fn serve<R, W>(door: Door, reader: R, writer: W, address: SocketAddr, identities: Vec<Identity>)
where
    R: AsyncRead + Unpin + Send + Sync + 'static,
    W: AsyncWrite + Unpin + Send,
{
    let mut frames = Frames { reader, buffer: BytesMut::with_capacity(4096) };
    match timeout(GREETING, frames.begin()).await {
        Ok(Some(Beginning::Word(word))) => four_letter::answer(&door, word, &identities, writer).await,
        Ok(Some(Beginning::Frame(frame))) => {
            let Ok(hello) = ConnectRequest::read(&mut Jute::new(frame)) else { return };
            if hello.read_only == Some(true) && door.coordinator.ensure_serving().await.is_err() {
                read_only::serve(door, frames, writer, hello, identities).await;
            } else {
                open(door, frames, writer, (address, hello), identities).await;
            }
        }
        Ok(None) | Err(_) => {}
    }
}

/// Completes the handshake by opening or resuming a session, then serves the session.
async fn open<R, W>(
    door: Door,
    frames: Frames<R>,
    mut writer: W,
    (address, hello): (SocketAddr, ConnectRequest),
    identities: Vec<Identity>,
) where
    R: AsyncRead + Unpin + Send + Sync + 'static,
    W: AsyncWrite + Unpin + Send,
{
    let seen = Zxid(hello.last_zxid_seen.max(0).unsigned_abs());
    let is_from_elsewhere = hello.resume().is_some() && is_ahead_of_all(&door, seen).await;
    let connect = Connect {
        // A client that comes from another cluster must be told that its session has expired before it opens
        // a new one, so its last seen zxid is ignored.
        resume: hello.resume(),
        timeout_ms: u32::try_from(hello.timeout_ms).unwrap_or(0),
        last_zxid_seen: if is_from_elsewhere { Zxid(0) } else { seen },
        // ZooKeeper's protocol never replays responses from an earlier connection.
        acknowledged: WriteNumber(u64::MAX),
        identities: identities.clone(),
    };
    let read_only = hello.read_only.map(|_| false);
    let mut out = BytesMut::new();
    let connection = match attach(&door, &connect).await {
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
    let session_timeout = Duration::from_millis(attachment.timeout_ms.into());
    let mut gate = ResponseGate::new(connection.confirmed_at.clone(), session_timeout);
    if !gate.is_open() {
        // Attaching was slow, and the connect response restarts the client's timer like any other response,
        // so touch the session first.
        door.coordinator.touch(attachment.session, attachment.epoch);
    }
    if !gate.wait_open().await {
        return;
    }
    let timeout_ms = i32::try_from(attachment.timeout_ms).unwrap_or(i32::MAX);
    let session = attachment.session.0.cast_signed();
    ConnectResponse { timeout_ms, session, password: attachment.password, read_only }.put(&mut out);
    if writer.write_all(&out).await.and(writer.flush().await).is_err() {
        return;
    }
    let traffic = Arc::new(Traffic::default());
    let _listed = door.connections.list(address, attachment.session, attachment.timeout_ms, traffic.clone());
    converse(door, frames, writer, (connection, gate), (identities, traffic)).await;
}

/// Returns whether the client has seen a zxid beyond the cluster's latest. This happens when it was connected
/// to the cluster that this one was migrated or restored from.
async fn is_ahead_of_all(door: &Door, seen: Zxid) -> bool {
    let is_ahead = || door.coordinator.last_zxid() < seen;
    is_ahead() && door.coordinator.wait_fresh(Consistency::Linearizable).await.is_ok() && is_ahead()
}

/// Opens or resumes the session. The client waits during an election. A stale member rejects it, so that it tries
/// another member.
async fn attach(door: &Door, connect: &Connect) -> Result<Connection, Error> {
    loop {
        match door.coordinator.connect(connect.clone()).await {
            // The connection to the leader was lost. Attaching again is harmless.
            Err(error)
                if error.kind == ErrorKind::Unavailable && door.coordinator.serving() == Serving::Current =>
            {
                sleep(ATTACH_AGAIN).await;
            }
            result => return result,
        }
    }
}

async fn converse<R, W>(
    door: Door,
    frames: Frames<R>,
    writer: W,
    (connection, gate): (Connection, ResponseGate),
    (identities, traffic): (Vec<Identity>, Arc<Traffic>),
) where
    R: AsyncRead + Unpin + Send + Sync + 'static,
    W: AsyncWrite + Unpin + Send,
{
    let notes = Notes::default();
    let Connection { attachment, zxid, inbox, outbox, closer, guard, .. } = connection;
    let counters = [door.traffic.clone(), traffic];
    let (is_encrypted, answers) = (door.is_encrypted, door.answers.clone());
    let coordinator = door.coordinator.clone();
    let reading = ReadingHalf {
        door,
        counters: counters.clone(),
        frames,
        inbox,
        notes: notes.clone(),
        attachment,
        submitted: attachment.last_applied,
        identities,
        is_over: false,
    };
    let reader = TaskGuard::spawn("zookeeper reader", async move {
        closer.close(tokio::select! {
            biased;
            reason = coordinator.until_stale() => reason.into(),
            reason = reading.run() => Error::new(ErrorKind::Unavailable, reason),
        });
    });
    let writing = WritingHalf { writer, is_encrypted, outbox, gate, notes, counters, answers, zxid: zxid.0 };
    writing.run().await;
    drop(reader);
    drop(guard);
}

/// The first input on a connection.
enum Beginning {
    /// A length-prefixed frame, which should be a connect request.
    Frame(Bytes),
    /// A four-letter command.
    Word([u8; 4]),
}

/// Reads length-prefixed frames from a socket.
pub(super) struct Frames<R> {
    reader: R,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    async fn begin(&mut self) -> Option<Beginning> {
        while self.buffer.len() < 4 {
            self.fill().await?;
        }
        let word = [self.buffer[0], self.buffer[1], self.buffer[2], self.buffer[3]];
        if word.iter().all(u8::is_ascii_lowercase) {
            return Some(Beginning::Word(word));
        }
        self.next().await.map(Beginning::Frame)
    }

    /// Returns the next frame, or `None` at the end of the stream or on invalid framing.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(frame) = self.buffered()? {
                return Some(frame);
            }
            self.fill().await?;
        }
    }

    /// Returns a frame that has already arrived. The outer `None` means that the bytes are not a frame.
    fn buffered(&mut self) -> Option<Option<Bytes>> {
        take_frame(&mut self.buffer, FRAME_BYTES_MAX).ok()
    }

    async fn fill(&mut self) -> Option<()> {
        if self.buffer.capacity() - self.buffer.len() < 4096 {
            self.buffer.reserve(READ_BYTES);
        }
        match self.reader.read_buf(&mut self.buffer).await {
            Ok(0) | Err(_) => None,
            Ok(_) => Some(()),
        }
    }
}

struct ReadingHalf<R> {
    door: Door,
    /// Counters of all ZooKeeper clients, and of this connection.
    counters: [Arc<Traffic>; 2],
    frames: Frames<R>,
    inbox: InboxSender,
    notes: Notes,
    attachment: Attachment,
    submitted: WriteNumber,
    identities: Vec<Identity>,
    /// The connection closes after an already pending response, so no more requests are processed.
    is_over: bool,
}

impl<R: AsyncRead + Unpin> ReadingHalf<R> {
    /// Reads requests until the connection or the session ends, and returns the reason.
    async fn run(mut self) -> &'static str {
        while let Some(frame) = self.frames.next().await {
            self.counters.iter().for_each(|counter| counter.receive());
            let mut jute = Jute::new(frame);
            let (Ok(xid), Ok(code)) = (jute.int(), jute.int()) else {
                return "received a frame without a request header";
            };
            let (asked, shape) = requests::read(code, &mut jute, self.attachment.session);
            let is_close = matches!(&asked, Asked::Write(Operation::CloseSession { .. }));
            if !self.take(xid, asked, shape).await {
                return "the session has ended";
            }
            if self.is_over {
                // The writer stops after the last response. If the client disconnects without waiting for it,
                // the reader stops after a grace period.
                while self.frames.next().await.is_some() {}
                sleep(PARTING).await;
                if is_close {
                    // The client's close request may never have been committed, so close the session on its
                    // behalf.
                    let Attachment { session, password, .. } = self.attachment;
                    self.door.coordinator.abandon_session(session, password);
                }
                return "the client disconnected";
            }
        }
        "the client disconnected"
    }

    /// Forwards one request to the session's inbox. Returns false if the inbox is closed.
    async fn take(&mut self, xid: i32, asked: Asked, shape: Shape) -> bool {
        match asked {
            Asked::Write(operation) => {
                self.submitted = self.submitted.next();
                let is_last = matches!(operation, Operation::CloseSession { .. });
                self.note(Note { xid, shape, is_last, zxid: None, since: Instant::now() });
                let acknowledged = WriteNumber(self.submitted.0 - 1);
                self.send(Incoming::Write { number: self.submitted, acknowledged, operation }).await
            }
            Asked::Read(request) => {
                self.note(Note { xid, shape, is_last: false, zxid: None, since: Instant::now() });
                self.send(Incoming::Read { xid: 0, request, consistency: Consistency::Session }).await
            }
            Asked::Rearm { since, watches } => {
                self.note(Note { xid, shape, is_last: false, zxid: None, since: Instant::now() });
                self.send(Incoming::Rearm { xid: 0, since, watches }).await
            }
            Asked::Reconfig(change) => {
                let changed = self.reconfigure(&change).await;
                let since = Instant::now();
                self.note(Note { xid, shape, is_last: false, zxid: None, since });
                match changed {
                    Ok(()) => {
                        let request = reconfig::configuration();
                        self.send(Incoming::Read { xid: 0, request, consistency: Consistency::Session }).await
                    }
                    Err(error) => self.send(Incoming::Refused { xid: 0, error }).await,
                }
            }
            Asked::Ping => self.send(Incoming::Heartbeat { sequence: 0 }).await,
            Asked::Auth { scheme, credential } => self.authenticate(xid, &scheme, &credential).await,
            Asked::Refused(error, is_last) => {
                let zxid = is_last.then_some(-1);
                self.note(Note { xid, shape, is_last, zxid, since: Instant::now() });
                self.send(Incoming::Refused { xid: 0, error }).await
            }
        }
    }

    /// Runs a membership change, which can take a long time. The client's later requests and pings are not
    /// read meanwhile, so this touches the session to keep it alive.
    async fn reconfigure(&self, asked: &MembersAsked) -> Result<(), Error> {
        let Attachment { session, epoch, timeout_ms, .. } = self.attachment;
        let mut changing = std::pin::pin!(async {
            // Wait for all earlier requests to complete. If the writer stops first, this task is cancelled.
            self.notes.all_taken().await;
            reconfig::change(&self.door, &self.identities, asked).await
        });
        loop {
            match timeout(Duration::from_millis(u64::from(timeout_ms) / 3), &mut changing).await {
                Ok(changed) => return changed,
                Err(_) => self.door.coordinator.touch(session, epoch),
            }
        }
    }

    async fn authenticate(&mut self, xid: i32, scheme: &str, credential: &[u8]) -> bool {
        let proved = self.door.prove(&mut self.identities, scheme, credential);
        let (is_last, since) = (proved.is_err(), Instant::now());
        self.note(Note { xid, shape: Shape::Empty, is_last, zxid: Some(0), since });
        match proved {
            Ok(identities) => self.send(Incoming::Identified { xid: 0, identities }).await,
            Err(error) => self.send(Incoming::Refused { xid: 0, error }).await,
        }
    }

    fn note(&mut self, note: Note) {
        self.is_over |= note.is_last;
        self.notes.push(note);
    }

    async fn send(&self, incoming: Incoming) -> bool {
        self.inbox.send(incoming).await.is_ok()
    }
}

struct WritingHalf<W> {
    writer: W,
    is_encrypted: bool,
    outbox: OutboxReader,
    gate: ResponseGate,
    notes: Notes,
    counters: [Arc<Traffic>; 2],
    answers: Answers,
    /// The highest zxid sent in a response so far. A client must never see it decrease.
    zxid: u64,
}

/// Splits encoded messages into socket writes: a single write without TLS, or one TLS record per message, as
/// ZooKeeper does. Some clients read one message and then poll the socket, even if the record held more.
fn records(messages: &[u8], is_encrypted: bool) -> impl Iterator<Item = &[u8]> {
    let mut rest = messages;
    std::iter::from_fn(move || {
        let length = rest.first_chunk::<4>().map(|length| 4 + u32::from_be_bytes(*length) as usize);
        let end = length.filter(|end| is_encrypted && *end <= rest.len()).unwrap_or(rest.len());
        let record = rest.split_off(..end)?;
        (!record.is_empty()).then_some(record)
    })
}

impl<W: AsyncWrite + Unpin> WritingHalf<W> {
    async fn run(mut self) {
        let mut out = BytesMut::new();
        // Bound the time after the outbox closes: a client that stops reading would otherwise block a write
        // forever.
        let signal = self.outbox.signal();
        let mut parting = std::pin::pin!(async move {
            signal.closed().await;
            sleep(PARTING).await;
        });
        while let Ok(taken) = self.outbox.take(TAKE_MAX).await {
            if taken.is_empty() {
                return;
            }
            // A client that is closing its session no longer relies on it, and the leader may never confirm
            // another heartbeat, so send the responses anyway.
            if !self.gate.wait_open().await && !self.notes.is_closing() {
                break;
            }
            let mut goes_on = true;
            for outgoing in taken {
                goes_on = self.put(&mut out, outgoing);
                if !goes_on {
                    break;
                }
            }
            let (writer, outbox) = (&mut self.writer, &self.outbox);
            let write = async {
                // Write in chunks and report progress, so that a slow client is not mistaken for a stalled
                // one.
                for piece in records(&out, self.is_encrypted).flat_map(|record| record.chunks(WRITE_BYTES)) {
                    writer.write_all(piece).await?;
                    outbox.note_progress();
                }
                writer.flush().await
            };
            let is_written = tokio::select! {
                biased;
                written = write => written.is_ok(),
                () = &mut parting => false,
            };
            if !is_written || !goes_on {
                break;
            }
            if out.capacity() > BUFFER_KEPT {
                out = BytesMut::new();
            }
            out.clear();
        }
        // The client may have disconnected already.
        let _ = timeout(PARTING, self.writer.shutdown()).await;
    }

    /// Encodes one message into `out`. Returns false if the connection must close after it.
    fn put(&mut self, out: &mut BytesMut, outgoing: Outgoing) -> bool {
        self.counters.iter().for_each(|counter| counter.send());
        self.answers.note(&outgoing);
        match outgoing {
            Outgoing::Event(event) => {
                put_event(out, event.body.position.zxid.0, event.body.kind, &event.body.path);
                true
            }
            Outgoing::Heartbeat { zxid, .. } => {
                let frame = begin_frame(out);
                put_reply_header(out, XID_PING, self.told(zxid), 0);
                end_frame(out, frame);
                true
            }
            Outgoing::Write { reply, .. } => {
                let Some(note) = self.next_note() else { return false };
                put_write(out, (note.xid, self.told(reply.zxid)), &note.shape, &reply.result);
                !note.is_last
            }
            Outgoing::Read { reply, .. } => {
                let Some(note) = self.next_note() else { return false };
                let zxid = note.zxid.map_or_else(|| self.told(reply.zxid), i64::cast_unsigned);
                put_read(out, (note.xid, zxid), &note.shape, &reply.result);
                !note.is_last
            }
        }
    }

    fn told(&mut self, zxid: Zxid) -> u64 {
        self.zxid = self.zxid.max(zxid.0);
        self.zxid
    }

    /// Pops the oldest pending request and records its latency. On `None` the caller closes the connection,
    /// because later responses would be matched to the wrong requests.
    fn next_note(&self) -> Option<Note> {
        let note = self.notes.take()?;
        self.counters.iter().for_each(|counter| counter.answer(note.since.elapsed()));
        Some(note)
    }
}
