//! An in-process fake of a one-member cluster: the core state machine behind the `Session` gRPC service, with
//! fault injection.
//!
//! Unlike the real server, it has no replication, storage, limits or timeouts. It keeps the same ordering
//! guarantees: events precede the responses that reflect them, and responses follow write order.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorate::{Client, ErrorKind, Rejection};
use quorate_core::access::acl::Identity;
use quorate_core::id::{AttachEpoch, MemberId, Position, SessionId, Timestamp, WriteNumber, Zxid};
use quorate_core::operations::command::{CloseReason, Command, EntryHeader, Operation, Origin};
use quorate_core::operations::reply::{Attachment, ReadReply, ReadResult, WriteReply, WriteResult};
use quorate_core::operations::request::{ReadRequest, WatchKind};
use quorate_core::state::{Caller, CommandOutcome, State};
use quorate_core::watches::{WatcherId, Watches, events_by_watcher};
use quorate_proto::convert::results::connected;
use quorate_proto::convert::{SessionRequest, bytes16, reply_to_read, reply_to_write, status_from_error};
use quorate_proto::v1;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::Stream;
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::{Request, Response, Status, Streaming};

use crate::calls::Calls;

const MEMBER: MemberId = MemberId(1);

/// A running fake member. Dropping it stops the server.
pub struct Fake {
    pub address: String,
    pub member: Arc<Member>,
    task: JoinHandle<()>,
}

impl Drop for Fake {
    fn drop(&mut self) {
        self.task.abort();
        if let Some(path) = self.address.strip_prefix("unix:") {
            std::fs::remove_file(path).expect("the socket exists");
        }
    }
}

/// The faults that a test can inject.
#[derive(Default)]
pub struct Faults {
    /// Rejects every `Connect` and probe.
    pub reject_connects: AtomicBool,
    /// Delays the handling of every `Connect`, in milliseconds.
    pub connect_delay_ms: AtomicU64,
    /// Ignores heartbeats.
    pub ignore_heartbeats: AtomicBool,
    /// Stops reading frames.
    pub stop_reading: AtomicBool,
    /// Counts down the writes that the member applies without responding. A write that arrives when the count
    /// is 0 makes the member drop all connections. `u64::MAX` disables this fault.
    pub writes_until_cut: AtomicU64,
    /// The number of further writes to reject with `Overloaded`, as a rate quota does.
    pub reject_writes: AtomicU64,
    /// Drops responses. Events are still sent.
    pub drop_responses: AtomicBool,
}

pub struct Member {
    inner: Mutex<Inner>,
    pub faults: Faults,
}

struct Inner {
    state: State,
    watches: Watches,
    connections: HashMap<u64, Connection>,
    connection_last: u64,
    clock: i64,
    /// The per-session sequence number of each write received so far. A resent write appears more than once.
    received_writes: Vec<u64>,
}

struct Connection {
    session: SessionId,
    epoch: AttachEpoch,
    acknowledged: WriteNumber,
    identities: Vec<Identity>,
    frames: mpsc::UnboundedSender<Result<v1::ServerFrame, Status>>,
}

impl Fake {
    pub async fn start() -> Fake {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is available");
        let address = listener.local_addr().expect("the listener is bound").to_string();
        let member = Arc::new(Member {
            inner: Mutex::new(Inner {
                state: State::new(),
                watches: Watches::default(),
                connections: HashMap::new(),
                connection_last: 0,
                clock: 0,
                received_writes: Vec::new(),
            }),
            faults: Faults { writes_until_cut: AtomicU64::new(u64::MAX), ..Faults::default() },
        });
        let served = member.router().serve_with_incoming(TcpListenerStream::new(listener));
        let task = tokio::spawn(async { served.await.expect("the fake serves until it is aborted") });
        Fake { address, member, task }
    }

