//! Serves DNS over TCP (RFC 7766). A connection carries any number of queries, which may be pipelined.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use quorate_runtime::backoff::Backoff;
use quorate_runtime::tasks::TaskGuard;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::message::Transport;
use super::{Handler, Origin};

/// A connection is closed after this long without a query, or if sending a response takes this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepts and serves connections until the future is dropped. If `connections_max` are open, accepting
/// another one closes the oldest connection of the client with the most connections. One client therefore
/// cannot lock out the others.
pub(super) async fn serve(listener: &TcpListener, connections_max: usize, handler: &Handler) {
    // Each connection's client and task, oldest first.
    let mut connections: Vec<(IpAddr, TaskGuard)> = Vec::new();
    let mut backoff = Backoff::default();
    loop {
        let (stream, client) = match listener.accept().await {
            Ok((stream, client)) => (stream, client.ip().to_canonical()),
            Err(error) => {
                tracing::debug!(%error, "failed to accept a DNS connection");
                backoff.wait().await;
                continue;
            }
        };
        backoff.reset();
        connections.retain(|(_, task)| !task.is_finished());
        if connections.len() >= connections_max {
            close_one(&mut connections);
        }
        let handler = handler.clone();
        let task = TaskGuard::spawn("dns connection", async move {
            if let Err(error) = serve_connection(stream, client, &handler).await {
                tracing::debug!(%error, %client, "DNS connection failed");
            }
        });
        connections.push((client, task));
    }
}

/// Finds the client with the most connections, and closes its oldest one.
fn close_one(connections: &mut Vec<(IpAddr, TaskGuard)>) {
    let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for (client, _) in connections.iter() {
        *counts.entry(*client).or_default() += 1;
    }
    let max = counts.values().max();
    if let Some(oldest) = connections.iter().position(|(client, _)| counts.get(client) == max) {
        connections.remove(oldest);
    }
}

/// Serves queries on one connection until the client closes it or it is idle for too long.
async fn serve_connection(mut stream: TcpStream, client: IpAddr, handler: &Handler) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let origin =
        Origin { client, server: stream.local_addr()?.ip().to_canonical(), transport: Transport::Tcp };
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
        let Some(response) = handler(&query, origin) else { return Ok(()) };
        let length = u16::try_from(response.len()).map_err(io::Error::other)?;
        let message = [&length.to_be_bytes()[..], &response].concat();
        match timeout(IDLE_TIMEOUT, stream.write_all(&message)).await {
            Ok(written) => written?,
            Err(_) => return Ok(()),
        }
    }
}
