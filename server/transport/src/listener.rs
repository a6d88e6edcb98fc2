//! New connections of a port: as many clients as there is room for, each let in by the port's gate. One that is slow at
//! the gate keeps nobody else waiting.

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

use crate::connection_limit::{Admission, accept};
use crate::security::acceptor::Gate;
use crate::security::socket::Socket;
use quorate_runtime::tasks::TaskGuard;

/// How long a client may take to hear why it is refused.
const PATIENCE: Duration = Duration::from_secs(1);
/// Connections between a port's gate and its server.
const ON_THE_WAY: usize = 16;
/// Pause before the next server is looked for.
const AGAIN: Duration = Duration::from_millis(10);
/// For browsers, probes and scrapers that speak plain text.
const TLS_ONLY: &[u8] = b"HTTP/1.1 400 Bad Request\r\ncontent-type: text/plain\r\ncontent-length: 45\r\nconnection: close\r\n\r\n\
this port requires TLS: write https:// first\n";

/// See the file's comment.
#[derive(Debug)]
pub struct Arrivals {
    listener: TcpListener,
    gate: Gate,
    /// Absent where everybody finds room.
    admission: Option<Admission>,
    at_gate: JoinSet<Option<Socket>>,
}

impl Arrivals {
    /// Clients: as many as there is room for.
    pub fn of_clients(listener: TcpListener, gate: Gate) -> Arrivals {
        Arrivals { admission: Some(Admission::of_process()), ..Arrivals::of_anybody(listener, gate) }
    }

    /// Members, and those who look after one: there is always room for them.
    pub fn of_anybody(listener: TcpListener, gate: Gate) -> Arrivals {
        Arrivals { listener, gate, admission: None, at_gate: JoinSet::new() }
    }

    /// The next connection.
    ///
    /// # Cancel safety
    /// None is lost if the future is dropped.
    pub async fn next(&mut self) -> Socket {
        loop {
            let (stream, address, place) = tokio::select! {
                arrived = take(&self.listener, self.admission.as_ref()) => arrived,
                Some(passed) = self.at_gate.join_next(), if !self.at_gate.is_empty() => match passed {
                    Ok(Some(arrival)) => return arrival,
                    _ => continue,
                },
            };
            let gate = self.gate.clone();
            self.at_gate.spawn(async move {
                let mut socket = gate.admit(stream, address).await?;
                socket.place = place;
                Some(socket)
            });
        }
    }

    /// All connections, one after the other.
    pub fn into_stream(self) -> BoxStream<'static, Socket> {
        let next = |mut arrivals: Arrivals| async move { Some((arrivals.next().await, arrivals)) };
        futures_util::stream::unfold(self, next).boxed()
    }
}

/// Leads the connections of a port to one server after the other: first to the one that says for whom the member waits.
/// None is lost in between, not even one that is still at the gate.
#[derive(Debug)]
pub struct Reception {
    to: Arc<Mutex<mpsc::Sender<Socket>>>,
    _leading: TaskGuard,
}

impl Reception {
    /// Opens the port. Connections wait for the first server.
    pub fn open(arrivals: Arrivals) -> Reception {
        let to = Arc::new(Mutex::new(mpsc::channel(1).0));
        Reception { _leading: TaskGuard::spawn("reception", lead(arrivals, to.clone())), to }
    }

    /// The connections from now on. The server before gets no more, and ends by itself.
    pub fn next_server(&self) -> BoxStream<'static, Socket> {
        let (sender, receiver) = mpsc::channel(ON_THE_WAY);
        *lock(&self.to) = sender;
        ReceiverStream::new(receiver).chain(futures_util::stream::pending()).boxed()
    }
}

async fn lead(mut arrivals: Arrivals, to: Arc<Mutex<mpsc::Sender<Socket>>>) {
    loop {
        let mut arrival = arrivals.next().await;
        loop {
            let server = lock(&to).clone();
            match server.send(arrival).await {
                Ok(()) => break,
                // It has gone: the next one is about to come.
                Err(SendError(back)) => arrival = back,
            }
            sleep(AGAIN).await;
        }
    }
}

fn lock(to: &Mutex<mpsc::Sender<Socket>>) -> MutexGuard<'_, mpsc::Sender<Socket>> {
    to.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn take(
    listener: &TcpListener,
    admission: Option<&Admission>,
) -> (TcpStream, SocketAddr, Option<OwnedSemaphorePermit>) {
    match admission {
        Some(admission) => {
            let (stream, address, place) = admission.accept(listener).await;
            (stream, address, Some(place))
        }
        None => {
            let (stream, address) = accept(listener).await;
            (stream, address, None)
        }
    }
}

impl axum::serve::Listener for Arrivals {
    type Io = Socket;
    type Addr = Option<SocketAddr>;

    async fn accept(&mut self) -> (Socket, Option<SocketAddr>) {
        loop {
            let mut arrival = self.next().await;
            if !arrival.lacks_tls {
                let address = arrival.caller().address;
                return (arrival, address);
            }
            self.at_gate.spawn(async move {
                // It is being refused: whether it hears so changes nothing here.
                let _ = timeout(PATIENCE, arrival.write_all(TLS_ONLY)).await;
                None
            });
        }
    }

    fn local_addr(&self) -> io::Result<Option<SocketAddr>> {
        self.listener.local_addr().map(Some)
    }
}