    /// Pauses tokio's clock and starts a fake. Time then passes only while the client and the fake are idle,
    /// so a test can assert deadlines on a busy machine.
    pub async fn start_on_simulated_time() -> Fake {
        tokio::time::pause();
        // Unlike TCP, a Unix socket delivers without the kernel's timers.
        let path = std::env::temp_dir().join(format!("quorate-fake-{:x}", fastrand::u64(..)));
        let listener = tokio::net::UnixListener::bind(&path).expect("the path is free");
        let mut fake = Fake::start().await;
        let incoming = tokio_stream::wrappers::UnixListenerStream::new(listener);
        let mut served = Box::pin(fake.member.router().serve_with_incoming(incoming));
        fake.task.abort();
        fake.address = format!("unix:{}", path.display());
        // A paused clock jumps to the next timer whenever tasks wait for I/O. This timer keeps the jumps short.
        fake.task = tokio::spawn(async move {
            while tokio::time::timeout(Duration::from_millis(1), &mut served).await.is_err() {}
        });
        fake
    }

    pub async fn client(&self) -> Client {
        self.client_with_timeout(Duration::from_secs(10)).await
    }

    pub async fn client_with_timeout(&self, timeout: Duration) -> Client {
        Client::builder()
            .endpoints([self.address.clone()])
            .session_timeout(timeout)
            .connect()
            .await
            .expect("the fake accepts sessions")
    }
}

impl Member {
    fn router(self: &Arc<Self>) -> tonic::transport::server::Router {
        tonic::transport::Server::builder()
            .add_service(v1::session_server::SessionServer::new(SessionService(self.clone())))
            .add_service(Calls::<true>(self.clone()))
            .add_service(Calls::<false>(self.clone()))
    }

    /// Responds to a probe. The fake has no timers, so there is nothing to extend.
    pub(crate) fn renew(&self, session: SessionId) -> Result<(), Rejection> {
        if self.faults.reject_connects.load(Ordering::SeqCst) {
            return Err(Rejection::new(ErrorKind::Unavailable, "injected probe failure"));
        }
        self.lock().state.session(session).map(drop).ok_or_else(|| ErrorKind::SessionExpired.into())
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("no test panics while it holds the lock")
    }

    /// Drops all connections. Undelivered messages are lost.
    pub fn cut(&self) {
        let mut inner = self.lock();
        for (id, connection) in std::mem::take(&mut inner.connections) {
            inner.watches.remove_watcher(WatcherId(id));
            let _ = connection.frames.send(Err(Status::unavailable("injected disconnect")));
        }
    }

    /// Applies `writes` more writes without responding to them, then drops all connections at the next write.
    pub fn cut_after(&self, writes: u64) {
        self.faults.writes_until_cut.store(writes, Ordering::SeqCst);
    }

    /// Returns the per-session sequence number of each write received so far. A resent write appears more
    /// than once.
    pub fn received_writes(&self) -> Vec<u64> {
        self.lock().received_writes.clone()
    }

    pub fn sessions(&self) -> usize {
        self.lock().state.sessions().count()
    }

    /// Returns the number of registered watches.
    pub fn watches(&self) -> usize {
        let inner = self.lock();
        inner.connections.keys().map(|id| inner.watches.count_of(WatcherId(*id))).sum()
    }

    /// Returns the paths of the nodes that a leader would eventually remove.
    pub fn expirable_nodes(&self) -> Vec<String> {
        self.lock().state.expirable_nodes().map(|node| node.path).collect()
    }

    pub fn zxid(&self) -> Zxid {
        self.lock().state.zxid()
    }

    /// Applies a write as if another client had sent it.
    pub fn write(&self, operation: Operation) -> WriteReply {
        self.lock().call(operation)
    }

    /// Expires a session, as the leader would.
    pub fn expire(&self, session: SessionId) {
        let mut inner = self.lock();
        let epoch = inner.state.session(session).expect("the session exists").epoch;
        inner.apply(
            Origin::Internal,
            Vec::new(),
            Operation::CloseSession { session, reason: CloseReason::Expired { epoch } },
        );
    }
}

