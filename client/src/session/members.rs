//! A client's connections to members: opens the session's stream on one, and probes the others when [`Rule`] says so.

use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_proto::v1::locks_client::LocksClient;
use quorate_proto::v1::session_client::SessionClient;
use quorate_proto::v1::{ClientFrame, Connected, ExtendRequest, Lease, ServerFrame, server_frame};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::codec::CompressionEncoding;

use super::rule::{Due, PROBE_TIMEOUT, PROGRESS_BYTES, Rule};
use crate::failover::{self, ConnectError, Connection, Failover};
use crate::tls;

/// The result of an attach, with its connection if one could be opened.
type Attempt = (Option<Connection>, Result<Stream, Fault>);

/// The capacity of the outbound frame queue. It is kept small so that, under load, requests wait in the
/// session task, which batches them into one frame.
const OUTBOUND_FRAMES_MAX: usize = 2;
/// The maximum size of an inbound frame. A larger frame closes the connection, so the limit is set above the
/// size of any list response.
const FRAME_BYTES_MAX: usize = 256 << 20;

/// The connections, each at the position of its member in the [`Rule`].
pub(super) struct Members {
    pub(super) rule: Rule,
    failover: Failover,
    compression: Option<CompressionEncoding>,
    connections: Vec<Option<Connection>>,
    attach: Option<BoxFuture<'static, Attempt>>,
    probes: FuturesUnordered<BoxFuture<'static, Probe>>,
    /// When the connections that the stream does not use are closed.
    spares_due: Option<Instant>,
    /// The bytes that the stream's connection had received when they last counted as progress.
    received: u64,
}

/// A stream to a member that has accepted the session.
pub(super) struct Stream {
    connection: Connection,
    pub(super) outbound: mpsc::Sender<ClientFrame>,
    pub(super) inbound: Streaming<ServerFrame>,
    pub(super) connected: Connected,
    /// When the `Connect` message was sent. The session's first deadline is measured from this time.
    pub(super) connect_sent_at: Instant,
}

/// The outcome of an attach or a probe.
pub(super) enum Event {
    Attached(Box<Stream>),
    AttachFailed(Fault),
    Probed(Probe),
}

/// A probe that has ended.
pub(super) struct Probe {
    due: Due,
    connection: Option<Connection>,
    /// The session that the probe has renewed and the time at which it was sent, if it has renewed one.
    pub(super) outcome: Result<Option<(u64, Instant)>, Fault>,
}

/// Why an attach, a stream or a probe has failed.
#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) error: Rejection,
    /// Whether a member has rejected the client's certificate. `error` is then `AuthFailed`.
    pub(super) is_certificate_denied: bool,
    /// Whether a member has sent the error, which shows that the connection works.
    is_response: bool,
}

impl Fault {
    pub(super) fn unavailable(reason: &str) -> Fault {
        Fault::of_connection(reason.into(), false)
    }

    fn of_connection(reason: String, is_certificate_denied: bool) -> Fault {
        let error = match is_certificate_denied {
            true => tls::denial(reason),
            false => Rejection::new(ErrorKind::Unavailable, reason),
        };
        Fault { error, is_certificate_denied, is_response: false }
    }

    pub(super) fn is_rejected(&self) -> bool {
        self.error.kind == ErrorKind::AuthFailed
    }
}

impl From<ConnectError> for Fault {
    fn from(error: ConnectError) -> Fault {
        Fault::of_connection(error.cause.reason, error.is_denied)
    }
}

impl From<tonic::Status> for Fault {
    fn from(status: tonic::Status) -> Fault {
        if let Some(reason) = tls::explain(&status) {
            return Fault::of_connection(reason, tls::is_denial(&status));
        }
        let mut error = failover::classify(&status);
        // Writes in flight are not left in doubt, because the client learns their outcome when it resumes the session.
        if error.kind == ErrorKind::OutcomeUnknown {
            error.kind = ErrorKind::Unavailable;
        }
        Fault { error, is_certificate_denied: false, is_response: !status.details().is_empty() }
    }
}

