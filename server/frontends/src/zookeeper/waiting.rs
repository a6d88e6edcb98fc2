//! The ZooKeeper port of a member that waits for its cluster: it lives, and serves nobody yet.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use quorate_transport::connection_limit::Admission;

/// How long a client may take to say something.
const WORD: Duration = Duration::from_secs(5);

/// Answers `ruok` and turns everybody else away, until the future is dropped.
pub async fn refuse(listener: TcpListener) {
    let admission = Admission::of_process();
    let mut answering = JoinSet::new();
    loop {
        tokio::select! {
            (stream, _, place) = admission.accept(&listener) => {
                answering.spawn(async move {
                    let _place = place;
                    // Who says nothing, or has gone, needs no answer.
                    let _ = timeout(WORD, answer(stream)).await;
                });
            }
            Some(_) = answering.join_next(), if !answering.is_empty() => {}
        }
    }
}

async fn answer(mut stream: TcpStream) -> io::Result<()> {
    let mut word = [0; 4];
    stream.read_exact(&mut word).await?;
    let answer = match &word {
        b"ruok" => "imok",
        word if word.iter().all(u8::is_ascii_lowercase) => {
            "This ZooKeeper instance is not currently serving requests\n"
        }
        _ => return Ok(()),
    };
    stream.write_all(answer.as_bytes()).await?;
    stream.shutdown().await
}
