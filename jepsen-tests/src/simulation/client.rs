//! A simulated client: a session that outlives its connections, like the SDK's.
//!
//! The client numbers its writes and keeps them until it has a response. After losing a connection, it
//! resumes the session on any member and resends the writes that were not applied. Sometimes it abandons
//! those writes instead and reuses their numbers. That is safe because resuming starts a new session epoch,
//! in which writes from older connections are rejected.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_coordination::connection::Connect;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, WriteNumber, Zxid};
use quorate_core::operations::command::Operation;
use quorate_core::operations::reply::{ReadReply, WriteReply};
use quorate_core::operations::request::{Consistency, ReadRequest};
use quorate_state::sessions::inbox::Incoming;
use quorate_state::sessions::outbox::Outgoing;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};

use super::host::Shared;
use super::incarnation::Node;
use super::invariants::session_view::SessionView;
use super::link::{ConnectError, Down, Handshake, Link, connect};
use super::watcher::Watcher;

/// The client switches to another member after this long without a message.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The capacity of the request queue that all workers of a client share.
const REQUEST_QUEUE_CAPACITY: usize = 64;

/// The reason why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoReply {
    /// The request may have taken effect.
    Unknown,
    /// The request did not take effect and never will.
    NotApplied,
}

/// A request submitted to the client task.
pub enum Request {
    /// A write. The client gives it a sequence number, so that it is applied only once even if it is resent.
    Write(Operation, oneshot::Sender<Result<WriteReply, NoReply>>),
    /// A read at the given consistency level.
    Read(ReadRequest, Consistency, oneshot::Sender<Result<ReadReply, NoReply>>),
}

/// A handle for submitting requests to a client. Cheap to clone.
#[derive(Clone)]
pub struct ClientHandle {
    requests: mpsc::Sender<Request>,
}

impl ClientHandle {
    /// Sends a write and waits for its reply. Writes are ordered as they are submitted.
    pub async fn write(&self, operation: Operation) -> Result<WriteReply, NoReply> {
        let (response_tx, response_rx) = oneshot::channel();
        self.requests.send(Request::Write(operation, response_tx)).await.map_err(|_| NoReply::Unknown)?;
        response_rx.await.unwrap_or(Err(NoReply::Unknown))
    }

    /// Sends a read and waits for its reply.
    pub async fn read(&self, request: ReadRequest, consistency: Consistency) -> Result<ReadReply, NoReply> {
        let (response_tx, response_rx) = oneshot::channel();
        self.requests
            .send(Request::Read(request, consistency, response_tx))
            .await
            .map_err(|_| NoReply::Unknown)?;
        response_rx.await.unwrap_or(Err(NoReply::Unknown))
    }
}

struct PendingWrite {
    number: WriteNumber,
    operation: Operation,
    floor: u64,
    response_tx: oneshot::Sender<Result<WriteReply, NoReply>>,
}

struct PendingRead {
    consistency: Consistency,
    floor: u64,
    response_tx: oneshot::Sender<Result<ReadReply, NoReply>>,
}

#[derive(Clone, Copy)]
struct Session {
    id: SessionId,
    password: [u8; 16],
    timeout: Duration,
}

/// A simulated client with one session at a time.
pub struct Client {
    node: Node,
    shared: Shared,
    random: fastrand::Rng,
    requests: mpsc::Receiver<Request>,
    timeout_ms: u32,
    session: Option<Session>,
    view: SessionView,
    next: WriteNumber,
    writes: VecDeque<PendingWrite>,
    reads: BTreeMap<u64, PendingRead>,
    xid: u64,
    /// The sequence number of the last write that the server had applied when this connection was opened. If
    /// the client resends such a write, the server returns the original reply, which may carry an old zxid.
    repeats_up_to: WriteNumber,
    heartbeats: BTreeMap<u64, Instant>,
    sequence: u64,
    watcher: Option<Watcher>,
    watch_xid: Option<u64>,
}

/// Why a connection ended.
enum End {
    /// The client must reconnect.
    Reconnect,
    /// All client handles were dropped and all requests have completed.
    Done,
}

impl Client {
    /// Creates a disconnected client and a handle for submitting requests to it.
    pub fn new(
        node: Node,
        shared: Shared,
        mut random: fastrand::Rng,
        watcher: Option<Watcher>,
    ) -> (Client, ClientHandle) {
        let (requests, receiver) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let timeout_ms = random.u32(4_000..9_000);
        let client = Client {
            node,
            shared,
            random,
            requests: receiver,
            timeout_ms,
            session: None,
            view: SessionView::default(),
            next: WriteNumber(1),
            writes: VecDeque::new(),
            reads: BTreeMap::new(),
            xid: 0,
            repeats_up_to: WriteNumber(0),
            heartbeats: BTreeMap::new(),
            sequence: 0,
            watcher,
            watch_xid: None,
        };
        (client, ClientHandle { requests })
    }

