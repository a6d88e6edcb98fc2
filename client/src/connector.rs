//! Connects a session to a cluster member: opens a gRPC stream and performs the session handshake.
//! [`Failover`] tracks the cluster's endpoints and chooses which member to try next.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_proto::v1::registry_client::RegistryClient;
use quorate_proto::v1::session_client::SessionClient;
use quorate_proto::v1::{ClientFrame, Connected, HeartbeatRequest, Lease, ServerFrame, server_frame};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::codec::CompressionEncoding;

use crate::error::Result;
use crate::failover::{self, Backoff, Failover};
use crate::tls;

/// How long a member may take to accept a session before another one is tried as well.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of renewals on other connections that are in flight.
const RENEWALS_MAX: usize = 3;
/// How many such renewals may start in one session timeout.
const RENEWALS_PER_TIMEOUT: u32 = 10;
/// The capacity of the outbound frame queue. It is kept small so that, under load, requests wait in the
/// session task, which batches them into one frame.
const OUTBOUND_FRAMES_MAX: usize = 2;
/// The maximum size of an inbound frame. A larger frame closes the connection, so the limit is set above the
/// size of any list response.
const FRAME_BYTES_MAX: usize = 256 << 20;

/// Connects a session to a member, and to another one after a failure.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    failover: Failover,
    compression: Option<CompressionEncoding>,
    backoff: Backoff,
    /// Twice the duration of the last handshake that succeeded or timed out, so that the timeout adapts to a slow link.
    handshake_timeout_min: Duration,
    /// Why a clone of this connector last gave up opening a session. The released `Error::Connect` holds only text.
    pub(crate) last_failure: Arc<Mutex<Option<ErrorKind>>>,
}

/// A stream to a member that has accepted the session.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) member: failover::Connection,
    pub(crate) outbound: mpsc::Sender<ClientFrame>,
    pub(crate) inbound: Streaming<ServerFrame>,
    pub(crate) connected: Connected,
    /// When the `Connect` message was sent. The session's first deadline is measured from this time.
    pub(crate) connect_sent_at: Instant,
}

/// A member that has responded to a renewal while the session's own member had not.
pub(crate) struct Alternative {
    pub(crate) member: failover::Connection,
    /// When the renewal was sent, if it has succeeded.
    pub(crate) renewed_at: Option<Instant>,
}

/// Why an attempt to open or resume a session has failed.
#[derive(Debug)]
pub(crate) struct AttemptError {
    pub(crate) error: Rejection,
    /// Whether a member has rejected the client's certificate. `error` is then `AuthFailed`.
    pub(crate) is_certificate_denied: bool,
}

impl AttemptError {
    fn new(error: Rejection, is_certificate_denied: bool) -> AttemptError {
        let error = if is_certificate_denied { crate::tls::denial(error.detail) } else { error };
        AttemptError { error, is_certificate_denied }
    }
}

impl From<Rejection> for AttemptError {
    fn from(error: Rejection) -> AttemptError {
        AttemptError::new(error, false)
    }
}

impl From<tonic::Status> for AttemptError {
    fn from(status: tonic::Status) -> AttemptError {
        AttemptError::new(stream_error(&status), tls::is_denial(&status))
    }
}

impl Connector {
    pub(crate) fn new(failover: Failover, compression: Option<CompressionEncoding>) -> Connector {
        Connector {
            failover,
            compression,
            backoff: Backoff::default(),
            handshake_timeout_min: Duration::ZERO,
            last_failure: Arc::default(),
        }
    }

    /// Returns a copy of the connector's `Failover`, which holds the cluster's endpoints and their TLS
    /// settings.
    pub(crate) fn failover(&self) -> Failover {
        self.failover.clone()
    }

    /// Makes one attempt to open or resume the session: connects to a member and sends it `hello`, the
    /// handshake request. It begins with `first`, if a member has been found already. `time_left` limits the whole
    /// attempt.
    ///
    /// A member that has not responded within `handshake_max` may only be slow. Its handshake stays open while
    /// the next member is tried with twice the timeout, and the first member to accept the session is used.
    pub(crate) async fn attempt(
        &mut self,
        hello: ClientFrame,
        mut first: Option<failover::Connection>,
        time_left: Duration,
        handshake_max: Duration,
    ) -> Result<Connection, AttemptError> {
        let deadline = Instant::now() + time_left;
        let mut overdue = FuturesUnordered::new();
        let connection = loop {
            let timeout = handshake_max.min(HANDSHAKE_TIMEOUT).max(self.handshake_timeout_min);
            let member = tokio::select! {
                biased;
                Some(found) = std::future::ready(first.take()) => found,
                connection = first_accepted(&mut overdue) => break connection,
                found = self.failover.search(&[], deadline.saturating_duration_since(Instant::now())) => {
                    found.map_err(|error| AttemptError::new(unavailable(&error.cause.reason), error.is_denied))?
                }
            };
            let mut latest = Box::pin(handshake(member.clone(), hello.clone(), self.compression));
            let response = tokio::select! {
                biased;
                response = timeout_at(deadline.min(Instant::now() + timeout), &mut latest) => response,
                connection = first_accepted(&mut overdue) => break connection,
            };
            if let Ok(response) = response {
                break response.inspect_err(|_| self.failover.abandon(&member))?;
            }
            self.failover.abandon(&member);
            if Instant::now() >= deadline {
                return Err(unavailable("the session handshake timed out").into());
            }
            self.handshake_timeout_min = timeout * 2;
            overdue.push(latest);
        };
        self.handshake_timeout_min = connection.connect_sent_at.elapsed() * 2;
        self.backoff.reset();
        Ok(connection)
    }

