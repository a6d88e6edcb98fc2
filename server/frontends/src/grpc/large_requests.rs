//! Receives the large messages of a session stream without using tonic's decoder. This is the counterpart of
//! [`super::large_responses`].
//!
//! The decoder keeps a buffer the size of the largest message for the lifetime of the stream. So a large
//! message is buffered here, and tonic gets an empty placeholder instead. tonic reads more input only when it
//! has no complete message left (`Streaming::poll_next` in its codec/decode.rs), so the placeholder is the
//! next message that it returns. Compressed messages, and those above the size limit, are left to tonic.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::Frame;
use prost::Message;
use tonic::body::Body;
use tonic::{Request, Status, Streaming};

use super::MESSAGE_BYTES_MAX;
use super::apart::{Aside, HEAD_BYTES, LARGE};

/// The only method whose handler reads through [`Requests`].
const SESSION: &str = "/quorate.v1.Session/Open";

/// A request stream that yields small and large messages in their original order.
pub struct Requests<M> {
    small: Streaming<M>,
    aside: Aside,
}

impl<M: Message + Default> Requests<M> {
    /// Wraps the request stream of a call.
    pub fn of(mut request: Request<Streaming<M>>) -> Requests<M> {
        let aside = request.extensions_mut().remove().unwrap_or_default();
        Requests { small: request.into_inner(), aside }
    }

    /// Returns the next message; `None` when the client has closed its side.
    pub async fn message(&mut self) -> Result<Option<M>, Status> {
        let small = self.small.message().await?;
        match self.aside.take() {
            Some(large) => M::decode(large).map(Some).map_err(|error| Status::internal(error.to_string())),
            None => Ok(small),
        }
    }
}

/// Diverts the large messages of a session stream to [`Requests`]. Must be applied to every gRPC request.
pub fn let_in(mut request: http::Request<Body>) -> http::Request<Body> {
    if request.uri().path() != SESSION {
        return request;
    }
    let aside = Aside::default();
    request.extensions_mut().insert(aside.clone());
    request.map(|body| Body::new(Sifted { body, aside, ..Sifted::default() }))
}

/// A request body in which each large message is replaced by an empty placeholder.
#[derive(Default)]
struct Sifted {
    body: Body,
    aside: Aside,
    /// Bytes that were received but not yet forwarded or buffered.
    unread: Bytes,
    /// A partial message prefix, or a partial large message including its prefix.
    gathered: Vec<u8>,
    /// Number of bytes that remain to be forwarded to tonic unchanged.
    passing: usize,
}

impl Sifted {
    /// Consumes some unread bytes and returns the bytes to forward to tonic, if any.
    fn sift(&mut self) -> Option<Bytes> {
        if self.gathered.is_empty() {
            while let Some(Head::Passes(length)) = self.unread.get(self.passing..).and_then(Head::of) {
                self.passing += HEAD_BYTES + length;
            }
        }
        if self.passing > 0 {
            let passed = self.take_unread(self.passing);
            self.passing -= passed.len();
            return Some(passed);
        }
        let wanted = match Head::of(&self.gathered) {
            Some(Head::Large(length)) => HEAD_BYTES + length,
            _ => HEAD_BYTES,
        };
        let missing = wanted - self.gathered.len();
        let part = self.take_unread(missing);
        self.gathered.reserve_exact(missing);
        self.gathered.extend_from_slice(&part);
        match Head::of(&self.gathered)? {
            Head::Passes(length) => {
                self.passing = length;
                Some(std::mem::take(&mut self.gathered).into())
            }
            Head::Large(length) if self.gathered.len() == HEAD_BYTES + length => {
                self.aside.keep(Bytes::from(std::mem::take(&mut self.gathered)).slice(HEAD_BYTES..));
                Some(Bytes::from_static(&[0; HEAD_BYTES]))
            }
            Head::Large(_) => None,
        }
    }

    fn take_unread(&mut self, most: usize) -> Bytes {
        if most < self.unread.len() { self.unread.split_to(most) } else { std::mem::take(&mut self.unread) }
    }
}

impl http_body::Body for Sifted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            while !self.unread.is_empty() {
                if let Some(passed) = self.sift() {
                    return Poll::Ready(Some(Ok(Frame::data(passed))));
                }
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)?).map(Frame::into_data) {
                Some(Ok(data)) => self.unread = data,
                _ if !self.gathered.is_empty() => {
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
enum Head {
    Passes(usize),
    Large(usize),
}

impl Head {
    /// Parses the prefix at the start of `bytes`. Returns `None` if it is incomplete.
    fn of(bytes: &[u8]) -> Option<Head> {
        let [compressed, length @ ..] = *bytes.first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_be_bytes(length) as usize;
        let is_large = compressed == 0 && LARGE < length && length <= MESSAGE_BYTES_MAX;
        Some(if is_large { Head::Large(length) } else { Head::Passes(length) })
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
    fn messages_keep_their_order_wherever_the_network_cuts_them() {
        let messages =
            [(0, 3), (0, LARGE + 1), (0, LARGE + 2), (0, 0), (1, LARGE + 3), (0, LARGE), (0, LARGE + 4)];
        let sent: Vec<u8> =
            messages.into_iter().flat_map(|(compressed, length)| framed(compressed, length)).collect();
        for size in (1..12).chain([LARGE, sent.len()]) {
            let mut sifted = Sifted::default();
            let (mut received, mut apart) = (Vec::new(), Vec::new());
            for part in sent.chunks(size) {
                sifted.unread = Bytes::copy_from_slice(part);
                while !sifted.unread.is_empty() {
                    let passed = sifted.sift().unwrap_or_default();
                    let Some(large) = sifted.aside.take() else {
                        received.extend(passed);
                        continue;
                    };
                    assert_eq!(passed, framed(0, 0));
                    apart.push(large.len() - LARGE);
                    received.extend([&framed(0, large.len())[..HEAD_BYTES], &large].concat());
                }
            }
            assert!(received == sent, "chunks of {size} bytes");
            assert_eq!(apart, [1, 2, 4], "chunks of {size} bytes");
        }
    }
}
