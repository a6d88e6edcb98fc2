//! The accept loop of a port. It applies the connection limit and runs TLS handshakes concurrently, so that a
//! slow client does not block others.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use crate::connection_limit::{ConnectionLimit, accept};
use crate::security::acceptor::Acceptor;
use crate::security::socket::Socket;
use quorate_runtime::tasks::TaskGuard;

/// The timeout for writing a rejection to a client.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of accepted connections that are queued until the server takes them.
const BACKLOG: usize = 16;
/// The pause before offering a connection again, when no server is attached to receive it.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The response to plaintext HTTP clients, such as browsers, probes and scrapers, on a port that requires
/// TLS.
const TLS_ONLY: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: 45\r\nconnection: close\r\n\r\n\
this port requires TLS: write https:// first\n";

/// A TCP listener that yields connections once their TLS handshake, if any, is complete.
#[derive(Debug)]
pub struct Listener {
    listener: TcpListener,
    acceptor: Acceptor,
    /// The connection limit, or `None` for a port without one.
    limit: Option<ConnectionLimit>,
    handshakes: JoinSet<Option<Socket>>,
}

impl Listener {
    /// Creates a listener that is subject to the process's limit on client connections.
    pub fn for_clients(listener: TcpListener, acceptor: Acceptor) -> Listener {
        Listener { limit: Some(ConnectionLimit::of_process()), ..Listener::unlimited(listener, acceptor) }
    }

    /// Creates a listener without a connection limit, for peers and operators.
    pub fn unlimited(listener: TcpListener, acceptor: Acceptor) -> Listener {
        Listener { listener, acceptor, limit: None, handshakes: JoinSet::new() }
    }

    /// Returns the next accepted connection.
    ///
    /// # Cancel safety
    /// Cancel safe: no connection is lost.
    pub async fn next(&mut self) -> Socket {
        loop {
            let (stream, address, permit) = tokio::select! {
                arrived = take(&self.listener, self.limit.as_ref()) => arrived,
                Some(passed) = self.handshakes.join_next(), if !self.handshakes.is_empty() => match passed {
                    Ok(Some(arrival)) => return arrival,
                    _ => continue,
                },
            };
            let acceptor = self.acceptor.clone();
            self.handshakes.spawn(async move {
                let mut socket = acceptor.admit(stream, address).await?;
                socket.permit = permit;
                Some(socket)
            });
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
    /// Starts accepting. Connections wait until the first server is attached.
    pub fn open(listener: Listener) -> ListenerHandoff {
        let to = Arc::new(Mutex::new(mpsc::channel(1).0));
        ListenerHandoff { _task: TaskGuard::spawn("accept loop", forward(listener, to.clone())), to }
    }

    /// Returns a stream of all future connections. The previous server receives no more.
    pub fn next_server(&self) -> BoxStream<'static, Socket> {
        let (sender, receiver) = mpsc::channel(BACKLOG);
        *lock(&self.to) = sender;
        ReceiverStream::new(receiver).chain(futures_util::stream::pending()).boxed()
    }
}

async fn forward(mut listener: Listener, to: Arc<Mutex<mpsc::Sender<Socket>>>) {
    loop {
        let mut arrival = listener.next().await;
        loop {
            let server = lock(&to).clone();
            match server.send(arrival).await {
                Ok(()) => break,
                // The server has stopped. Keep the connection for the next server.
                Err(SendError(back)) => arrival = back,
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

fn lock(to: &Mutex<mpsc::Sender<Socket>>) -> MutexGuard<'_, mpsc::Sender<Socket>> {
    to.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn take(
    listener: &TcpListener,
    limit: Option<&ConnectionLimit>,
) -> (TcpStream, SocketAddr, Option<OwnedSemaphorePermit>) {
    match limit {
        Some(limit) => {
            let (stream, address, permit) = limit.accept(listener).await;
            (stream, address, Some(permit))
        }
        None => {
            let (stream, address) = accept(listener).await;
            (stream, address, None)
        }
    }
}

impl axum::serve::Listener for Listener {
    type Io = Socket;
    type Addr = Option<SocketAddr>;

    async fn accept(&mut self) -> (Socket, Option<SocketAddr>) {
        loop {
            let mut arrival = self.next().await;
            if !arrival.lacks_tls {
                let address = arrival.caller().address;
                return (arrival, address);
            }
            self.handshakes.spawn(async move {
                // The connection is rejected anyway, so a write error does not matter.
                let _ = timeout(REJECTION_TIMEOUT, arrival.write_all(TLS_ONLY)).await;
                None
            });
        }
    }

    fn local_addr(&self) -> io::Result<Option<SocketAddr>> {
        self.listener.local_addr().map(Some)
    }
}
