//! One connection to one member.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper_util::rt::TokioIo;
use quorate_core::id::Zxid;
use quorate_proto::v1;
use quorate_proto::v1::znodes_client::ZnodesClient;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::socket::{Phase, Socket, Stream, TICK, Traffic};
use super::{ConnectError, STAGGER, Unreachable};
use crate::error::{Error, Result};
use crate::tls::{self, Tls};

/// The minimum number of bytes that a connection must receive within one check interval (`TICK`) for a
/// pending request to count as making progress. Smaller amounts are assumed to be HTTP/2 pings.
const PROGRESS_MIN: u64 = 256;
/// The timeout of HTTP/2 pings. It is effectively disabled, because [`Socket`] detects a dead member much
/// earlier.
const PING_TIMEOUT: Duration = Duration::from_secs(3600);
/// The number of pings in one keep-alive timeout, on a connection that is otherwise idle.
const PINGS_PER_TIMEOUT: u32 = 3;
/// The HTTP/2 flow control window for the responses of one stream.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The same for a whole connection. It is larger, so that one unread stream does not block the others.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// A configured member endpoint, with the settings for connecting to it.
#[derive(Clone, Debug)]
pub(super) struct Target {
    name: String,
    endpoint: Endpoint,
    tls: Tls,
    keep_alive_timeout: Duration,
    /// Counts connection attempts, to rotate through the addresses that the host name resolves to.
    dialed: Arc<AtomicUsize>,
}

impl Target {
    pub(super) fn parse(name: &str, tls: &Tls, keep_alive_timeout: Duration) -> Result<Target> {
        // Any other scheme would connect in plaintext.
        let scheme = name.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        if tls.scheme() == "https"
            && scheme.is_some_and(|scheme| !["https", "http", "unix"].contains(&&*scheme))
        {
            return Err(Error::BadArguments(format!(
                "endpoint {name:?}: with TLS, the scheme must be https"
            )));
        }
        let url = if name.contains("://") || name.starts_with("unix:") {
            name.into()
        } else {
            format!("{}://{name}", tls.scheme())
        };
        let endpoint = Endpoint::from_shared(url)
            .map_err(|error| Error::BadArguments(format!("endpoint {name:?}: {error}")))?
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        tls.apply(&endpoint)?;
        let dialed = Arc::new(AtomicUsize::new(fastrand::u16(..).into()));
        let target = Target { name: name.into(), endpoint, tls: tls.clone(), keep_alive_timeout, dialed };
        Ok(target.with_keep_alive_timeout(keep_alive_timeout))
    }

    pub(super) fn with_keep_alive_timeout(self, keep_alive_timeout: Duration) -> Target {
        // The connect timeout is doubled, because name resolution and the TLS handshake take several round trips.
        let endpoint = self.endpoint.connect_timeout(keep_alive_timeout * 2);
        let endpoint = endpoint.http2_keep_alive_interval(keep_alive_timeout / PINGS_PER_TIMEOUT);
        Target { endpoint, keep_alive_timeout, ..self }
    }

    /// Connects, and waits for the member's first bytes.
    pub(super) async fn connect(&self, index: usize) -> Result<Connection, ConnectError> {
        let failed = |reason: &str, tls| ConnectError {
            cause: Unreachable { reason: format!("{}: {reason}", self.name), tls },
            is_denied: false,
        };
        let endpoint = self.tls.apply(&self.endpoint).map_err(|error| failed(&error.to_string(), None))?;
        let traffic = Arc::new(Traffic::default());
        let mut phase = traffic.phase.subscribe();
        let target = self.clone();
        let socket_traffic = traffic.clone();
        // A channel reconnects by itself, with the certificate that it was created with. The member rejects that
        // one once it has expired, so fail instead: the next connection reads the renewed files.
        let may_redial = Arc::new(AtomicBool::new(!self.tls.has_files()));
        let redials = may_redial.clone();
        let mut has_dialed = false;
        let connector = tower::service_fn(move |_| {
            let target = target.clone();
            let traffic = socket_traffic.clone();
            let is_allowed = !has_dialed || redials.load(Ordering::Relaxed);
            has_dialed = true;
            async move {
                if !is_allowed {
                    return Err(io::Error::new(io::ErrorKind::NotConnected, "the connection has closed"));
                }
                let socket = Socket::new(target.dial().await?, traffic, target.keep_alive_timeout);
                io::Result::Ok(TokioIo::new(socket))
            }
        });
        let channel = endpoint.connect_with_connector(connector).await;
        let channel = channel.map_err(|error| ConnectError {
            is_denied: tls::is_denial(&error),
            ..failed(&tls::describe(&error), tls::explain(&error))
        })?;
        let phase = phase.wait_for(|phase| *phase != Phase::Opening).await.map(|phase| *phase);
        match phase {
            Ok(Phase::Open | Phase::Closed) => Ok(Connection { index, channel, traffic, may_redial }),
            _ => Err(failed("the endpoint accepts connections but does not respond", None)),
        }
    }

