//! Lets connections in at a port: finds out whether they speak TLS, and does the handshake.
//!
//! The first byte tells: a TLS client begins with a handshake record (22, RFC 8446, section 5.1), and no other protocol
//! of ours does. Whoever speaks the wrong one is told so in words that its own protocol can show.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::net::sockopt;
use rustls::ServerConfig;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;

use super::TlsMode;
use super::certificates::Certificates;
use super::metrics::{Refusal, Refusals};
use super::socket::Socket;

/// How long a client may take for its first byte, and again for its handshake.
const PATIENCE: Duration = Duration::from_secs(10);
/// Refused connections are logged this often; all are counted.
const TOLD_EVERY: Duration = Duration::from_secs(60);
/// A member whose machine vanished says no goodbye: the system asks for it this often, and gives up after as many tries.
const PROBE_EVERY: Duration = Duration::from_secs(5);
const PROBES_MAX: u32 = 3;
const TLS_HANDSHAKE: u8 = 22;
/// For a client that speaks TLS where there is none. It understands no words, but people who look with other tools do.
const NO_TLS_HERE: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nx-reason: this port speaks plain text\r\n\r\n";

/// Which port.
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
    /// People with a browser.
    Console,
}

impl Port {
    fn name(self) -> &'static str {
        match self {
            Port::Clients => "client",
            Port::Members => "peer",
            Port::Http => "http",
            Port::Zookeeper => "zookeeper",
            Port::Console => "console",
        }
    }
}

/// Lets the system ask now and then whether the other end is still there.
fn probe(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, PROBE_EVERY)?;
    sockopt::set_tcp_keepintvl(stream, PROBE_EVERY)?;
    sockopt::set_tcp_keepcnt(stream, PROBES_MAX)?;
    Ok(())
}

/// Stands at a port. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Gate {
    port: Port,
    mode: TlsMode,
    certificates: Option<Certificates>,
    refusals: Refusals,
    told: Arc<Mutex<Option<Instant>>>,
}

impl Gate {
    /// One for a port. Without certificates it takes plain text only.
    pub fn new(port: Port, mode: TlsMode, certificates: Option<Certificates>, refusals: Refusals) -> Gate {
        let mode = if certificates.is_some() { mode } else { TlsMode::Off };
        Gate { port, mode, certificates, refusals, told: Arc::default() }
    }

    /// Lets a connection in; `None` if it may not, or has gone.
    pub async fn admit(&self, stream: TcpStream, address: SocketAddr) -> Option<Socket> {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "small messages of a connection may wait");
        }
        if self.port == Port::Members
            && let Err(error) = probe(&stream)
        {
            tracing::debug!(%error, "a connection may outlive the member at its other end");
        }
        let mut first = [0];
        match timeout(PATIENCE, stream.peek(&mut first)).await {
            Ok(Ok(1..)) => {}
            // A probe that only connects, or a client that has gone.
            _ => return None,
        }
        let speaks_tls = first[0] == TLS_HANDSHAKE;
        match (self.mode, speaks_tls.then(|| self.configuration()).flatten()) {
            (TlsMode::Off | TlsMode::Both, None) if !speaks_tls => Some(Socket::plain(stream, Some(address))),
            (TlsMode::Both | TlsMode::Required, Some(configuration)) => {
                self.shake_hands(stream, address, configuration).await
            }
            (TlsMode::Required, _) => {
                self.refuse(address, Refusal::PlainText, "it speaks plain text, and this port requires TLS");
                let mut socket = Socket::plain(stream, Some(address));
                socket.lacks_tls = true;
                Some(socket)
            }
            _ => {
                self.refuse(address, Refusal::NoTls, "it speaks TLS, and this port does not");
                let mut stream = stream;
                // It is being refused: whether it hears so changes nothing here.
                let _ = timeout(PATIENCE, stream.write_all(NO_TLS_HERE)).await;
                None
            }
        }
    }

    fn configuration(&self) -> Option<Arc<ServerConfig>> {
        let in_force = self.certificates.as_ref()?.in_force();
        match self.port {
            Port::Clients => Some(in_force.grpc.clone()),
            Port::Members => in_force.members.as_ref().map(|(server, _)| server.clone()),
            Port::Http => Some(in_force.http.clone()),
            Port::Zookeeper => Some(in_force.zookeeper.clone()),
            Port::Console => Some(in_force.console.clone()),
        }
    }

    async fn shake_hands(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        configuration: Arc<ServerConfig>,
    ) -> Option<Socket> {
        let why = match timeout(PATIENCE, TlsAcceptor::from(configuration).accept(stream)).await {
            Ok(Ok(stream)) => return Some(Socket::tls(stream.into(), Some(address))),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the handshake took too long".to_owned(),
        };
        self.refuse(address, Refusal::Handshake, &why);
        None
    }

    fn refuse(&self, address: SocketAddr, refusal: Refusal, why: &str) {
        self.refusals.count(self.port.name(), refusal);
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        if told.is_none_or(|at| at.elapsed() >= TOLD_EVERY) {
            *told = Some(Instant::now());
            tracing::warn!(port = self.port.name(), %address, "a connection is refused: {why}");
        }
    }
}
