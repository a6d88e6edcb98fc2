//! Connects to a member: chooses the next endpoint, waits between attempts, and opens the session's stream.
//!
//! Each attempt looks up the endpoint's name again. session/ uses the stream.

use std::time::Duration;

use quorate_core::error::{Error as Refusal, ErrorKind};
use quorate_proto::convert::error_from_status;
use quorate_proto::v1::session_client::SessionClient;
use quorate_proto::v1::{ClientFrame, Connected, ServerFrame, server_frame};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::codec::CompressionEncoding;
use tonic::transport::{Channel, Endpoint};

use crate::error::{Error, Result};
use crate::tls::{self, Tls};

/// How long one attempt to reach one member may take.
const ATTEMPT_MAX: Duration = Duration::from_secs(3);
/// The pause after the first round over all endpoints; doubled after each, up to [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A silent channel is probed this often, and given up when a probe is not answered for as long.
const PROBE: Duration = Duration::from_secs(10);
/// Frames that may wait for the socket. Few, so that later requests are gathered in one frame.
const FRAMES_WAITING: usize = 2;
/// A frame larger than this ends the connection; above any list that a member would answer with.
const FRAME_BYTES_MAX: usize = 256 << 20;

/// Goes around the endpoints in random order.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    endpoints: Vec<Endpoint>,
    tls: Tls,
    compression: Option<CompressionEncoding>,
    next: usize,
    rounds_failed: u32,
}

/// A stream to a member that has accepted the session.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) outbound: mpsc::Sender<ClientFrame>,
    pub(crate) inbound: Streaming<ServerFrame>,
    pub(crate) connected: Connected,
    /// When the Connect was sent: the session's timeout counts from here.
    pub(crate) asked_at: Instant,
}

impl Connector {
    pub(crate) fn new(
        endpoints: &[String],
        tls: &Tls,
        compression: Option<CompressionEncoding>,
    ) -> Result<Connector> {
        if endpoints.is_empty() {
            return Err(Error::BadArguments("no endpoints".into()));
        }
        let mut endpoints =
            endpoints.iter().map(|endpoint| parse(endpoint, tls)).collect::<Result<Vec<Endpoint>>>()?;
        fastrand::shuffle(&mut endpoints);
        Ok(Connector { endpoints, tls: tls.clone(), compression, next: 0, rounds_failed: 0 })
    }

    /// One attempt at the next endpoint: connects and greets with `hello`.
    pub(crate) async fn attempt(
        &mut self,
        hello: ClientFrame,
        limit: Duration,
    ) -> Result<Connection, Refusal> {
        let endpoint = self.advance();
        let endpoint =
            self.tls.apply(&endpoint).map_err(|error| unreachable(&endpoint, &error.to_string()))?;
        let connection =
            tokio::time::timeout(limit.min(ATTEMPT_MAX), greet(endpoint, hello, self.compression))
                .await
                .unwrap_or_else(|_| Err(Refusal::new(ErrorKind::Unavailable, "no answer in time")));
        if connection.is_ok() {
            self.rounds_failed = 0;
        }
        connection
    }

    /// One attempt at a channel to the next endpoint.
    pub(crate) async fn channel(&mut self) -> Result<Channel, Refusal> {
        // It has no heartbeats of its own: without probes a vanished host is never missed on a quiet stream.
        let endpoint = self.advance().http2_keep_alive_interval(PROBE).keep_alive_timeout(PROBE);
        let endpoint = endpoint.keep_alive_while_idle(true);
        let secured =
            self.tls.apply(&endpoint).map_err(|error| unreachable(&endpoint, &error.to_string()))?;
        secured.connect().await.map_err(|error| unreachable(&endpoint, &tls::told(&error)))
    }

    /// Waits after a failed attempt: not at all while there are endpoints left in this round, then
    /// longer and longer, with jitter, so that a thousand clients do not return at once.
    pub(crate) async fn pause(&mut self) {
        if !self.next.is_multiple_of(self.endpoints.len()) {
            return;
        }
        let whole = PAUSE_FIRST.saturating_mul(1 << self.rounds_failed.min(16)).min(PAUSE_MAX);
        self.rounds_failed += 1;
        tokio::time::sleep(whole.mul_f64(0.5 + fastrand::f64() / 2.0)).await;
    }

    fn advance(&mut self) -> Endpoint {
        if self.next >= self.endpoints.len() {
            // The last one stays last, so that a client that has just left a member tries all others first.
            let others = self.endpoints.len() - 1;
            fastrand::shuffle(&mut self.endpoints[..others]);
            self.next = 0;
        }
        self.next += 1;
        self.endpoints[self.next - 1].clone()
    }
}

fn parse(endpoint: &str, tls: &Tls) -> Result<Endpoint> {
    let url = if endpoint.contains("://") || endpoint.starts_with("unix:") {
        endpoint.into()
    } else {
        format!("{}://{endpoint}", tls.scheme())
    };
    let bad = |error: tonic::transport::Error| Error::BadArguments(format!("endpoint {endpoint:?}: {error}"));
    let parsed = Endpoint::from_shared(url)
        .map_err(bad)?
        .connect_timeout(ATTEMPT_MAX)
        .tcp_nodelay(true)
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(8 << 20);
    tls.apply(&parsed)?;
    Ok(parsed)
}

fn unreachable(endpoint: &Endpoint, why: &str) -> Refusal {
    Refusal::new(ErrorKind::Unavailable, format!("{}: {why}", endpoint.uri()))
}

async fn greet(
    endpoint: Endpoint,
    hello: ClientFrame,
    compression: Option<CompressionEncoding>,
) -> Result<Connection, Refusal> {
    let channel = endpoint.connect().await.map_err(|error| unreachable(&endpoint, &tls::told(&error)))?;
    let mut client = SessionClient::new(channel).max_decoding_message_size(FRAME_BYTES_MAX);
    if let Some(encoding) = compression {
        client = client.send_compressed(encoding).accept_compressed(encoding);
    }

    let (outbound, frames) = mpsc::channel(FRAMES_WAITING);
    let asked_at = Instant::now();
    outbound.try_send(hello).expect("a fresh queue has room");
    let response = client.open(ReceiverStream::new(frames)).await.map_err(|s| refusal(&s))?;
    let mut inbound = response.into_inner();

    let greeting = inbound.message().await.map_err(|status| refusal(&status))?;
    match greeting.and_then(|frame| frame.greeting) {
        Some(server_frame::Greeting::Connected(connected)) => {
            Ok(Connection { outbound, inbound, connected, asked_at })
        }
        Some(server_frame::Greeting::Refused(detail)) => Err(detail.try_into().unwrap_or_else(|error| {
            Refusal::new(ErrorKind::Unavailable, format!("refused without a reason: {error}"))
        })),
        None => Err(Refusal::new(ErrorKind::Unavailable, "the stream ended before a greeting")),
    }
}

/// Returns why a stream ended. Errors of gRPC itself are "unavailable": the session reports the outcome of
/// its requests when it is resumed.
pub(crate) fn refusal(status: &tonic::Status) -> Refusal {
    if let Some(why) = tls::explain(status) {
        return Refusal::new(ErrorKind::Unavailable, why);
    }
    let mut error = error_from_status(status);
    if error.kind == ErrorKind::OutcomeUnknown {
        error.kind = ErrorKind::Unavailable;
    }
    error
}