    /// Runs the client, reconnecting as needed. Returns once all its handles are dropped, all requests have
    /// completed, and its watch, if it has one, has received every event.
    pub async fn run(mut self) {
        loop {
            let member = self.random.choice(self.shared.network.members()).unwrap_or_default();
            let hello = Connect {
                resume: self.session.map(|session| (session.id, session.password)),
                timeout_ms: self.timeout_ms,
                last_zxid_seen: self.view.seen(),
                acknowledged: self.view.acknowledged(),
                identities: Vec::new(),
            };
            match connect(&self.shared.network, self.node, member, hello).await {
                Ok((link, handshake)) => {
                    self.on_handshake(&handshake);
                    if matches!(self.serve(link).await, End::Done) {
                        return;
                    }
                }
                Err(ConnectError::Rejected(error)) if error.kind == ErrorKind::SessionExpired => {
                    self.expired()
                }
                Err(_) => {}
            }
            sleep(Duration::from_millis(self.random.u64(10..400))).await;
        }
    }

    fn check(&self, outcome: Result<(), String>) {
        self.shared
            .violations
            .check("session view", outcome.map_err(|what| format!("client {}: {what}", self.node)));
    }

    fn on_handshake(&mut self, handshake: &Handshake) {
        let attachment = handshake.attachment;
        if self.session.is_none() {
            self.view.new_session();
            self.next = WriteNumber(1);
        }
        self.view.new_connection();
        self.session = Some(Session {
            id: attachment.session,
            password: attachment.password,
            timeout: Duration::from_millis(u64::from(attachment.timeout_ms)),
        });
        self.repeats_up_to = attachment.last_applied;
        let last_sent = self.next.0 - 1;
        if attachment.last_applied.0 > last_sent || attachment.last_applied < self.view.acknowledged() {
            self.shared.violations.violated(
                "session view",
                format_args!(
                    "client {} resumed with last applied write {}, but it had sent up to write {last_sent} and had replies up to write {}",
                    self.node,
                    attachment.last_applied.0,
                    self.view.acknowledged().0
                ),
            );
        }
        self.check(self.check_handshake(handshake.zxid));
        if self.random.u32(..4) == 0 {
            // The new epoch fences earlier connections, so their pending writes can no longer be applied.
            while let Some(write) = self.writes.pop_back_if(|write| write.number > attachment.last_applied) {
                let _ = write.response_tx.send(Err(NoReply::NotApplied));
            }
            self.next = WriteNumber(attachment.last_applied.0.max(self.view.acknowledged().0) + 1);
        }
    }

    fn check_handshake(&self, zxid: Zxid) -> Result<(), String> {
        if zxid < self.view.seen() {
            return Err(format!("had seen zxid {} but the handshake returned zxid {zxid}", self.view.seen()));
        }
        Ok(())
    }

    /// Handles session expiry: the outcome of all pending requests is unknown.
    fn expired(&mut self) {
        self.shared.network.trace.note(format_args!("c{} expired", self.node));
        self.session = None;
        for write in self.writes.drain(..) {
            let _ = write.response_tx.send(Err(NoReply::Unknown));
        }
        self.lose_reads();
    }

    fn lose_reads(&mut self) {
        for (_, read) in std::mem::take(&mut self.reads) {
            let _ = read.response_tx.send(Err(NoReply::Unknown));
        }
    }

    /// Serves one connection.
    async fn serve(&mut self, mut link: Link) -> End {
        self.heartbeats.clear();
        self.watch_xid = None;
        self.register_watch(&mut link);
        let acknowledged = self.view.acknowledged();
        for write in &self.writes {
            // Resend every pending write. If one was already applied, the server replays its stored reply and
            // ignores the copy.
            let (number, operation) = (write.number, write.operation.clone());
            link.send(Incoming::Write { number, acknowledged, operation });
        }
        let end = self.exchange(&mut link).await;
        self.lose_reads();
        end
    }

    async fn exchange(&mut self, link: &mut Link) -> End {
        let timeout = self.session.map_or(RESPONSE_TIMEOUT, |session| session.timeout);
        let mut heartbeat = Instant::now() + timeout / 3;
        let mut last_message = Instant::now();
        let mut closed = false;
        loop {
            if closed && self.is_idle() {
                link.goodbye();
                while link.receive().await.is_some() {}
                return End::Done;
            }
            tokio::select! {
                biased;
                down = link.receive() => match down {
                    None => return End::Reconnect,
                    Some(Down::Ended(reason)) => {
                        self.shared.network.trace.note(format_args!("c{} cut off: {reason:?}", self.node));
                        if reason.is_some_and(|reason| reason.kind == ErrorKind::SessionExpired) {
                            self.expired();
                        }
                        return End::Reconnect;
                    }
                    Some(Down::Message(message)) => {
                        last_message = Instant::now();
                        self.take(message, link);
                    }
                },
                submitted = self.requests.recv(), if !closed => match submitted {
                    None => closed = true,
                    Some(submitted) => {
                        if !self.send(submitted, link) {
                            return End::Reconnect;
                        }
                        if self.random.u32(..200) == 0 {
                            return End::Reconnect; // occasionally reconnect without a failure
                        }
                    }
                },
                () = sleep_until(heartbeat) => {
                    heartbeat = Instant::now() + timeout / 3;
                    self.sequence += 1;
                    self.heartbeats.insert(self.sequence, Instant::now());
                    link.send(Incoming::Heartbeat { sequence: self.sequence });
                },
                () = sleep_until(last_message + RESPONSE_TIMEOUT) => return End::Reconnect,
            }
        }
    }

