//! The dialing side of the [frame protocol](super).
//!
//! A call reuses an idle connection or opens a new one. Each stream has its own connection. When a call fails
//! or times out, its connection is closed, so that a late response is never matched to the next call.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, SinkExt, StreamExt};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use tokio_util::codec::Framed;

use super::pacer::{Pacer, PacerGroup};
use super::stream::{Counters, Options, split};
use super::{ByteStream, Codec, Frame, OPENING_BYTES, Purpose, closed, unreachable};
use crate::peer::{Inbound, Outbound, PeerError, PeerTransport, StreamKind, StreamProgress};
use crate::security::dialer::Dialer;

/// A pooled connection that has been idle for this long is closed.
const IDLE_MAX: Duration = Duration::from_secs(30);

type Connection = Framed<Box<dyn ByteStream>, Codec>;

/// Opens connections to peers.
pub trait Connector: Send + Sync + fmt::Debug + 'static {
    /// Connects to `HOST:PORT`.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;
}

impl Connector for Dialer {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let (dialer, address) = (self.clone(), address.to_owned());
        Box::pin(async move { Ok(Box::new(dialer.dial(&address).await?) as Box<dyn ByteStream>) })
    }
}

/// Connections to other members.
#[derive(Clone)]
pub struct FrameTransport {
    shared: Arc<Shared>,
}

struct Shared {
    connector: Box<dyn Connector>,
    /// The connection pool for each peer address. A peer's pool is dropped when a call or stream to it fails.
    pools: Mutex<BTreeMap<String, Pool>>,
    /// The byte counters for each peer address and stream kind. They are kept when a connection fails.
    counters: Mutex<BTreeMap<(String, StreamKind), Arc<Counters>>>,
    pacers: PacerGroup,
}

/// Connections without a call in flight, each with the time at which it became idle.
type Pool = Vec<(Instant, Connection)>;

impl FrameTransport {
    /// Creates a transport that opens its connections with `connector`.
    pub fn new(connector: impl Connector) -> FrameTransport {
        let shared = Shared {
            connector: Box::new(connector),
            pools: Mutex::default(),
            counters: Mutex::default(),
            pacers: PacerGroup::new(Instant::now()),
        };
        FrameTransport { shared: Arc::new(shared) }
    }
}

impl Default for FrameTransport {
    fn default() -> FrameTransport {
        FrameTransport::new(Dialer::default())
    }
}

impl fmt::Debug for FrameTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameTransport").field("connector", &self.shared.connector).finish_non_exhaustive()
    }
}

impl PeerTransport for FrameTransport {
    fn call(
        &self,
        address: &str,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let (shared, address) = (self.shared.clone(), address.to_owned());
        Box::pin(async move {
            let response = tokio::time::timeout(timeout, shared.call(&address, request)).await;
            let response = response.unwrap_or(Err(PeerError::Timeout(timeout)));
            if !matches!(response, Ok(_) | Err(PeerError::Rejected(_))) {
                shared.forget(&address);
            }
            response
        })
    }

    fn stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>> {
        let (shared, address) = (self.shared.clone(), address.to_owned());
        Box::pin(async move {
            let opened =
                tokio::time::timeout(timeout, shared.open_stream(&address, kind, input, timeout)).await;
            let opened = opened.unwrap_or(Err(PeerError::Timeout(timeout)));
            if opened.is_err() {
                shared.forget(&address);
            }
            opened
        })
    }

    fn progress(&self, address: &str, kind: StreamKind) -> StreamProgress {
        self.shared.counters(address, kind).get()
    }
}

impl Shared {
    async fn call(&self, address: &str, request: Bytes) -> Result<Bytes, PeerError> {
        let mut connection = match self.idle(address) {
            Some(connection) => connection,
            None => Framed::new(self.open(address, Purpose::Calls).await?, Codec::new()),
        };
        connection.send(Frame::Message(request)).await.map_err(|error| unreachable(&error))?;
        let response = match connection.next().await {
            Some(Ok(Frame::Message(response))) => Ok(response),
            Some(Ok(Frame::Failed(error))) => Err(error),
            Some(Err(error)) => return Err(unreachable(&error)),
            Some(Ok(Frame::End | Frame::Keepalive { .. })) | None => return Err(closed()),
        };
        self.return_to_pool(address, connection);
        response
    }

    async fn open_stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
        timeout: Duration,
    ) -> Result<Inbound, PeerError> {
        let socket = self.open(address, Purpose::Stream(kind)).await?;
        let options =
            Options { timeout, counters: self.counters(address, kind), on_partial_message: Box::new(|| {}) };
        let (mut responses, mut sender) = split(socket, options);
        // The peer signals that it accepts the stream by sending an empty first response.
        responses.next().await.ok_or_else(closed)??;
        if kind == StreamKind::Snapshot {
            sender.pace(Pacer::new(&self.pacers));
        }
        let mut sending = Box::pin(sender.send_all(input.map(Frame::Message)));
        let mut is_sending = true;
        // Send from the task that polls for responses. A separate sending task would cost a task switch per
        // message.
        Ok(Box::pin(futures_util::stream::poll_fn(move |context| {
            let response = responses.poll_next_unpin(context);
            if response.is_pending()
                && is_sending
                && let Poll::Ready(sent) = sending.as_mut().poll(context)
            {
                is_sending = false;
                if let Err(error) = sent {
                    return Poll::Ready(Some(Err(unreachable(&error))));
                }
            }
            response
        })))
    }

    /// Connects to a peer and announces `purpose`.
    async fn open(&self, address: &str, purpose: Purpose) -> Result<Box<dyn ByteStream>, PeerError> {
        let exchange = async {
            let mut socket = self.connector.connect(address).await?;
            socket.write_all(&purpose.opening()).await?;
            let mut response = [0; OPENING_BYTES];
            socket.read_exact(&mut response).await?;
            Ok((response == purpose.opening()).then_some(socket))
        };
        exchange.await.map_err(|error| unreachable(&error))?.ok_or(PeerError::Incompatible)
    }

    /// Takes an idle connection that is still open from the pool.
    fn idle(&self, address: &str) -> Option<Connection> {
        let mut pools = self.pools.lock();
        let idle = pools.get_mut(address)?;
        while let Some((since, mut connection)) = idle.pop() {
            // The peer never sends on an idle connection. If the connection is readable, the peer has closed
            // it.
            if since.elapsed() < IDLE_MAX && connection.next().now_or_never().is_none() {
                return Some(connection);
            }
        }
        None
    }

    fn return_to_pool(&self, address: &str, connection: Connection) {
        let mut pools = self.pools.lock();
        for pool in pools.values_mut() {
            pool.retain(|(since, _)| since.elapsed() < IDLE_MAX);
        }
        pools.entry(address.to_owned()).or_default().push((Instant::now(), connection));
    }

    /// Drops a peer's connection pool after a failure, because the other connections to that peer are
    /// probably broken too.
    fn forget(&self, address: &str) {
        self.pools.lock().remove(address);
    }

    fn counters(&self, address: &str, kind: StreamKind) -> Arc<Counters> {
        let mut counters = self.counters.lock();
        counters.entry((address.to_owned(), kind)).or_default().clone()
    }
}