impl Members {
    /// Starts at the member of the `first` connection.
    pub(super) fn new(
        failover: Failover,
        first: Connection,
        compression: Option<CompressionEncoding>,
    ) -> Members {
        let failover = failover.starting_at(&first);
        let jitter = |delay: Duration| delay.mul_f64(0.5 + fastrand::f64() / 2.0);
        let rule = Rule::new(failover.endpoints(), jitter, Instant::now());
        let mut connections = vec![None; rule.members()];
        connections[0] = Some(first);
        let probes = FuturesUnordered::new();
        Members {
            rule,
            failover,
            compression,
            connections,
            attach: None,
            probes,
            spares_due: None,
            received: 0,
        }
    }

    pub(super) fn is_attaching(&self) -> bool {
        self.attach.is_some()
    }

    /// Opens or resumes the session at the current member.
    pub(super) fn attach(&mut self, hello: ClientFrame, now: Instant) {
        self.rule.on_sent(now);
        let (connection, compression) = (self.connection(self.rule.current), self.compression);
        self.attach = Some(Box::pin(async move {
            match connection.await {
                Ok(connection) => (Some(connection.clone()), handshake(connection, hello, compression).await),
                Err(fault) => (None, Err(fault)),
            }
        }));
    }

    /// Records that the stream or its attach has ended, which starts the search for a member.
    pub(super) fn on_ended(&mut self, fault: &Fault, now: Instant) {
        self.attach = None;
        // A new certificate needs a new connection.
        if !fault.is_response || fault.is_rejected() {
            self.connections[self.rule.current] = None;
        }
        self.rule.on_ended(now, fault.is_rejected());
    }

    /// Counts the bytes that the stream's connection has received as progress, if they are many.
    pub(super) fn check_progress(&mut self, stream: &Stream, now: Instant) {
        let received = stream.connection.received();
        if received.saturating_sub(self.received) >= PROGRESS_BYTES {
            self.received = received;
            self.rule.on_progress(now);
        }
    }

    /// Starts the probe that is due, and closes unused connections. Returns when to call this again. The probe renews
    /// the session that `lease` names.
    pub(super) fn advance(&mut self, now: Instant, lease: impl FnOnce() -> Lease) -> Option<Instant> {
        let is_unresponsive = self.rule.unresponsive_at().is_some_and(|at| at <= now);
        if let Some(due) = self.rule.take_probe(now) {
            // The other members have had their turn, and a proxy may have lost this connection without closing it.
            if due.member == self.rule.current && is_unresponsive {
                self.connections[due.member] = None;
            }
            self.spares_due = Some(now + PROBE_TIMEOUT);
            self.probes.push(Box::pin(probe(self.connection(due.member), due, lease())));
        }
        if self.rule.is_searching() {
            return self.rule.probe_at();
        }
        if self.spares_due.take_if(|due| *due <= now).is_some() {
            let current = self.connections[self.rule.current].take();
            self.connections.fill(None);
            self.connections[self.rule.current] = current;
        }
        self.spares_due
    }

    /// Takes the place of [`Members::advance`] while the client has no session and needs none.
    pub(super) fn rest(&mut self, now: Instant) -> Option<Instant> {
        if self.is_attaching() {
            self.leave(now);
        }
        self.connections.iter().flatten().next()?;
        if *self.spares_due.get_or_insert(now + PROBE_TIMEOUT) <= now {
            self.spares_due = None;
            self.connections.fill(None);
        }
        self.spares_due
    }

    /// Gives up the stream or its attach, but keeps the connection.
    pub(super) fn leave(&mut self, now: Instant) {
        self.attach = None;
        if !self.rule.has_ended {
            self.rule.on_ended(now, false);
        }
    }

