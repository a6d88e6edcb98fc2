//! The DNS frontend: services for everybody who can resolve a name, over UDP and TCP.
//!
//! - [`names`]: what a question is about;
//! - [`answers`]: what is answered, and how much of it fits.
//!
//! It answers for its own domain and for instances' addresses, and refuses everything else. It reads the directory and
//! writes nothing.

pub mod answers;
pub mod names;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use self::answers::{Answers, TCP_BYTES_MAX};
use quorate_runtime::tasks::TaskGuard;

/// Connections at once; another one waits to be accepted.
const CONNECTIONS_MAX: usize = 256;
/// A connection without a question for so long ends.
const IDLE: Duration = Duration::from_secs(10);
/// Pause after an error of a socket, such as no room for another connection.
const AGAIN: Duration = Duration::from_millis(100);
/// A question over UDP is shorter: it has a name, and perhaps options.
const QUESTION_MAX: usize = 4096;

/// Both sockets, on one port.
#[derive(Debug)]
pub struct Sockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

/// Opens the port.
///
/// # Errors
/// The system's.
pub async fn listen(address: &str) -> io::Result<Sockets> {
    let tcp = TcpListener::bind(address).await?;
    let udp = UdpSocket::bind(tcp.local_addr()?).await?;
    Ok(Sockets { udp, tcp })
}

/// Serves until the future is dropped.
pub async fn serve(Sockets { udp, tcp }: Sockets, answers: Answers) {
    let answers = Arc::new(answers);
    let _connections = TaskGuard::spawn("dns over tcp", accept(tcp, answers.clone()));
    let mut question = vec![0; QUESTION_MAX];
    loop {
        match udp.recv_from(&mut question).await {
            Ok((length, from)) => {
                if let Some(answer) = answers.answer(&question[..length], from.ip(), None)
                    && let Err(error) = udp.send_to(&answer, from).await
                {
                    tracing::debug!(%error, %from, "a DNS answer cannot be sent");
                }
            }
            Err(error) => {
                tracing::debug!(%error, "a DNS question was lost");
                sleep(AGAIN).await;
            }
        }
    }
}

async fn accept(tcp: TcpListener, answers: Arc<Answers>) {
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = tokio::task::JoinSet::new();
    loop {
        let Ok(place) = room.clone().acquire_owned().await else { return };
        while connections.try_join_next().is_some() {}
        match tcp.accept().await {
            Ok((stream, from)) => {
                let answers = answers.clone();
                connections.spawn(async move {
                    let _place = place;
                    if let Err(error) = converse(stream, from, &answers).await {
                        tracing::debug!(%error, %from, "a DNS connection broke");
                    }
                });
            }
            Err(error) => {
                tracing::debug!(%error, "a DNS connection was lost");
                sleep(AGAIN).await;
            }
        }
    }
}

/// Answers what comes over one connection, until it is silent.
async fn converse(mut stream: TcpStream, from: SocketAddr, answers: &Answers) -> io::Result<()> {
    loop {
        let question = timeout(IDLE, async {
            let length = stream.read_u16().await?;
            let mut question = vec![0; length.into()];
            stream.read_exact(&mut question).await?;
            io::Result::Ok(question)
        });
        let question = match question.await {
            Ok(Ok(question)) => question,
            Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_) => return Ok(()),
        };
        let Some(answer) = answers.answer(&question, from.ip(), Some(TCP_BYTES_MAX)) else { return Ok(()) };
        let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
        let message = [&length.to_be_bytes()[..], &answer].concat();
        match timeout(IDLE, stream.write_all(&message)).await {
            Ok(written) => written?,
            Err(_) => return Ok(()),
        }
    }
}