    async fn dial(&self) -> io::Result<Box<dyn Stream>> {
        #[cfg(unix)]
        if let Some(path) = self.name.strip_prefix("unix://").or_else(|| self.name.strip_prefix("unix:")) {
            return Ok(Box::new(tokio::net::UnixStream::connect(path).await?));
        }
        let uri = self.endpoint.uri();
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = uri.port_u16().unwrap_or(if uri.scheme_str() == Some("https") { 443 } else { 80 });
        let mut addresses: Vec<_> = lookup_host((host, port)).await?.collect();
        // A resolver may return the addresses in any order, and the rotation needs a fixed one.
        addresses.sort_unstable();
        let first = self.dialed.fetch_add(1, Ordering::Relaxed) % addresses.len().max(1);
        addresses.rotate_left(first);
        // TCP retransmits a lost SYN at growing intervals, so a new attempt reaches a recovered member sooner than
        // waiting would.
        Ok(Box::new(connect_any(addresses, self.keep_alive_timeout).await?))
    }
}

/// Connects to whichever address accepts first. The attempts start in order and overlap, so that an address that
/// drops packets hides no other. Each times out after `limit`.
pub async fn connect_any(addresses: Vec<SocketAddr>, limit: Duration) -> io::Result<TcpStream> {
    let mut addresses = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut error = io::Error::new(io::ErrorKind::NotFound, "the host name resolved to no addresses");
    loop {
        attempts.extend(addresses.next().map(|address| timeout(limit, TcpStream::connect(address))));
        match timeout(STAGGER, attempts.next()).await {
            Ok(Some(Ok(Ok(stream)))) => return stream.set_nodelay(true).map(|()| stream),
            Ok(Some(Ok(Err(failed)))) => error = failed,
            Ok(Some(Err(elapsed))) => error = elapsed.into(),
            Ok(None) => return Err(error),
            // The attempts so far are slow, so start the next one beside them.
            Err(_) => {}
        }
    }
}

/// A connection to one member. Its requests and streams fail when the member stops responding. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Connection {
    /// The endpoint's position in the configured list.
    pub(super) index: usize,
    channel: Channel,
    pub(super) traffic: Arc<Traffic>,
    /// Whether the gRPC channel may reconnect by itself when its socket closes.
    may_redial: Arc<AtomicBool>,
}

impl Connection {
    /// Returns the channel, for the clients of [`crate::proto`].
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Returns a channel that reconnects by itself, for a caller that does not fail over.
    pub(crate) fn into_reconnecting_channel(self) -> Channel {
        self.may_redial.store(true, Ordering::Relaxed);
        self.channel
    }

    /// Waits until the member has applied everything that was committed before this call, and returns the
    /// member's last zxid.
    ///
    /// # Errors
    /// Fails if the member cannot reach a quorum of the cluster, or if the connection breaks.
    ///
    /// # Cancel safety
    /// Dropping the future leaves nothing behind, but the next call starts over.
    pub async fn sync(&self) -> Result<Zxid, Status> {
        let response = ZnodesClient::new(self.channel()).sync(v1::SyncRequest { path: "/".into() }).await?;
        Ok(Zxid(response.into_inner().zxid))
    }

    /// Waits for `response`. Returns `None` if the connection transfers nothing but pings for `timeout`.
    ///
    /// # Cancel safety
    /// Cancel safe if `response` is.
    pub async fn unless_stalled<T>(&self, timeout: Duration, response: impl Future<Output = T>) -> Option<T> {
        let stalled = pin!(self.stalled(timeout));
        tokio::select! {
            biased;
            response = response => Some(response),
            () = stalled => None,
        }
    }

    /// Resolves when the connection has transferred nothing but pings for `timeout`.
    pub(super) async fn stalled(&self, timeout: Duration) {
        let mut idle = Duration::ZERO;
        // Keep waiting while the request may still be uploading. Ignore upload times below one tick, so that
        // sending a small request does not extend a short timeout.
        while idle < timeout || self.traffic.upload_time() >= TICK + (idle - timeout) {
            let before = self.traffic.received();
            let step = if idle < timeout { TICK.min(timeout - idle) } else { TICK };
            sleep(step).await;
            idle =
                if self.traffic.received() - before >= PROGRESS_MIN { Duration::ZERO } else { idle + step };
        }
    }

    /// Returns the number of bytes that the connection has received.
    pub(crate) fn received(&self) -> u64 {
        self.traffic.received()
    }

    pub(crate) fn is_open(&self) -> bool {
        *self.traffic.phase.borrow() == Phase::Open
    }
}