impl Inner {
    fn apply(&mut self, origin: Origin, identities: Vec<Identity>, operation: Operation) -> CommandOutcome {
        self.clock += 1;
        let mut entropy = [7; 16];
        entropy[..8].copy_from_slice(&self.clock.to_be_bytes());
        let header = EntryHeader { time: Timestamp(self.clock), entropy };
        let command = Command { origin, identities: identities.into(), operation };
        let applied = self.state.apply(&header, &command);
        let connections = &self.connections;
        for (index, change) in applied.changes.iter().enumerate() {
            self.watches.match_change(change, &mut |body, matched, _| {
                for (watcher, mut event) in events_by_watcher(&body, matched) {
                    event.is_last_change = index + 1 == applied.changes.len();
                    if let Some(connection) = connections.get(&watcher.0) {
                        connection.send((&event).into());
                    }
                }
            });
        }
        if let Some(ended) = applied.ended_session {
            let closed = matches!(
                applied.outcome,
                CommandOutcome::Reply(WriteReply { result: Ok(WriteResult::SessionClosed), .. })
            );
            let by_owner = closed && !matches!(command.origin, Origin::Internal);
            for connection in self.connections.values().filter(|connection| connection.session == ended) {
                if !by_owner {
                    let expired = Rejection::from(ErrorKind::SessionExpired);
                    let _ = connection.frames.send(Err(status_from_error(&expired)));
                }
            }
        }
        applied.outcome
    }

    fn call(&mut self, operation: Operation) -> WriteReply {
        let origin = Origin::Call { member: MEMBER, ticket: 0, request: None };
        match self.apply(origin, Vec::new(), operation) {
            CommandOutcome::Reply(reply) => reply,
            other => panic!("unexpected result of a call without a request id: {other:?}"),
        }
    }

    fn attach(&mut self, operation: Operation) -> Result<Attachment, Rejection> {
        match self.call(operation).result? {
            WriteResult::SessionOpened(attachment) | WriteResult::Attached(attachment) => Ok(attachment),
            other => panic!("unexpected result of an attach: {other:?}"),
        }
    }

    fn add_watch(&mut self, id: u64, request: &ReadRequest) -> Result<ReadResult, Rejection> {
        let ReadRequest::AddWatch { id: watch, path, kind, since, with_value } = request else {
            unreachable!("called for AddWatch only")
        };
        let one_shot = !matches!(kind, WatchKind::Persistent | WatchKind::Recursive);
        if let Some(since) = since {
            for change in self.state.changes_since(*since)? {
                for (event, _) in Watches::replay(*watch, path, *kind, *with_value, &change) {
                    self.connections[&id].send((&event).into());
                    if one_shot {
                        return Ok(ReadResult::Watch);
                    }
                }
            }
        }
        self.watches.add(WatcherId(id), *watch, path, *kind, *with_value);
        Ok(ReadResult::Watch)
    }

    fn read(&mut self, id: u64, request: &ReadRequest) -> Result<ReadResult, Rejection> {
        match request {
            ReadRequest::AddWatch { .. } => return self.add_watch(id, request),
            ReadRequest::RemoveWatch { id: watch, path, kind } => {
                return self.watches.remove(WatcherId(id), *watch, path, *kind).map(|()| ReadResult::Watch);
            }
            _ => {}
        }
        let connection = &self.connections[&id];
        let caller = Caller { identities: &connection.identities, session: Some(connection.session) };
        let result = self.state.read(request, &caller);
        let requested_watch = match request {
            ReadRequest::Get { path, watch } => watch.map(|watch| (watch, path, WatchKind::Data)),
            ReadRequest::Exists { path, watch } => watch.map(|watch| (watch, path, WatchKind::Exists)),
            ReadRequest::List { path, watch, .. } => watch.map(|watch| (watch, path, WatchKind::Child)),
            _ => None,
        };
        if let Some((watch, path, kind)) = requested_watch
            && (result.is_ok() || kind == WatchKind::Exists)
        {
            self.watches.add(WatcherId(id), watch, path, kind, false);
        }
        result
    }
}

