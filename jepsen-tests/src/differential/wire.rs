//! A blocking ZooKeeper connection: the handshake and length-prefixed frames. Every read has a timeout.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::jute::{Reader, Truncated, Writer};

/// The timeout for each read.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The client's half of the session handshake.
#[derive(Clone, Debug)]
pub struct ConnectRequest {
    /// The last zxid that the client has seen.
    pub zxid: i64,
    /// The requested session timeout.
    pub timeout_ms: i32,
    /// The session to resume, or 0 for a new session.
    pub session: i64,
    /// The password of the session to resume.
    pub password: Vec<u8>,
    /// Whether to send the optional `readOnly` byte.
    pub with_read_only: bool,
}

/// The server's half of the session handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectResponse {
    /// The session id, or 0 if the session has expired.
    pub session: i64,
    /// The negotiated session timeout.
    pub timeout_ms: i32,
    /// The session's password.
    pub password: Vec<u8>,
    /// The optional trailing `readOnly` byte.
    pub read_only: Option<u8>,
}

/// The result of reading from a connection.
#[derive(Debug)]
pub enum Incoming {
    /// A complete frame, without its length prefix.
    Frame(Vec<u8>),
    /// The server closed the connection.
    Closed,
    /// The read timed out.
    TimedOut,
}

/// A TCP connection to a server's ZooKeeper port.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
}

impl Connection {
    /// Connects and performs the handshake. The response is `None` if the server closed the connection
    /// instead.
    pub fn open(
        address: &str,
        connect_request: &ConnectRequest,
    ) -> Result<(Connection, Option<ConnectResponse>), String> {
        let stream = TcpStream::connect(address).map_err(|error| error.to_string())?;
        let set_up = stream.set_nodelay(true).and_then(|()| stream.set_read_timeout(Some(READ_TIMEOUT)));
        set_up.map_err(|error| error.to_string())?;
        let mut connection = Connection { stream };
        let mut record = Writer::default();
        record
            .int(0)
            .long(connect_request.zxid)
            .int(connect_request.timeout_ms)
            .long(connect_request.session);
        record.bytes(Some(&connect_request.password));
        if connect_request.with_read_only {
            record.byte(0);
        }
        connection.send(&[record.0])?;
        match connection.receive()? {
            Incoming::Frame(frame) => {
                let response = read_connect_response(&frame)
                    .map_err(|Truncated| "truncated connect response".to_owned())?;
                Ok((connection, Some(response)))
            }
            Incoming::Closed => Ok((connection, None)),
            Incoming::TimedOut => Err("timed out waiting for the connect response".into()),
        }
    }

    /// Sends each record as a frame, all in a single write.
    pub fn send(&mut self, records: &[Vec<u8>]) -> Result<(), String> {
        let mut out = Vec::new();
        for record in records {
            out.extend((record.len() as i32).to_be_bytes());
            out.extend(record);
        }
        match self.stream.write_all(&out) {
            // Ignore a closed connection here. The next read reports it.
            Err(error) if !is_ended(error.kind()) => Err(error.to_string()),
            _ => Ok(()),
        }
    }

    /// Reads the next frame.
    pub fn receive(&mut self) -> Result<Incoming, String> {
        let mut length = [0; 4];
        if let Some(other) = self.fill(&mut length)? {
            return Ok(other);
        }
        let length = u32::from_be_bytes(length) as usize;
        if length > 64 << 20 {
            return Err(format!("a frame of {length} bytes exceeds the limit of 64 MiB"));
        }
        let mut frame = vec![0; length];
        match self.fill(&mut frame)? {
            Some(other) => Ok(other),
            None => Ok(Incoming::Frame(frame)),
        }
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<Option<Incoming>, String> {
        match self.stream.read_exact(bytes) {
            Ok(()) => Ok(None),
            Err(error) if is_ended(error.kind()) => Ok(Some(Incoming::Closed)),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                Ok(Some(Incoming::TimedOut))
            }
            Err(error) => Err(error.to_string()),
        }
    }
}

fn is_ended(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe)
}

fn read_connect_response(frame: &[u8]) -> Result<ConnectResponse, Truncated> {
    let mut reader = Reader(frame);
    let _protocol = reader.int()?;
    let timeout_ms = reader.int()?;
    let session = reader.long()?;
    let password = reader.bytes()?.unwrap_or_default().to_vec();
    Ok(ConnectResponse { session, timeout_ms, password, read_only: reader.byte().ok() })
}
