//! Decodes the `ClientFrame` messages of a session stream. Each frame holds a batch of requests, which are
//! decoded one at a time.
//!
//! A request that exceeds a limit must not end the stream, because the client would send it again after
//! reconnecting. So its contents are discarded as they arrive, and only its `xid` and `write_number` fields
//! are kept, to identify it in the error reply.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use prost::Message as _;
use quorate_coordination::client_memory::Charge;
use quorate_core::error::{Error, ErrorKind};
use quorate_proto::v1;
use tokio::sync::Notify;
use tonic::Status;

use super::RequestLimits;
use super::messages::{Buffer, Message, Messages, Sink};
use super::wire::{Header, malformed, next_field};
use crate::MESSAGE_BYTES_MAX;
use crate::caller::to_status;

/// The field number of `ClientFrame.requests`.
const REQUESTS: u64 = 2;
/// The field number of `Request.xid`.
const XID: u64 = 1;
/// The field number of `Request.write_number`.
const WRITE_NUMBER: u64 = 2;

/// The frames that a client sends on its session stream.
pub(crate) struct SessionFrames {
    messages: Messages,
    limits: Arc<RequestLimits>,
    frame_type: Option<usize>,
    request_type: Option<usize>,
}

/// The request extension through which the `LimitRequests` layer passes a session's incoming stream to the
/// `Session.Open` handler.
#[derive(Clone)]
struct Attached(Arc<Mutex<Option<SessionFrames>>>);

/// A frame whose requests have not been decoded yet.
pub(crate) struct SessionFrame {
    /// All fields except the requests.
    pub head: v1::ClientFrame,
    rest: Bytes,
    /// The number of requests that were returned so far.
    taken: usize,
    /// The requests that were discarded for exceeding a limit, each with its index in the frame.
    discarded: VecDeque<(usize, Undecoded)>,
    limits: Arc<RequestLimits>,
    request_type: Option<usize>,
    charge: Charge,
}

/// A request that exceeds a limit.
pub(crate) struct Undecoded {
    pub xid: u64,
    pub write_number: u64,
    pub error: Error,
}

impl Undecoded {
    fn new(error: Error) -> Undecoded {
        Undecoded { xid: 0, write_number: 0, error }
    }

    fn note(&mut self, field: Header) {
        match field.number {
            XID => self.xid = field.value,
            WRITE_NUMBER => self.write_number = field.value,
            _ => {}
        }
    }
}

impl SessionFrames {
    pub(super) fn attach(messages: Messages, limits: Arc<RequestLimits>, extensions: &mut http::Extensions) {
        let [frame_type, request_type] =
            [".quorate.v1.ClientFrame", ".quorate.v1.Request"].map(|name| limits.schema.message_type(name));
        let frames = SessionFrames { messages, limits, frame_type, request_type };
        extensions.insert(Attached(Arc::new(Mutex::new(Some(frames)))));
    }

    /// Takes the incoming stream of a `Session.Open` call out of the extensions of `request`. Fails if the
    /// `LimitRequests` layer has not put it there.
    pub fn of<M>(request: &tonic::Request<M>) -> Result<SessionFrames, Status> {
        let attached = request.extensions().get::<Attached>();
        let frames = attached.and_then(|attached| attached.0.lock().take());
        frames.ok_or_else(|| {
            Status::internal(
                "cannot open the session: the server's request-limit layer is missing; this is a bug",
            )
        })
    }

    /// Returns a signal that is notified at intervals while a frame is arriving slowly.
    pub fn progress(&mut self) -> Arc<Notify> {
        self.messages.progress()
    }

    /// Returns the next frame, or `None` when the client has closed its side.
    pub async fn next(&mut self) -> Result<Option<SessionFrame>, Status> {
        let Some(prefix) = self.messages.next_prefix().await? else { return Ok(None) };
        let (Message { bytes, charge }, discarded) =
            if !prefix.is_compressed && prefix.length <= self.limits.bytes {
                (self.messages.receive_request(prefix).await?, VecDeque::new())
            } else {
                let mut filter = Filter::new(self.messages.buffer(MESSAGE_BYTES_MAX), &self.limits);
                self.messages.receive(prefix, MESSAGE_BYTES_MAX, &mut filter).await?;
                filter.finish().map_err(to_status)?
            };
        let head = self.head(&bytes).map_err(to_status)?;
        let (limits, request_type) = (self.limits.clone(), self.request_type);
        Ok(Some(SessionFrame { head, rest: bytes, taken: 0, discarded, limits, request_type, charge }))
    }

