//! A blocking connection. Methods that return no `Result` panic on a timeout or an invalid response.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use super::jute::Reader;
use super::records::{FRAME_BYTES_MAX, Frame, Session, framed, request};

/// A ZooKeeper protocol connection, in plaintext or over TLS.
pub struct Wire {
    stream: Box<dyn Stream>,
}

/// A byte stream that can carry a [`Wire`].
pub trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

impl Wire {
    /// Connects without a handshake. `timeout` applies to each read.
    pub fn connect(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<Wire> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        Ok(Wire::over(stream))
    }

    /// Wraps an established stream.
    pub fn over(stream: impl Stream + 'static) -> Wire {
        Wire { stream: Box::new(stream) }
    }

    /// Opens or resumes a session. Returns `None` if the member closes the connection instead.
    pub fn handshake(&mut self, known: &Session) -> Option<Session> {
        self.send(&Session { timeout_ms: known.timeout_ms.max(10_000), ..known.clone() }.encode());
        let response = self.frame().expect("the server responds")?;
        assert_eq!(response.len(), 37, "protocol, timeout, session, password, readOnly");
        Some(Session::decode(&mut Reader(&response)).expect("a connect response"))
    }

    /// Sends a record with its length prefix.
    pub fn send(&mut self, record: &[u8]) {
        self.send_raw(&framed(record));
    }

    /// Sends bytes without framing.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        // Ignore write errors: if the member closed the connection, the next read detects it.
        let _ = self.stream.write_all(bytes);
    }

    /// Sends a request.
    pub fn send_request(&mut self, xid: i32, code: i32, body: &[u8]) {
        self.send_raw(&request(xid, code, body));
    }

    /// Returns the next response or event, or `None` if the connection is closed.
    pub fn receive(&mut self) -> Option<Frame> {
        let frame = self.frame().expect("the server responds")?;
        Some(Frame::decode(&frame).expect("a reply has a header"))
    }

    /// Sends a four-letter command and returns the response.
    pub fn four_letter_word(mut self, word: &str) -> String {
        self.send_raw(word.as_bytes());
        let mut response = String::new();
        self.stream.read_to_string(&mut response).expect("a response");
        response
    }

    /// Asserts that the member closes the connection without sending another frame.
    pub fn expect_end(&mut self) {
        assert_eq!(self.receive(), None);
    }

    /// Returns the next frame without its length prefix, or `None` if the connection is closed.
    pub fn frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        // rustls reports a fatal TLS alert from the peer as `InvalidData`, and repeats a failed write before it reads.
        let closed = [
            ErrorKind::UnexpectedEof,
            ErrorKind::ConnectionReset,
            ErrorKind::BrokenPipe,
            ErrorKind::InvalidData,
        ];
        match self.read_frame() {
            Err(error) if closed.contains(&error.kind()) => Ok(None),
            other => other.map(Some),
        }
    }

    fn read_frame(&mut self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.stream.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(io::Error::other(format!("a frame of {length} bytes is too large")));
        }
        let mut frame = vec![0; length];
        self.stream.read_exact(&mut frame).map(|()| frame)
    }
}

/// Sends text, such as a four-letter command, and returns all that the server sends until it disconnects.
pub fn text_request(address: impl ToSocketAddrs, request: &str, timeout: Duration) -> io::Result<String> {
    let (mut stream, mut response) = (Wire::connect(address, timeout)?.stream, String::new());
    stream.write_all(request.as_bytes())?;
    stream.read_to_string(&mut response).map(|_| response)
}
