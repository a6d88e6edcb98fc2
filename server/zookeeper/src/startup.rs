//! Serves the ZooKeeper port until the member has joined its cluster. It responds to liveness probes but
//! opens no sessions.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use quorate_transport::connection_limit::ConnectionLimit;

/// Timeout for reading a client's first four bytes and responding.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// Responds to `ruok` with `imok` and rejects all other requests, until the future is dropped.
pub async fn serve(listener: TcpListener, admission: ConnectionLimit) {
    let mut responding = JoinSet::new();
    loop {
        tokio::select! {
            (stream, _, permit) = admission.accept(&listener) => {
                responding.spawn(async move {
                    let _permit = permit;
                    // Ignore clients that time out or disconnect.
                    let _ = timeout(COMMAND_TIMEOUT, respond(stream)).await;
                });
            }
            Some(_) = responding.join_next(), if !responding.is_empty() => {}
        }
    }
}

async fn respond(mut stream: TcpStream) -> io::Result<()> {
    let mut word = [0; 4];
    stream.read_exact(&mut word).await?;
    let response = match &word {
        b"ruok" => "imok",
        word if word.iter().all(u8::is_ascii_lowercase) => {
            "This ZooKeeper instance is not currently serving requests\n"
        }
        _ => return Ok(()),
    };
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}
