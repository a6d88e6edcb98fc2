//! The TLS acceptor: detects whether a new connection uses TLS, and performs the handshake.
//!
//! The connection's first byte identifies the mode: a TLS client starts with a handshake record (byte 22; RFC
//! 8446, section 5.1), and none of the plaintext protocols does. A client that uses the wrong mode gets an
//! error in its own protocol where possible.
//!
//! A handshake costs as much CPU time as dozens of heartbeats. Clients' handshakes therefore take turns, and the work of
//! established connections runs between them, so that a crowd of new connections does not make those late too.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use quorate_runtime::log_throttle::LogThrottle;
use rustix::net::sockopt;
use rustls::pki_types::UnixTime;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use super::TlsMode;
use super::active_config::PortConfig;
use super::certificates::Certificates;
use super::metrics::{RejectedConnections, RejectionReason};
use super::socket::Socket;
use super::trust::{Remote, Trust};
use super::verifier::describe;
use crate::connection_limit::ConnectionLimit;

/// The timeout for a client's first byte. The client then has the same time to complete its TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection stays open after a failed handshake. Closing it while the client is sending would
/// reset it, and the client would not read the alert that explains the failure.
const LINGER: Duration = Duration::from_secs(1);
/// The TCP keepalive interval on peer connections, which detects a peer whose machine has disappeared.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;
const TLS_HANDSHAKE: u8 = 22;
/// The plaintext response to a TLS client on a port without TLS. The client cannot parse it, but it is
/// visible in debugging tools.
const NO_TLS_HERE: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nx-reason: this port speaks plain text\r\n\r\n";

/// The kinds of listening port, each with its own TLS configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// gRPC clients.
    Clients,
    /// Other members.
    Members,
    /// Metrics and health.
    Http,
    /// ZooKeeper clients.
    Zookeeper,
    /// The web console.
    Console,
    /// Clients of Consul's API.
    Consul,
}

impl Port {
    fn name(self) -> &'static str {
        match self {
            Port::Clients => "client",
            Port::Members => "peer",
            Port::Http => "http",
            Port::Zookeeper => "zookeeper",
            Port::Console => "console",
            Port::Consul => "consul",
        }
    }
}

/// Enables TCP keepalive on a connection.
fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(())
}

/// Applies one port's TLS mode to new connections. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Acceptor {
    port: Port,
    mode: TlsMode,
    is_closed: bool,
    certificates: Option<Certificates>,
    rejections: RejectedConnections,
    log: Arc<LogThrottle>,
    pinned_ca_log: Arc<LogThrottle>,
    /// Lets half of the runtime's workers begin a handshake at a time.
    turns: Arc<OnceLock<Semaphore>>,
}

impl Acceptor {
    /// Creates the acceptor for a port. Without certificates it accepts only plaintext.
    pub fn new(
        port: Port,
        mode: TlsMode,
        certificates: Option<Certificates>,
        rejections: RejectedConnections,
    ) -> Acceptor {
        let mode = if certificates.is_some() { mode } else { TlsMode::Off };
        Acceptor {
            port,
            mode,
            is_closed: false,
            certificates,
            rejections,
            log: Arc::default(),
            pinned_ca_log: Arc::default(),
            turns: Arc::default(),
        }
    }

    /// Returns this acceptor, configured to reject every connection if `is_closed` is true.
    pub fn closed_if(self, is_closed: bool) -> Acceptor {
        Acceptor { is_closed, ..self }
    }

    /// Returns `limit`, configured to count its rejections in the metrics under this port's label.
    pub(crate) fn counting(&self, limit: ConnectionLimit) -> ConnectionLimit {
        limit.counted_as(self.port.name(), self.rejections.clone())
    }

