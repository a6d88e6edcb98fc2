//! Splits a request body into gRPC messages, and decompresses them.
//!
//! A message whose length prefix exceeds the size limit is rejected before its bytes are received, and
//! decompression stops at that limit. A buffer counts against its client's memory budget, and grows only as
//! data arrives. A client therefore cannot use up the budget by announcing messages that it never sends. No
//! buffer outlives its message.

use std::future::poll_fn;
use std::io::{self, Read};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body::Body as _;
use quorate_coordination::client_memory::{Charge, LARGE_MESSAGE_BYTES};
use quorate_core::error::{Error, ErrorKind};
use quorate_runtime::threads::long_work;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tonic::body::Body;
use tonic::{Code, Status};

use super::RequestLimits;
use crate::caller::to_status;
use crate::compression::Compression;
use crate::large_responses::PREFIX_BYTES;

/// A call fails if an incomplete message makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The least time between two reports that more of an incomplete message has arrived.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// An uncompressed gRPC message, with a guard that counts its memory against the client's memory budget.
pub(super) struct Message {
    pub bytes: Bytes,
    pub charge: Charge,
}

/// Collects the uncompressed bytes of a message.
pub(super) trait Sink: Send {
    fn put(&mut self, bytes: &[u8]) -> Result<(), Error>;
}

/// A growable buffer whose capacity counts against a client's memory budget.
pub(super) struct Buffer {
    bytes: Vec<u8>,
    /// The expected final size of the contents, in bytes. The capacity doubles until it reaches this size,
    /// and then grows only by as much as is needed.
    expected: usize,
    charge: Charge,
}

impl Buffer {
    /// Creates an empty buffer for about `expected` bytes.
    pub fn new(expected: usize, charge: Charge) -> Buffer {
        Buffer { bytes: Vec::new(), expected, charge }
    }

    pub fn finish(self) -> Message {
        Message { bytes: self.bytes.into(), charge: self.charge }
    }
}