impl Connection {
    fn send(&self, message: v1::ServerMessage) {
        // Ignore send errors: the client may have disconnected.
        let _ = self.frames.send(Ok(v1::ServerFrame { messages: vec![message], ..Default::default() }));
    }
}

struct SessionService(Arc<Member>);

type Frames = Pin<Box<dyn Stream<Item = Result<v1::ServerFrame, Status>> + Send>>;

#[tonic::async_trait]
impl v1::session_server::Session for SessionService {
    type OpenStream = Frames;

    async fn open(&self, request: Request<Streaming<v1::ClientFrame>>) -> Result<Response<Frames>, Status> {
        let mut incoming = request.into_inner();
        let first = incoming.message().await?.expect("the client sends a handshake frame");
        let (sender, frames) = mpsc::unbounded_channel();
        let member = self.0.clone();
        if let delay @ 1.. = member.faults.connect_delay_ms.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(delay)).await;
        }
        match member.handshake(first, sender.clone()) {
            Ok(id) => {
                tokio::spawn(async move {
                    while let Ok(Some(frame)) = incoming.message().await {
                        while member.faults.stop_reading.load(Ordering::SeqCst) {
                            tokio::time::sleep(Duration::from_millis(5)).await;
                        }
                        if member.serve(id, frame).is_err() {
                            return;
                        }
                    }
                    let mut inner = member.lock();
                    inner.connections.remove(&id);
                    inner.watches.remove_watcher(WatcherId(id));
                });
            }
            Err(error) => {
                let greeting = Some(v1::server_frame::Greeting::Refused(error.into()));
                let _ = sender.send(Ok(v1::ServerFrame { greeting, ..Default::default() }));
            }
        }
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(frames))))
    }
}

/// The error for a connection that was dropped.
struct Cut;

impl Member {
    fn handshake(
        &self,
        first: v1::ClientFrame,
        frames: mpsc::UnboundedSender<Result<v1::ServerFrame, Status>>,
    ) -> Result<u64, Rejection> {
        let hello = first.connect.expect("the first frame carries a Connect");
        if self.faults.reject_connects.load(Ordering::SeqCst) {
            return Err(Rejection::new(ErrorKind::Unavailable, "injected handshake failure"));
        }
        let mut inner = self.lock();
        if inner.state.zxid().0 < hello.last_zxid_seen {
            return Err(ErrorKind::MemberBehind.into());
        }
        let timeout_ms = hello.timeout_ms;
        let attachment = match hello.resume {
            None => inner.attach(Operation::OpenSession { timeout_ms, member: MEMBER })?,
            Some(resume) => inner.attach(Operation::Attach {
                session: SessionId(resume.session_id),
                password: bytes16(&resume.password, "password")?,
                member: MEMBER,
                timeout_ms,
            })?,
        };
        let older: Vec<u64> = inner
            .connections
            .iter()
            .filter(|(_, connection)| connection.session == attachment.session)
            .map(|(id, _)| *id)
            .collect();
        for id in older {
            let moved = status_from_error(&ErrorKind::SessionMoved.into());
            let _ =
                inner.connections.remove(&id).expect("the id was collected above").frames.send(Err(moved));
            inner.watches.remove_watcher(WatcherId(id));
        }
        inner.connection_last += 1;
        let id = inner.connection_last;
        let greeting = connected(attachment, MEMBER, inner.state.zxid());
        let greeting = Some(v1::server_frame::Greeting::Connected(greeting));
        let _ = frames.send(Ok(v1::ServerFrame { greeting, ..Default::default() }));
        let identities = hello.credentials.iter().map(identity).collect();
        let acknowledged = WriteNumber(first.acknowledged);
        let (session, epoch) = (attachment.session, attachment.epoch);
        let connection = Connection { session, epoch, acknowledged, identities, frames };
        for (number, reply) in inner.state.replies_after(session, acknowledged) {
            connection.send(reply_to_write(number, reply).into());
        }
        inner.connections.insert(id, connection);
        Ok(id)
    }

