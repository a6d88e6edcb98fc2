//! A TCP or TLS connection to a ZooKeeper server: performs the handshake, sends requests, and receives replies and
//! events.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use quorate::failover::connect_any;
use quorate_core::watches::change::EventKind;
use quorate_proto::zookeeper::jute::{Reader, take_frame};
use quorate_proto::zookeeper::records::{
    ConnectRequest, ConnectResponse, ReplyHeader, XID_EVENT, XID_PING, begin_frame, end_frame, opcode,
    read_event,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout};

use super::error::Error;
use super::request::Request;
use super::security::Tls;

/// The maximum size of a received frame, in bytes; a larger frame closes the connection. The limit is high
/// because a server sends all child names of a node in one frame.
const FRAME_BYTES_MAX: usize = 256 << 20;
/// The buffer space reserved for each socket read.
const READ_BYTES: usize = 64 << 10;

/// A socket, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin + std::fmt::Debug {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin + std::fmt::Debug> Stream for T {}

/// A buffered connection to one ZooKeeper server.
#[derive(Debug)]
pub struct Connection {
    reader: ReadHalf<Box<dyn Stream>>,
    writer: WriteHalf<Box<dyn Stream>>,
    input: BytesMut,
    output: BytesMut,
    /// Whether `writer` must be flushed, because the TLS layer may still buffer bytes that were written to
    /// it.
    needs_flush: bool,
    last_xid: i32,
    /// When data was last received.
    pub last_received: Instant,
    /// When a request was last queued for sending.
    pub sent: Instant,
}

/// A message from the server.
#[derive(Debug)]
pub enum Message {
    /// The reply to a request. It has a body only if the header has no error.
    Reply(ReplyHeader, Reader),
    /// A watched node has changed.
    Event(EventKind, String),
}

impl Connection {
    /// Connects and performs the handshake. Each step times out after `read_timeout`.
    pub async fn open(
        (host, port): &(String, u16),
        tls: Option<&Tls>,
        connect_request: &ConnectRequest,
        read_timeout: Duration,
    ) -> Result<(Connection, ConnectResponse), Error> {
        let connecting =
            async { connect_any(lookup_host((host.as_str(), *port)).await?.collect(), read_timeout).await };
        let stream = timeout(read_timeout, connecting).await.map_err(|_| Error::Timeout)??;
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => {
                Box::new(timeout(read_timeout, tls.connect(host, stream)).await.map_err(|_| Error::Timeout)??)
            }
            None => Box::new(stream),
        };
        let (reader, writer) = tokio::io::split(stream);
        let (input, output, now) = (BytesMut::new(), BytesMut::new(), Instant::now());
        let mut connection = Connection {
            reader,
            writer,
            input,
            output,
            needs_flush: false,
            last_xid: 0,
            last_received: now,
            sent: now,
        };
        connect_request.put(&mut connection.output);
        let mut frame = timeout(read_timeout, connection.frame()).await.map_err(|_| Error::Timeout)??;
        Ok((connection, ConnectResponse::read(&mut frame)?))
    }

    /// Queues a request and returns its xid.
    pub fn send(&mut self, request: &Request) -> i32 {
        // Wrap around to 1, because negative xids are reserved by the protocol.
        self.last_xid = self.last_xid.checked_add(1).unwrap_or(1);
        self.put(self.last_xid, request);
        self.last_xid
    }

    /// Queues a ping.
    pub fn ping(&mut self) {
        self.put(XID_PING, &Request::bare(opcode::PING));
    }

    fn put(&mut self, xid: i32, request: &Request) {
        let frame = begin_frame(&mut self.output);
        self.output.put_i32(xid);
        self.output.put_i32(request.code);
        self.output.put_slice(&request.body);
        end_frame(&mut self.output, frame);
        self.sent = Instant::now();
    }

    /// Flushes queued requests while waiting for the next message from the server.
    ///
    /// # Cancel safety
    /// Nothing is lost if the future is dropped.
    pub async fn receive(&mut self) -> Result<Message, Error> {
        let mut frame = self.frame().await?;
        let header = ReplyHeader::read(&mut frame)?;
        if header.xid != XID_EVENT {
            return Ok(Message::Reply(header, frame));
        }
        let (kind, path) = read_event(&mut frame)?;
        Ok(Message::Event(kind, path))
    }

    async fn frame(&mut self) -> Result<Reader, Error> {
        loop {
            if let Some(frame) = take_frame(&mut self.input, FRAME_BYTES_MAX)? {
                return Ok(Reader::new(frame));
            }
            self.input.reserve(READ_BYTES);
            let has_output = !self.output.is_empty() || self.needs_flush;
            let write = async {
                self.needs_flush = true;
                self.writer.write_all_buf(&mut self.output).await?;
                self.writer.flush().await?;
                self.needs_flush = false;
                std::io::Result::Ok(())
            };
            tokio::select! {
                read = self.reader.read_buf(&mut self.input) => {
                    if read? == 0 {
                        return Err(Error::Connection("the server closed the connection".into()));
                    }
                    self.last_received = Instant::now();
                }
                written = write, if has_output => written?,
            }
        }
    }
}
