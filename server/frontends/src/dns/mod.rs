//! The DNS frontend: service discovery for any DNS client, over UDP and TCP.
//!
//! - [`names`] parses query names;
//! - [`responder`] builds responses and truncates them to fit.
//!
//! The server is authoritative for its own domain and for reverse lookups of instance addresses. All other
//! queries get REFUSED. The DNS frontend reads the service registry and never changes it.

pub mod names;
pub mod responder;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use self::responder::{Responder, TCP_BYTES_MAX};
use quorate_runtime::tasks::TaskGuard;

/// Maximum number of concurrent TCP connections. Further ones wait in the accept queue.
const CONNECTIONS_MAX: usize = 256;
/// A TCP connection is closed after this long without a query.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before retrying after a socket error, such as running out of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Size of the UDP receive buffer in bytes. This is ample, because a query holds only a name and a few
/// options.
const QUERY_BYTES_MAX: usize = 4096;

/// The UDP socket and the TCP listener, bound to the same port.
#[derive(Debug)]
pub struct Sockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

/// Binds UDP and TCP on `address`.
///
/// # Errors
/// The I/O error if either socket cannot be bound.
pub async fn listen(address: &str) -> io::Result<Sockets> {
    let tcp = TcpListener::bind(address).await?;
    let udp = UdpSocket::bind(tcp.local_addr()?).await?;
    Ok(Sockets { udp, tcp })
}

/// Serves DNS queries until the future is dropped.
pub async fn serve(Sockets { udp, tcp }: Sockets, responder: Responder) {
    let responder = Arc::new(responder);
    let _connections = TaskGuard::spawn("dns over tcp", accept(tcp, responder.clone()));
    let mut query = vec![0; QUERY_BYTES_MAX];
    loop {
        match udp.recv_from(&mut query).await {
            Ok((length, from)) => {
                if let Some(response) = responder.respond(&query[..length], from.ip(), None)
                    && let Err(error) = udp.send_to(&response, from).await
                {
                    tracing::debug!(%error, %from, "failed to send a DNS response");
                }
            }
            Err(error) => {
                tracing::debug!(%error, "failed to receive a DNS query");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn accept(tcp: TcpListener, responder: Arc<Responder>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        while connections.try_join_next().is_some() {}
        match tcp.accept().await {
            Ok((stream, from)) => {
                let responder = responder.clone();
                connections.spawn(async move {
                    let _permit = permit;
                    if let Err(error) = serve_connection(stream, from, &responder).await {
                        tracing::debug!(%error, %from, "DNS connection failed");
                    }
                });
            }
            Err(error) => {
                tracing::debug!(%error, "failed to accept a DNS connection");
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Serves queries on one TCP connection until the client closes it or it is idle for too long.
async fn serve_connection(mut stream: TcpStream, from: SocketAddr, responder: &Responder) -> io::Result<()> {
    loop {
        let query = timeout(IDLE_TIMEOUT, async {
            let length = stream.read_u16().await?;
            let mut query = vec![0; length.into()];
            stream.read_exact(&mut query).await?;
            io::Result::Ok(query)
        });
        let query = match query.await {
            Ok(Ok(query)) => query,
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_) => return Ok(()),
        };
        let Some(response) = responder.respond(&query, from.ip(), Some(TCP_BYTES_MAX)) else { return Ok(()) };
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        let message = [&length.to_be_bytes()[..], &response].concat();
        match timeout(IDLE_TIMEOUT, stream.write_all(&message)).await {
            Ok(written) => written?,
            Err(_) => return Ok(()),
        }
    }
}