    /// Waits until an attach or a probe ends. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Event> {
        let (connection, outcome) = tokio::select! {
            biased;
            Some(attached) = OptionFuture::from(self.attach.as_mut()) => attached,
            Some(probe) = self.probes.next() => return Some(Event::Probed(probe)),
            else => return None,
        };
        self.attach = None;
        self.received = connection.as_ref().map_or(0, Connection::received);
        self.connections[self.rule.current] = connection;
        Some(outcome.map_or_else(Event::AttachFailed, |stream| Event::Attached(Box::new(stream))))
    }

    /// Records the outcome of a probe, and returns whether the session moves to its member.
    pub(super) fn on_probed(&mut self, probe: Probe, has_session: bool, now: Instant) -> bool {
        let Due { member, wait } = probe.due;
        if let Err(fault) = probe.outcome {
            let is_replaced = !wait.is_zero() && self.rule.is_scout(member);
            let is_kept = fault.is_response && !fault.is_rejected() && !is_replaced;
            self.connections[member] = probe.connection.filter(|_| is_kept);
            self.rule.on_probe_failed(member, now, fault.is_rejected());
            return false;
        }
        if !has_session && self.connections[self.rule.current].as_ref().is_some_and(Connection::is_open) {
            self.rule.on_opening();
        }
        self.connections[member] = probe.connection;
        self.spares_due = Some(now + PROBE_TIMEOUT);
        let must_move = self.rule.on_probe_succeeded(member, now);
        self.attach.take_if(|_| must_move);
        must_move
    }

    /// Returns the connection to a member, or opens one.
    fn connection(&self, member: usize) -> impl Future<Output = Result<Connection, Fault>> + use<> {
        let open = self.connections[member].clone().filter(Connection::is_open);
        let dial = self.failover.dial(member);
        async move {
            match open {
                Some(connection) => Ok(connection),
                None => Ok(dial.await?),
            }
        }
    }
}

/// Renews a session through a member, which also shows whether that member reaches a quorum.
async fn probe(connection: impl Future<Output = Result<Connection, Fault>>, due: Due, lease: Lease) -> Probe {
    let mut opened = None;
    let call = async {
        let channel = opened.insert(connection.await?).channel();
        let renewal = (lease.session_id, Instant::now());
        let request = ExtendRequest { lease: Some(lease), wait_ms: Some(due.wait.as_millis() as u32) };
        match LocksClient::new(channel).extend(request).await.map_err(Fault::from) {
            Ok(_) => Ok(Some(renewal)),
            Err(fault) if fault.is_rejected() || fault.error.kind == ErrorKind::Unavailable => Err(fault),
            // Any other error comes from a member that works.
            Err(_) => Ok(None),
        }
    };
    let outcome = tokio::time::timeout(PROBE_TIMEOUT, call).await;
    let outcome = outcome.unwrap_or_else(|_| Err(Fault::unavailable("no member responded in time")));
    Probe { due, connection: opened, outcome }
}

async fn handshake(
    connection: Connection,
    hello: ClientFrame,
    compression: Option<CompressionEncoding>,
) -> Result<Stream, Fault> {
    let mut client = SessionClient::new(connection.channel()).max_decoding_message_size(FRAME_BYTES_MAX);
    if let Some(encoding) = compression {
        client = client.send_compressed(encoding).accept_compressed(encoding);
    }

    let (outbound, frames) = mpsc::channel(OUTBOUND_FRAMES_MAX);
    let connect_sent_at = Instant::now();
    outbound.try_send(hello).expect("a new queue is not full");
    let mut inbound = client.open(ReceiverStream::new(frames)).await?.into_inner();
    match inbound.message().await?.and_then(|frame| frame.greeting) {
        Some(server_frame::Greeting::Connected(connected)) => {
            Ok(Stream { connection, outbound, inbound, connected, connect_sent_at })
        }
        Some(server_frame::Greeting::Refused(detail)) => Err(match Rejection::try_from(detail) {
            Ok(error) => Fault { error, is_certificate_denied: false, is_response: true },
            Err(error) => Fault::unavailable(&format!("the member's rejection cannot be decoded: {error}")),
        }),
        None => Err(Fault::unavailable("the stream ended during the session handshake")),
    }
}