    /// Renews the session on a new connection, preferably to another member than the `slow` one. It keeps trying until a
    /// member has confirmed the renewal, or has rejected it for good.
    pub(crate) fn renew_elsewhere(
        &self,
        slow: &failover::Connection,
        lease: Lease,
        session_timeout: Duration,
    ) -> BoxFuture<'static, Alternative> {
        let mut failover = self.failover();
        failover.abandon(slow);
        Box::pin(async move {
            let attempt = async || {
                let member = failover.search(&[], session_timeout).await.ok()?;
                let sent = Instant::now();
                let request = HeartbeatRequest { lease: Some(lease.clone()) };
                let response = RegistryClient::new(member.channel()).heartbeat(request).await;
                let renewed_at = match response.map_err(|status| stream_error(&status)) {
                    Ok(_) => Some(sent),
                    // The session was renewed, but has no ephemeral node.
                    Err(error) if error.kind == ErrorKind::NoNode => Some(sent),
                    Err(error) if failover::is_transient(&error) => return None,
                    // Another attempt would be rejected too.
                    Err(_) => None,
                };
                Some(Alternative { member, renewed_at })
            };
            // Behind one address, an attempt can reach the slow member again. The next attempt does not wait for it.
            let mut attempts = FuturesUnordered::new();
            let mut starts = tokio::time::interval(session_timeout / RENEWALS_PER_TIMEOUT);
            starts.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                tokio::select! {
                    biased;
                    Some(outcome) = attempts.next() => if let Some(alternative) = outcome {
                        return alternative;
                    },
                    _ = starts.tick(), if attempts.len() < RENEWALS_MAX => attempts.push(attempt()),
                }
            }
        })
    }

    /// Closes a failed connection. Its member is tried last from now on.
    pub(crate) fn abandon(&mut self, connection: Connection) {
        self.failover.abandon(&connection.member);
    }

    /// Sleeps after a failed attempt, with exponential backoff.
    pub(crate) async fn pause(&mut self) {
        self.backoff.wait().await;
    }
}

/// Waits until one of `handshakes` succeeds. Never resolves if all of them fail.
async fn first_accepted(
    handshakes: &mut FuturesUnordered<impl Future<Output = Result<Connection, AttemptError>>>,
) -> Connection {
    while let Some(response) = handshakes.next().await {
        if let Ok(connection) = response {
            return connection;
        }
    }
    std::future::pending().await
}

async fn handshake(
    member: failover::Connection,
    hello: ClientFrame,
    compression: Option<CompressionEncoding>,
) -> Result<Connection, AttemptError> {
    let mut client = SessionClient::new(member.channel()).max_decoding_message_size(FRAME_BYTES_MAX);
    if let Some(encoding) = compression {
        client = client.send_compressed(encoding).accept_compressed(encoding);
    }

    let (outbound, frames) = mpsc::channel(OUTBOUND_FRAMES_MAX);
    let connect_sent_at = Instant::now();
    outbound.try_send(hello).expect("a new queue is not full");
    let response = client.open(ReceiverStream::new(frames)).await?;
    let mut inbound = response.into_inner();

    let greeting = inbound.message().await?;
    match greeting.and_then(|frame| frame.greeting) {
        Some(server_frame::Greeting::Connected(connected)) => {
            Ok(Connection { member, outbound, inbound, connected, connect_sent_at })
        }
        Some(server_frame::Greeting::Refused(detail)) => match Rejection::try_from(detail) {
            Ok(rejection) => Err(rejection.into()),
            Err(error) => {
                let reason =
                    format!("the member rejected the session, and its reason could not be decoded: {error}");
                Err(unavailable(&reason).into())
            }
        },
        None => Err(unavailable("the stream ended during the session handshake").into()),
    }
}

pub(crate) fn unavailable(reason: &str) -> Rejection {
    Rejection::new(ErrorKind::Unavailable, reason)
}

/// Converts the gRPC status that ended a session's stream into an error.
///
/// A transport error becomes `Unavailable`, not `OutcomeUnknown`. Writes in flight are not left in doubt,
/// because the client learns their outcome when it resumes the session.
pub(crate) fn stream_error(status: &tonic::Status) -> Rejection {
    if let Some(why) = tls::explain(status) {
        return Rejection::new(ErrorKind::Unavailable, why);
    }
    let mut error = failover::classify(status);
    if error.kind == ErrorKind::OutcomeUnknown {
        error.kind = ErrorKind::Unavailable;
    }
    error
}