    fn serve(&self, id: u64, frame: v1::ClientFrame) -> Result<(), Cut> {
        let mut inner = self.lock();
        let connection = inner.connections.get_mut(&id).ok_or(Cut)?;
        connection.acknowledged = connection.acknowledged.max(WriteNumber(frame.acknowledged));
        let session = connection.session;
        for request in frame.requests {
            match SessionRequest::from_wire(request, session).expect("the SDK sends valid requests") {
                SessionRequest::Write { number, mut operation } => {
                    if self.faults.reject_writes.load(Ordering::SeqCst) > 0 {
                        self.faults.reject_writes.fetch_sub(1, Ordering::SeqCst);
                        operation = Operation::Rejected(ErrorKind::Overloaded.into());
                    }
                    let left = self.faults.writes_until_cut.load(Ordering::SeqCst);
                    if left == 0 {
                        self.faults.writes_until_cut.store(u64::MAX, Ordering::SeqCst);
                        drop(inner);
                        self.cut();
                        return Err(Cut);
                    }
                    if left != u64::MAX {
                        self.faults.writes_until_cut.store(left - 1, Ordering::SeqCst);
                    }
                    inner.received_writes.push(number.0);
                    let (epoch, acknowledged, identities) = {
                        let connection = &inner.connections[&id];
                        (connection.epoch, connection.acknowledged, connection.identities.clone())
                    };
                    let origin = Origin::Session { session, epoch, number, acknowledged };
                    let outcome = inner.apply(origin, identities, operation);
                    // Withhold responses while a disconnect is scheduled, as if the disconnect had lost them.
                    let muted = left != u64::MAX || self.faults.drop_responses.load(Ordering::SeqCst);
                    match outcome {
                        CommandOutcome::Reply(reply) | CommandOutcome::Repeat(reply) if !muted => {
                            inner.connections[&id].send(reply_to_write(number, reply).into());
                        }
                        CommandOutcome::Reply(_) | CommandOutcome::Repeat(_) => {}
                        // The write was in flight when its session ended, which the client has been told.
                        CommandOutcome::Stale(error) if error.kind == ErrorKind::SessionExpired => continue,
                        other => panic!("unexpected result of write {}: {other:?}", number.0),
                    }
                }
                SessionRequest::Read { xid, request, .. } => {
                    let result = inner.read(id, &request);
                    let reply = ReadReply { zxid: inner.state.zxid(), result };
                    if !self.faults.drop_responses.load(Ordering::SeqCst) {
                        inner.connections[&id].send(reply_to_read(xid, reply).into());
                    }
                }
                SessionRequest::Auth { xid, scheme, credential } => {
                    let identity = identity(&v1::Credential { scheme, credential });
                    let connection = inner.connections.get_mut(&id).expect("the connection was found above");
                    connection.identities.push(identity.clone());
                    let result = Ok(ReadResult::Identities(vec![identity]));
                    connection.send(reply_to_read(xid, ReadReply { zxid: Zxid(0), result }).into());
                }
            }
        }
        if let Some(heartbeat) = frame.heartbeat
            && !self.faults.ignore_heartbeats.load(Ordering::SeqCst)
        {
            let zxid = inner.state.zxid();
            let outcome = v1::HeartbeatAnswer {
                sequence: heartbeat.sequence,
                zxid: zxid.0,
                delivered_through: Some(Position::after(zxid).into()),
            };
            let message = Some(v1::server_message::Message::Heartbeat(outcome));
            inner.connections[&id].send(v1::ServerMessage { message });
        }
        Ok(())
    }
}

fn identity(credential: &v1::Credential) -> Identity {
    Identity {
        scheme: credential.scheme.clone(),
        id: String::from_utf8_lossy(&credential.credential).into_owned(),
    }
}
