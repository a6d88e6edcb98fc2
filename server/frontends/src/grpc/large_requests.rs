//! Receives the large messages of a session stream without using tonic's decoder. This is the counterpart of
//! [`super::large_responses`].
//!
//! tonic's decoder keeps a buffer the size of the largest message for the lifetime of the stream. To avoid
//! that, this module buffers each large message itself and passes tonic an empty placeholder. tonic reads
//! more input only when it has no complete message left (`Streaming::poll_next` in its codec/decode.rs). The
//! placeholder is therefore always the next message that tonic returns, and is swapped for the large message
//! at that point. Compressed messages, and those above the size limit, are left to tonic.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use prost::Message;
use tonic::body::Body;
use tonic::{Request, Status, Streaming};

use super::MESSAGE_BYTES_MAX;
use super::large_responses::{BypassSlot, LARGE_MESSAGE_BYTES, PREFIX_BYTES};

/// The path of `Session.Open`, the only gRPC method whose handler reads its messages through [`Requests`].
const SESSION: &str = "/quorate.v1.Session/Open";

/// A request stream that yields small and large messages in their original order.
pub struct Requests<M> {
    small: Streaming<M>,
    slot: BypassSlot,
}

impl<M: Message + Default> Requests<M> {
    /// Wraps the request stream of a call.
    pub fn of(mut request: Request<Streaming<M>>) -> Requests<M> {
        let slot = request.extensions_mut().remove().unwrap_or_default();
        Requests { small: request.into_inner(), slot }
    }

    /// Returns the next message; `None` when the client has closed its side.
    pub async fn message(&mut self) -> Result<Option<M>, Status> {
        let small = self.small.message().await?;
        match self.slot.take() {
            Some(large) => M::decode(large).map(Some).map_err(|error| Status::internal(error.to_string())),
            None => Ok(small),
        }
    }
}

/// Diverts the large messages of a session stream to [`Requests`]. Must be applied to every gRPC request.
pub fn enable_bypass(mut request: http::Request<Body>) -> http::Request<Body> {
    if request.uri().path() != SESSION {
        return request;
    }
    let slot = BypassSlot::default();
    request.extensions_mut().insert(slot.clone());
    request.map(|body| Body::new(FilteredBody { body, slot, ..FilteredBody::default() }))
}

/// A request body in which each large message is replaced by an empty placeholder.
#[derive(Default)]
struct FilteredBody {
    body: Body,
    slot: BypassSlot,
    /// Bytes that were received but not yet forwarded or buffered.
    unread: Bytes,
    /// A partial message prefix, or a partial large message including its prefix.
    buffered: Vec<u8>,
    /// Number of bytes that remain to be forwarded to tonic unchanged.
    passing: usize,
}

impl FilteredBody {
    /// Consumes some unread bytes and returns the bytes to forward to tonic, if any.
    fn filter_next(&mut self) -> Option<Bytes> {
        if self.buffered.is_empty() {
            while let Some(Prefix::Forward(length)) = self.unread.get(self.passing..).and_then(Prefix::of) {
                self.passing += PREFIX_BYTES + length;
            }
        }
        if self.passing > 0 {
            let passed = self.take_unread(self.passing);
            self.passing -= passed.len();
            return Some(passed);
        }
        let needed = match Prefix::of(&self.buffered) {
            Some(Prefix::Large(length)) => PREFIX_BYTES + length,
            _ => PREFIX_BYTES,
        };
        let missing = needed - self.buffered.len();
        let part = self.take_unread(missing);
        self.buffered.reserve_exact(missing);
        self.buffered.extend_from_slice(&part);
        match Prefix::of(&self.buffered)? {
            Prefix::Forward(length) => {
                self.passing = length;
                Some(std::mem::take(&mut self.buffered).into())
            }
            Prefix::Large(length) if self.buffered.len() == PREFIX_BYTES + length => {
                self.slot.keep(Bytes::from(std::mem::take(&mut self.buffered)).slice(PREFIX_BYTES..));
                Some(Bytes::from_static(&[0; PREFIX_BYTES]))
            }
            Prefix::Large(_) => None,
        }
    }

    fn take_unread(&mut self, limit: usize) -> Bytes {
        if limit < self.unread.len() { self.unread.split_to(limit) } else { std::mem::take(&mut self.unread) }
    }
}

impl http_body::Body for FilteredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            while !self.unread.is_empty() {
                if let Some(passed) = self.filter_next() {
                    return Poll::Ready(Some(Ok(Frame::data(passed))));
                }
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)?).map(Frame::into_data) {
                Some(Ok(data)) => self.unread = data,
                _ if !self.buffered.is_empty() => {
                    return Poll::Ready(Some(Err(Status::internal(
                        "the request stream ended in the middle of a message",
                    ))));
                }
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// A parsed gRPC message prefix: the message's length, and whether it goes to tonic or bypasses it.
enum Prefix {
    Forward(usize),
    Large(usize),
}

impl Prefix {
    /// Parses the prefix at the start of `bytes`. Returns `None` if it is incomplete.
    fn of(bytes: &[u8]) -> Option<Prefix> {
        let [compressed, length @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
        let length = u32::from_be_bytes(length) as usize;
        let is_large = compressed == 0 && LARGE_MESSAGE_BYTES < length && length <= MESSAGE_BYTES_MAX;
        Some(if is_large { Prefix::Large(length) } else { Prefix::Forward(length) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn framed(compressed: u8, length: usize) -> Vec<u8> {
        let content = (0..length).map(|at| at as u8);
        [compressed].into_iter().chain((length as u32).to_be_bytes()).chain(content).collect()
    }

    #[test]
    fn messages_keep_their_order_for_any_chunk_size() {
        let messages = [
            (0, 3),
            (0, LARGE_MESSAGE_BYTES + 1),
            (0, LARGE_MESSAGE_BYTES + 2),
            (0, 0),
            (1, LARGE_MESSAGE_BYTES + 3),
            (0, LARGE_MESSAGE_BYTES),
            (0, LARGE_MESSAGE_BYTES + 4),
        ];
        let sent: Vec<u8> =
            messages.into_iter().flat_map(|(compressed, length)| framed(compressed, length)).collect();
        for size in (1..12).chain([LARGE_MESSAGE_BYTES, sent.len()]) {
            let mut filtered = FilteredBody::default();
            let (mut received, mut bypassed) = (Vec::new(), Vec::new());
            for part in sent.chunks(size) {
                filtered.unread = Bytes::copy_from_slice(part);
                while !filtered.unread.is_empty() {
                    let passed = filtered.filter_next().unwrap_or_default();
                    let Some(large) = filtered.slot.take() else {
                        received.extend(passed);
                        continue;
                    };
                    assert_eq!(passed, framed(0, 0));
                    bypassed.push(large.len() - LARGE_MESSAGE_BYTES);
                    received.extend([&framed(0, large.len())[..PREFIX_BYTES], &large].concat());
                }
            }
            assert!(received == sent, "the stream was altered when split into chunks of {size} bytes");
            assert_eq!(bypassed, [1, 2, 4], "the wrong messages bypassed tonic with chunks of {size} bytes");
        }
    }
}