    /// Performs the TLS handshake if needed. Returns `None` if the connection is rejected or closed.
    pub async fn admit(&self, stream: TcpStream, address: SocketAddr) -> Option<Socket> {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "failed to set TCP_NODELAY; small messages may be delayed");
        }
        if self.port == Port::Members
            && let Err(error) = enable_keepalive(&stream)
        {
            tracing::debug!(%error, "failed to enable TCP keepalive on a peer connection");
        }
        let mut first = [0];
        match timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await {
            Ok(Ok(1..)) => {}
            // The connection was closed or timed out without sending data, as TCP health probes do.
            _ => return None,
        }
        if self.is_closed {
            self.reject(
                address,
                RejectionReason::Closed,
                "gRPC clients are disabled (grpc_clients is false); use the local admin socket",
            );
            return None;
        }
        let speaks_tls = first[0] == TLS_HANDSHAKE;
        let must_wait = speaks_tls && self.port != Port::Members;
        let turn = if must_wait { Some(self.wait_for_turn(&stream).await?) } else { None };
        match (self.mode, speaks_tls.then(|| self.configuration()).flatten()) {
            (TlsMode::Off | TlsMode::Both, None) if !speaks_tls => Some(Socket::plain(stream, Some(address))),
            (TlsMode::Both | TlsMode::Required, Some((configuration, trust))) => {
                self.handshake(stream, address, configuration, trust, turn).await
            }
            (TlsMode::Required, _) => {
                self.reject(
                    address,
                    RejectionReason::PlainText,
                    "the client uses plaintext, but this port requires TLS",
                );
                let mut socket = Socket::plain(stream, Some(address));
                socket.lacks_tls = true;
                Some(socket)
            }
            _ => {
                drop(turn);
                self.reject(address, RejectionReason::NoTls, "the client uses TLS, but this port does not");
                let mut stream = stream;
                // The connection is rejected anyway, so a write error does not matter.
                let _ = timeout(HANDSHAKE_TIMEOUT, stream.write_all(NO_TLS_HERE)).await;
                None
            }
        }
    }

    /// Waits until a handshake may begin. Returns `None` if the client has given up meanwhile.
    async fn wait_for_turn(&self, stream: &TcpStream) -> Option<SemaphorePermit<'_>> {
        let turns =
            self.turns.get_or_init(|| Semaphore::new(Handle::current().metrics().num_workers().div_ceil(2)));
        if let Ok(turn) = turns.try_acquire() {
            return Some(turn);
        }
        let turn = turns.acquire().await.ok()?;
        // The first byte is still unread, so this does not wait.
        let ready = stream.ready(Interest::READABLE).await.ok()?;
        (!ready.is_read_closed()).then_some(turn)
    }

    fn configuration(&self) -> Option<(PortConfig, watch::Receiver<Arc<Trust>>)> {
        let (active, trust) = self.certificates.as_ref()?.for_connection();
        let configuration = match self.port {
            Port::Clients => &active.grpc,
            Port::Members => &active.members.as_ref()?.0,
            Port::Http => &active.http,
            Port::Zookeeper => &active.zookeeper,
            Port::Console | Port::Consul => &active.console,
        };
        Some((configuration.clone(), trust))
    }

    async fn handshake(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        configuration: PortConfig,
        trust: watch::Receiver<Arc<Trust>>,
        turn: Option<SemaphorePermit<'_>>,
    ) -> Option<Socket> {
        let mut accepting = pin!(async {
            let mut reading = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream);
            let start = (&mut reading).await.map_err(|error| (error, reading.take_io()))?;
            let configuration = configuration.select(&start.client_hello());
            start
                .into_stream(configuration)
                .into_fallible()
                .await
                .map_err(|(error, stream)| (error, Some(stream)))
        });
        // The first poll responds to the client's hello, which is the costly step. The turn ends before any wait for
        // the client, so a slow client delays no other.
        let early = (&mut accepting).now_or_never();
        if let Some(_turn) = turn {
            tokio::task::yield_now().await;
        }
        let accepting = async {
            match early {
                Some(outcome) => outcome,
                None => accepting.await,
            }
        };
        match timeout(HANDSHAKE_TIMEOUT, accepting).await {
            Ok(Ok(stream)) => {
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                let warning = chain.first().and_then(|leaf| trust.borrow().pinned_ca_warning(leaf));
                if let Some(warning) = warning.filter(|_| self.pinned_ca_log.admit()) {
                    tracing::warn!(port = self.port.name(), %address, "{warning}");
                }
                let remote = match self.port {
                    Port::Members => Remote::DialingPeer,
                    Port::Clients => trust.borrow().classify(chain, UnixTime::now()),
                    Port::Http | Port::Zookeeper | Port::Console | Port::Consul => Remote::Client,
                };
                return Some(Socket::tls(stream.into(), Some(address), remote, trust));
            }
            Ok(Err((error, stream))) => {
                self.reject(address, RejectionReason::Handshake, &describe(&error));
                let mut stream = stream?;
                // The connection is rejected anyway, so errors do not matter.
                let _ = stream.shutdown().await;
                let _ = timeout(LINGER, tokio::io::copy(&mut stream, &mut tokio::io::sink())).await;
            }
            Err(_) => self.reject(address, RejectionReason::Handshake, "the TLS handshake timed out"),
        }
        None
    }

    fn reject(&self, address: SocketAddr, reason: RejectionReason, detail: &str) {
        self.rejections.count(self.port.name(), reason);
        if self.log.admit() {
            tracing::warn!(port = self.port.name(), %address, "rejected a connection: {detail}");
        }
    }
}
