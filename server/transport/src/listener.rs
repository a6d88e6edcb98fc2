//! The accept loop of a port. It applies the connection limit and runs TLS handshakes concurrently, so that a
//! slow client does not block others.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use quorate_runtime::backoff::Backoff;
use quorate_runtime::tasks::TaskGuard;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendError;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::connection_limit::ConnectionLimit;
use crate::permit::Permit;
use crate::security::acceptor::Acceptor;
use crate::security::socket::Socket;

/// The maximum number of accepted connections that are queued until the server takes them.
const BACKLOG: usize = 16;

/// A TCP listener that yields connections once their TLS handshake, if any, is complete.
#[derive(Debug)]
pub struct Listener {
    listener: TcpListener,
    acceptor: Acceptor,
    limit: ConnectionLimit,
    handshakes: JoinSet<Option<Socket>>,
}

impl Listener {
    /// Creates a listener whose connections count towards `limit`.
    pub fn new(listener: TcpListener, acceptor: Acceptor, limit: ConnectionLimit) -> Listener {
        let limit = acceptor.counting(limit);
        Listener { listener, acceptor, limit, handshakes: JoinSet::new() }
    }

    /// Creates a listener without a connection limit.
    pub fn unlimited(listener: TcpListener, acceptor: Acceptor) -> Listener {
        Listener::new(listener, acceptor, ConnectionLimit::unlimited())
    }

    /// Returns the next accepted connection.
    ///
    /// # Cancel safety
    /// Cancel safe: no connection is lost.
    pub async fn next(&mut self) -> Socket {
        loop {
            let (stream, address, permit) = tokio::select! {
                arrived = self.limit.accept(&self.listener) => arrived,
                Some(passed) = self.handshakes.join_next(), if !self.handshakes.is_empty() => match passed {
                    Ok(Some(arrival)) => return arrival,
                    _ => continue,
                },
            };
            self.handshakes.spawn(handshake(self.acceptor.clone(), stream, address, permit));
        }
    }

    /// Converts the listener into a stream of connections.
    pub fn into_stream(self) -> BoxStream<'static, Socket> {
        let next = |mut listener: Listener| async move { Some((listener.next().await, listener)) };
        futures_util::stream::unfold(self, next).boxed()
    }
}

/// Passes a port's connections to successive servers: first a temporary server that reports startup progress,
/// then the main server. No connection is lost in the switch, even if its TLS handshake is in progress.
#[derive(Debug)]
pub struct ListenerHandoff {
    to: Arc<Mutex<mpsc::Sender<Socket>>>,
    _task: TaskGuard,
}

impl ListenerHandoff {
    /// Starts accepting connections on `listener` in a background task. They wait until the first call to
    /// `next_server`.
    pub fn open(listener: Listener) -> ListenerHandoff {
        let to = Arc::new(Mutex::new(mpsc::channel(1).0));
        ListenerHandoff { _task: TaskGuard::spawn("accept loop", forward(listener, to.clone())), to }
    }

    /// Returns a stream of all future connections, for the server that takes over the port. Streams returned
    /// by earlier calls receive no more connections.
    pub fn next_server(&self) -> BoxStream<'static, Socket> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        *self.to.lock() = sender;
        ReceiverStream::new(receiver).chain(futures_util::stream::pending()).boxed()
    }
}

async fn forward(mut listener: Listener, to: Arc<Mutex<mpsc::Sender<Socket>>>) {
    loop {
        let mut arrival = listener.next().await;
        let mut backoff = Backoff::default();
        loop {
            let server = to.lock().clone();
            match server.send(arrival).await {
                Ok(()) => break,
                // The server has stopped. Keep the connection for the next server.
                Err(SendError(back)) => arrival = back,
            }
            backoff.wait().await;
        }
    }
}

/// Performs a new connection's TLS handshake, if it has one. Returns `None` if the connection must be closed.
async fn handshake(
    acceptor: Acceptor,
    stream: TcpStream,
    address: SocketAddr,
    mut permit: Permit,
) -> Option<Socket> {
    let mut socket = tokio::select! {
        socket = acceptor.admit(stream, address) => socket?,
        () = poll_fn(|context| permit.poll_replaced(context)) => return None,
    };
    permit.establish();
    socket.caller.admission = Some(permit.admission().clone());
    socket.permit = Some(if socket.lacks_tls { permit.reject()? } else { permit });
    Some(socket)
}