    fn is_idle(&self) -> bool {
        let is_caught_up = self.watcher.as_ref().is_none_or(Watcher::is_caught_up);
        self.writes.is_empty() && self.reads.is_empty() && is_caught_up
    }

    fn register_watch(&mut self, link: &mut Link) {
        let Some(watcher) = &mut self.watcher else { return };
        self.xid += 1;
        let request = watcher.request(self.view.seen());
        link.send(Incoming::Read { xid: self.xid, request, consistency: Consistency::Session });
        self.watch_xid = Some(self.xid);
    }

    fn send(&mut self, submitted: Request, link: &mut Link) -> bool {
        let floor = self.shared.inspector.floor();
        match submitted {
            Request::Write(operation, response_tx) => {
                let number = self.next;
                self.next = number.next();
                self.writes.push_back(PendingWrite {
                    number,
                    operation: operation.clone(),
                    floor,
                    response_tx,
                });
                let acknowledged = self.view.acknowledged();
                link.send(Incoming::Write { number, acknowledged, operation })
            }
            Request::Read(request, consistency, response_tx) => {
                self.xid += 1;
                self.reads.insert(self.xid, PendingRead { consistency, floor, response_tx });
                link.send(Incoming::Read { xid: self.xid, request, consistency })
            }
        }
    }

    fn take(&mut self, message: Outgoing, link: &mut Link) {
        match message {
            Outgoing::Write { number, reply } => {
                let outcome = self.view.reply(number, reply.zxid, number <= self.repeats_up_to);
                self.check(outcome);
                let Some(write) = self.writes.pop_front_if(|write| write.number == number) else {
                    self.shared.violations.violated(
                        "session view",
                        format_args!(
                            "client {} received a reply to write {}, which is not pending",
                            self.node, number.0
                        ),
                    );
                    return;
                };
                self.shared.inspector.wrote(write.floor, reply.zxid.0);
                let _ = write.response_tx.send(Ok(reply));
            }
            Outgoing::Read { xid, reply } if self.watch_xid == Some(xid) => self.on_watch_reply(&reply, link),
            Outgoing::Read { xid, reply } => {
                let Some(read) = self.reads.remove(&xid) else { return };
                self.check_read(&read, &reply);
                let _ = read.response_tx.send(Ok(reply));
            }
            Outgoing::SharedRead { .. } => unreachable!("simulated clients do not accept shared reads"),
            Outgoing::Event(event) => {
                let outcome = self.view.event(event.body.position);
                self.check(outcome);
                if let Some(watcher) = &mut self.watcher {
                    watcher.event(&event);
                }
            }
            Outgoing::Heartbeat { sequence, zxid, delivered_through } => {
                let outcome = self.view.sees(zxid);
                self.check(outcome);
                if let (Some(sent), Some(session)) = (self.heartbeats.remove(&sequence), self.session) {
                    let ago = sent.elapsed().as_micros() as u64;
                    let sent_us = self.shared.network.trace.now_us().saturating_sub(ago);
                    let timeout_us = session.timeout.as_micros() as u64;
                    self.shared.inspector.heartbeat_acknowledged(session.id, sent_us, timeout_us);
                }
                if let Some(watcher) = &mut self.watcher
                    && self.watch_xid.is_none()
                {
                    watcher.delivered(delivered_through);
                }
            }
        }
    }

    fn check_read(&mut self, read: &PendingRead, reply: &ReadReply) {
        if is_unserved(&reply.result.as_ref().err()) {
            return;
        }
        let outcome = self.view.sees(reply.zxid);
        self.check(outcome);
        if read.consistency == Consistency::Linearizable {
            self.shared.inspector.read(read.floor, reply.zxid.0);
        }
    }

    fn on_watch_reply(&mut self, reply: &ReadReply, link: &mut Link) {
        let outcome = self.view.sees(reply.zxid);
        self.check(outcome);
        self.watch_xid = None;
        let Some(watcher) = &mut self.watcher else { return };
        match &reply.result {
            Ok(_) => {
                self.view.watches();
            }
            Err(error) if error.kind == ErrorKind::WatchGap => {
                watcher.gap(reply.zxid);
                self.view.event_gap();
                self.register_watch(link);
            }
            Err(error) => {
                self.shared.violations.violated("watch", format_args!("client {}: {error}", self.node));
            }
        }
    }
}

/// Returns true if `error`, taken from the reply to a read, means that the member did not execute the read.
/// The zxid in that reply is then meaningless.
fn is_unserved(error: &Option<&Error>) -> bool {
    error.is_some_and(|error| error.kind.is_retryable() || error.kind == ErrorKind::OutcomeUnknown)
}