    /// Decodes all fields of a frame except its requests.
    fn head(&self, mut frame: &[u8]) -> Result<v1::ClientFrame, Error> {
        let mut others = Vec::new();
        loop {
            let start = frame;
            let Some((field, _)) = next_field(&mut frame)? else { break };
            if field.number != REQUESTS {
                others.extend_from_slice(&start[..field.length + field.payload]);
            }
            if others.len() > self.limits.bytes {
                return Err(self.limits.too_large(others.len()));
            }
        }
        self.limits.schema.check(self.frame_type, &others)?;
        v1::ClientFrame::decode(&others[..]).map_err(|_| malformed())
    }
}

impl SessionFrame {
    /// Decodes the frame's next request, or returns `None` if none remains. A request that exceeds a size
    /// limit is returned as `Undecoded`.
    ///
    /// # Errors
    /// Fails if the request is malformed or the client's memory budget is exhausted. The caller must then end
    /// the stream.
    pub fn next_request(&mut self) -> Result<Option<Result<v1::Request, Undecoded>>, Error> {
        let bytes = loop {
            let Some((field, _)) = next_field(&mut &self.rest[..])? else { return Ok(None) };
            self.rest.advance(field.length);
            let payload = self.rest.split_to(field.payload);
            if field.number == REQUESTS {
                break payload;
            }
        };
        let position = self.taken;
        self.taken += 1;
        if let Some((_, request)) = self.discarded.pop_front_if(|(at, _)| *at == position) {
            return Ok(Some(Err(request)));
        }
        match self.limits.schema.check(self.request_type, &bytes) {
            Ok(decoded) => {
                let mut decoding = self.charge.another();
                decoding.add(decoded)?;
                Ok(Some(Ok(v1::Request::decode(bytes).map_err(|_| malformed())?)))
            }
            Err(error) if error.kind == ErrorKind::TooLarge => {
                let (mut request, mut fields) = (Undecoded::new(error), &bytes[..]);
                while let Some((field, _)) = next_field(&mut fields)? {
                    request.note(field);
                }
                Ok(Some(Err(request)))
            }
            Err(error) => Err(error),
        }
    }
}

/// Buffers an encoded `ClientFrame` (a batch of session requests) as its bytes arrive. Each request that
/// exceeds the size limit is replaced with an empty one, so that its contents are never buffered.
struct Filter<'a> {
    buffer: Buffer,
    limits: &'a RequestLimits,
    /// The received part of the next field's header.
    header: Vec<u8>,
    /// The bytes that remain of the current field's payload.
    payload: usize,
    /// How many more bytes of an oversized request must be discarded, or 0 if none is being discarded. That
    /// request is the last entry of `discarded`.
    discarding: usize,
    requests: usize,
    discarded: VecDeque<(usize, Undecoded)>,
}

impl<'a> Filter<'a> {
    fn new(buffer: Buffer, limits: &'a RequestLimits) -> Filter<'a> {
        let (header, discarded) = (Vec::new(), VecDeque::new());
        Filter { buffer, limits, header, payload: 0, discarding: 0, requests: 0, discarded }
    }

    fn finish(self) -> Result<(Message, VecDeque<(usize, Undecoded)>), Error> {
        let is_complete = self.header.is_empty() && self.payload == 0 && self.discarding == 0;
        if is_complete { Ok((self.buffer.finish(), self.discarded)) } else { Err(malformed()) }
    }

    fn begin_field(&mut self, field: Header) -> Result<(), Error> {
        if self.discarding > 0 {
            let left = self.discarding.checked_sub(field.length).filter(|left| *left >= field.payload);
            (self.discarding, self.payload) = (left.ok_or_else(malformed)?, field.payload);
            self.discarded.back_mut().into_iter().for_each(|(_, request)| request.note(field));
            return Ok(());
        }
        if field.payload <= self.limits.bytes {
            self.payload = field.payload;
            self.buffer.put(&self.header)?;
        } else if field.number == REQUESTS {
            self.discarding = field.payload;
            self.discarded.push_back((self.requests, Undecoded::new(self.limits.too_large(field.payload))));
            self.buffer.put(&[(REQUESTS as u8) << 3 | 2, 0])?;
        } else {
            return Err(self.limits.too_large(field.payload));
        }
        self.requests += usize::from(field.number == REQUESTS);
        Ok(())
    }
}

impl Sink for Filter<'_> {
    fn put(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while let Some((first, after_first)) = bytes.split_first() {
            if self.payload > 0 {
                let (part, rest) = bytes.split_at(self.payload.min(bytes.len()));
                (self.payload, bytes) = (self.payload - part.len(), rest);
                match self.discarding {
                    0 => self.buffer.put(part)?,
                    _ => self.discarding -= part.len(),
                }
                continue;
            }
            self.header.push(*first);
            bytes = after_first;
            if let Some(field) = Header::parse(&self.header)? {
                self.begin_field(field)?;
                self.header.clear();
            }
        }
        Ok(())
    }
}