impl Sink for Buffer {
    fn put(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let (needed, capacity) = (self.bytes.len() + bytes.len(), self.bytes.capacity());
        if needed > capacity {
            let grown = (2 * capacity).min(self.expected).max(needed);
            self.charge.add(grown - capacity)?;
            self.bytes.reserve_exact(grown - self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

/// The gRPC prefix that precedes each message: its compression flag and its length.
#[derive(Clone, Copy)]
pub(super) struct Prefix {
    pub is_compressed: bool,
    pub length: usize,
}

/// The messages of one request body.
pub(super) struct Messages {
    body: Body,
    /// Bytes that were received but not yet consumed.
    unread: Bytes,
    compression: Option<Compression>,
    limits: Arc<RequestLimits>,
    /// A handle to the client's memory budget, used to reserve memory for each message. The handle itself
    /// reserves nothing.
    client: Charge,
    /// Notified at intervals while a message is arriving slowly.
    progress: Option<Arc<Notify>>,
    /// When the current message was first found incomplete, or its progress was last reported.
    progress_at: Option<Instant>,
}

impl Messages {
    pub fn new(
        body: Body,
        compression: Option<Compression>,
        limits: Arc<RequestLimits>,
        client: Charge,
    ) -> Messages {
        Messages {
            body,
            unread: Bytes::new(),
            compression,
            limits,
            client,
            progress: None,
            progress_at: None,
        }
    }

    /// Returns a signal that is notified at intervals while a message is arriving slowly.
    pub fn progress(&mut self) -> Arc<Notify> {
        self.progress.get_or_insert_default().clone()
    }

    /// Prepends `unread` to the body's data. These are bytes that the caller had already read from the body
    /// before calling [`Messages::new`].
    pub fn starting_with(self, unread: Bytes) -> Messages {
        Messages { unread, ..self }
    }

    /// Returns the next message, which must be within the limit for one request. Returns `None` when the client
    /// has closed its side.
    pub async fn next_request(&mut self) -> Result<Option<Message>, Status> {
        let Some(prefix) = self.next_prefix().await? else { return Ok(None) };
        self.receive_request(prefix).await.map(Some)
    }

    /// Receives the message that follows `prefix`, which must be within the limit for one request.
    pub async fn receive_request(&mut self, prefix: Prefix) -> Result<Message, Status> {
        if !prefix.is_compressed && prefix.length <= self.unread.len() {
            return Ok(Message { bytes: self.unread.split_to(prefix.length), charge: self.client.another() });
        }
        let mut buffer = self.buffer(if prefix.is_compressed { self.limits.bytes } else { prefix.length });
        self.receive(prefix, self.limits.bytes, &mut buffer).await?;
        Ok(buffer.finish())
    }

    /// Waits for the start of the next message. Returns `None` when the client has closed its side.
    pub async fn next_prefix(&mut self) -> Result<Option<Prefix>, Status> {
        self.progress_at = None;
        if !self.fill().await? {
            return Ok(None);
        }
        let (mut prefix, mut filled) = ([0; PREFIX_BYTES], 0);
        while filled < PREFIX_BYTES {
            let part = self.take(PREFIX_BYTES - filled).await?;
            prefix[filled..filled + part.len()].copy_from_slice(&part);
            filled += part.len();
        }
        let [flag @ (0 | 1), length @ ..] = prefix else {
            return Err(Status::internal("a request message has an invalid compression flag"));
        };
        Ok(Some(Prefix { is_compressed: flag == 1, length: u32::from_be_bytes(length) as usize }))
    }

    /// Passes the message that follows `prefix` to `sink`. Fails if it has more than `bytes_max` bytes, either
    /// compressed or uncompressed.
    pub async fn receive(
        &mut self,
        prefix: Prefix,
        bytes_max: usize,
        sink: &mut dyn Sink,
    ) -> Result<(), Status> {
        if prefix.length > bytes_max {
            return Err(to_status(self.limits.too_large(prefix.length)));
        }
        if !prefix.is_compressed {
            return self.copy(prefix.length, sink).await;
        }
        let Some(compression) = self.compression else {
            return Err(Status::internal("a request message is compressed, but grpc-encoding is not set"));
        };
        let mut compressed = self.buffer(prefix.length);
        self.copy(prefix.length, &mut compressed).await?;
        // The compressed size says little about the work, so move off the worker once the output is large.
        // Start again there instead of keeping the decoder, whose window is not charged, while waiting for a turn.
        let first = LARGE_MESSAGE_BYTES.min(bytes_max);
        let mut is_complete =
            decompress(compression, &compressed.bytes, 0..first, sink).map_err(to_status)?;
        if !is_complete {
            let rest = long_work(|| decompress(compression, &compressed.bytes, first..bytes_max + 1, sink));
            is_complete = rest.await.map_err(to_status)?;
        }
        if is_complete { Ok(()) } else { Err(to_status(self.limits.too_large(format!("over {bytes_max}")))) }
    }

    /// Returns an empty buffer for about `expected` bytes.
    pub fn buffer(&self, expected: usize) -> Buffer {
        Buffer::new(expected, self.client.another())
    }

    async fn copy(&mut self, mut length: usize, sink: &mut dyn Sink) -> Result<(), Status> {
        while length > 0 {
            let part = self.take(length).await?;
            length -= part.len();
            sink.put(&part).map_err(to_status)?;
        }
        Ok(())
    }

    /// Returns up to `limit` more bytes of a message that has begun.
    async fn take(&mut self, limit: usize) -> Result<Bytes, Status> {
        if self.unread.is_empty() {
            let stalled = || {
                let detail = format!(
                    "the request timed out: the client sent no data for {} s",
                    STALL_TIMEOUT.as_secs()
                );
                to_status(Error::new(ErrorKind::Unavailable, detail))
            };
            let progress_at = *self.progress_at.get_or_insert_with(Instant::now);
            if !timeout(STALL_TIMEOUT, self.fill()).await.map_err(|_| stalled())?? {
                return Err(Status::internal("the request stream ended in the middle of a message"));
            }
            if let Some(progress) = &self.progress
                && progress_at.elapsed() >= PROGRESS_INTERVAL
            {
                progress.notify_one();
                self.progress_at = None;
            }
        }
        Ok(if limit < self.unread.len() {
            self.unread.split_to(limit)
        } else {
            std::mem::take(&mut self.unread)
        })
    }

    /// Waits until there are unread bytes. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.unread.is_empty() {
            // Release the allocation that the consumed bytes were part of.
            self.unread = Bytes::new();
            match poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await {
                Some(Ok(frame)) => self.unread = frame.into_data().unwrap_or_default(),
                // Like tonic, treat a cancellation by the client as the end of its requests.
                Some(Err(status)) if status.code() != Code::Cancelled => return Err(status),
                Some(Err(_)) | None => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// Decompresses `compressed`, and passes the bytes in `range` of the output to `sink`. Returns true if the
/// output ends before `range.end`.
fn decompress(
    compression: Compression,
    compressed: &[u8],
    range: Range<usize>,
    sink: &mut dyn Sink,
) -> Result<bool, Error> {
    let mut reader = compression.decompressor(compressed).map_err(|error| corrupt(&error))?;
    io::copy(&mut Read::take(&mut reader, range.start as u64), &mut io::sink())
        .map_err(|error| corrupt(&error))?;
    let (mut part, mut limit) = ([0; 8 << 10], range.len());
    while limit > 0 {
        let length_max = part.len().min(limit);
        let length = reader.read(&mut part[..length_max]).map_err(|error| corrupt(&error))?;
        if length == 0 {
            return Ok(true);
        }
        sink.put(&part[..length])?;
        limit -= length;
    }
    Ok(false)
}

fn corrupt(error: &io::Error) -> Error {
    Error::new(ErrorKind::Internal, format!("cannot decompress the request: {error}"))
}
