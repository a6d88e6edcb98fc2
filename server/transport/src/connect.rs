//! Opens a TCP connection to whichever address of a name accepts first.
//!
//! Attempts overlap, as in RFC 8305. One after the other, an address that drops packets would use up the caller's
//! whole deadline.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The time within which the attempts for all addresses start.
const SPREAD: Duration = Duration::from_millis(200);

/// Connects to one of `addresses`, preferring earlier ones. The caller sets the deadline.
///
/// # Errors
/// The last error, if all attempts fail.
pub async fn connect_any(addresses: impl IntoIterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut addresses = Vec::from_iter(addresses).into_iter();
    let stagger = SPREAD / addresses.len().max(1) as u32;
    let mut attempts = FuturesUnordered::new();
    let mut error = io::Error::new(io::ErrorKind::NotFound, "the host name resolved to no addresses");
    loop {
        attempts.extend(addresses.next().map(TcpStream::connect));
        match timeout(stagger, attempts.next()).await {
            Ok(Some(Ok(stream))) => return stream.set_nodelay(true).map(|()| stream),
            Ok(Some(Err(failed))) => error = failed,
            Ok(None) => return Err(error),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn an_address_that_drops_packets_does_not_hide_the_next() -> io::Result<()> {
        // A listener whose queue is full drops further SYNs.
        let socket = TcpSocket::new_v4()?;
        socket.bind(([127, 0, 0, 1], 0).into())?;
        let (full, open) = (socket.listen(0)?, TcpListener::bind("127.0.0.1:0").await?);
        let mut queued = Vec::new();
        while let Ok(stream) = timeout(SPREAD, TcpStream::connect(full.local_addr()?)).await {
            queued.push(stream?);
        }
        let connecting = connect_any([full.local_addr()?, open.local_addr()?]);
        assert_eq!(timeout(Duration::from_secs(30), connecting).await??.peer_addr()?, open.local_addr()?);
        Ok(())
    }
}
