//! Sends the large messages of a response stream without using tonic's encoder.
//!
//! The encoder keeps a buffer the size of the largest message for the lifetime of the stream. A client that
//! lists many nodes once and then waits for events would pin that memory for days. So each large message is
//! encoded here, into a buffer that is freed once it is sent, and is compressed outside the worker threads.
//! So is a large unary response, which tonic encodes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use http_body::Frame;
use parking_lot::Mutex;
use prost::Message;
use quorate_coordination::client_memory::Backlog;
pub use quorate_coordination::client_memory::LARGE_MESSAGE_BYTES;
use quorate_core::access::teams::Payer;
use quorate_runtime::threads::long_work;
use tonic::body::Body;
use tonic::{Response, Status};

use super::compression::Compression;

/// Size of the gRPC message prefix: a compression flag and a length.
pub(super) const PREFIX_BYTES: usize = 1 + size_of::<u32>();

/// A boxed stream of response messages.
pub type Streamed<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// One message of a response stream.
#[derive(Clone, Debug)]
pub(super) enum Reply<M> {
    Message(M),
    /// A result of [`framed`], which other streams may share.
    Framed(Bytes),
    /// An already encoded message, given as buffers to send in order. Other streams may share the buffers.
    Parts(Vec<Bytes>),
}

/// A large message that is ready to be sent.
#[derive(Debug)]
enum Large {
    /// An uncompressed message with its prefix.
    Framed(Bytes),
    Parts(Vec<Bytes>),
}

/// A slot that passes one large message from a message stream to its HTTP body, bypassing tonic's codec.
#[derive(Clone, Debug, Default)]
struct BypassSlot {
    message: Arc<Mutex<Option<Large>>>,
    /// Tracks the memory of responses that have not been sent yet. Each large message is counted in it until
    /// the message is sent.
    backlog: Backlog,
}

/// Returns the prefix of a gRPC message.
pub(super) fn prefix(is_compressed: bool, length: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [is_compressed.into(), a, b, c, d]
}

/// Builds a streaming response whose large messages bypass tonic's encoder. Their memory is not counted here:
/// the `decoding` layer counts it against the client's limits.
pub fn streaming<M: Message + 'static>(
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Response<Streamed<M>> {
    streaming_replies(messages.map(|message| message.map(Reply::Message)), Backlog::default())
}

/// Builds a streaming response whose large messages bypass tonic's encoder. Unlike [`streaming`], it also
/// accepts messages that are already encoded (`Reply::Parts`), and sends each of their buffers as its own
/// HTTP frame.
///
/// `backlog` tracks the memory of unsent responses. A large message that is encoded or compressed here is
/// counted in `backlog` until it is sent.
pub(super) fn streaming_replies<M: Message + 'static>(
    replies: impl Stream<Item = Result<Reply<M>, Status>> + Send + 'static,
    backlog: Backlog,
) -> Response<Streamed<M>> {
    let slot = BypassSlot { message: Arc::default(), backlog };
    let (mut replies, bypass) = (Box::pin(replies), slot.clone());
    let small = stream::poll_fn(move |context| {
        let large = match ready!(replies.poll_next_unpin(context)?) {
            None => return Poll::Ready(None),
            Some(Reply::Framed(framed)) => Large::Framed(framed),
            Some(Reply::Parts(parts)) => Large::Parts(parts),
            Some(Reply::Message(message)) => match framed_if_large(&message) {
                Some(framed) => Large::Framed(bypass.backlog.hold(framed)),
                None => return Poll::Ready(Some(Ok(message))),
            },
        };
        *bypass.message.lock() = Some(large);
        // Returning `Pending` without a waker is safe here: `InterleavedBody` checks the slot right after this
        // poll returns, and sends the large message.
        Poll::Pending
    });
    let mut response = Response::new(Box::pin(small) as Streamed<M>);
    response.extensions_mut().insert(slot);
    response
}

/// Encodes a large message with its prefix.
pub(super) fn framed_if_large(message: &impl Message) -> Option<Bytes> {
    (message.encoded_len() > LARGE_MESSAGE_BYTES).then(|| framed(message))
}

/// Encodes a message with its prefix.
pub(super) fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut framed = Vec::with_capacity(PREFIX_BYTES + length);
    framed.extend(prefix(false, length));
    message.encode(&mut framed).expect("a vector grows");
    framed.into()
}

/// Wraps the body of a response built by [`streaming`], so that it also sends the large messages that bypass
/// tonic's encoder, and that of a compressed response, so that it compresses a large unary message. Every gRPC
/// response must pass through this function.
///
/// `backlog` tracks each client's unsent bytes. While a message is being compressed, its size is added to the
/// count for `client`.
pub(super) fn enable_bypass(
    response: http::Response<Body>,
    backlog: &Backlog,
    client: Option<Payer>,
) -> http::Response<Body> {
    let compression = Compression::of(response.headers());
    let slot = match response.extensions().get::<BypassSlot>() {
        Some(slot) => slot.clone(),
        None if compression.is_some() => BypassSlot::default(),
        None => return response,
    };
    let client = backlog.for_client(client);
    response.map(|small| Body::new(InterleavedBody { small, slot, compression, client, large: None }))
}

impl Large {
    /// Returns the HTTP frames that carry the message, compressed if `compression` is set.
    ///
    /// Compression allocates a copy, so it is skipped while the client is at its limit of unsent bytes, which
    /// `client` tracks. The compressed copy is counted in `backlog` until it is sent.
    fn into_frames(
        self,
        compression: Option<Compression>,
        client: &Backlog,
        backlog: &Backlog,
    ) -> BoxStream<'static, Result<Bytes, Status>> {
        let (compression, parts) = match (compression.filter(|_| !client.is_full()), self) {
            // A small message is not worth a move to another thread.
            (Some(compression), Large::Framed(framed)) if framed.len() > LARGE_MESSAGE_BYTES => {
                (compression, vec![framed.slice(PREFIX_BYTES..)])
            }
            (_, Large::Framed(framed)) => return stream::iter([Ok(framed)]).boxed(),
            (None, Large::Parts(parts)) => {
                let head = Bytes::copy_from_slice(&prefix(false, parts.iter().map(Bytes::len).sum()));
                return stream::iter([head].into_iter().chain(parts).map(Ok)).boxed();
            }
            (Some(compression), Large::Parts(parts)) => (compression, parts),
        };
        let (reserved, backlog) = (client.share(parts.iter().map(Bytes::len).sum()), backlog.clone());
        let compressed = long_work(move || {
            let mut framed = vec![0; PREFIX_BYTES];
            let failed = |error| Status::internal(format!("cannot compress the response: {error}"));
            compression.compress(&parts, &mut framed).map_err(failed)?;
            let head = prefix(true, framed.len() - PREFIX_BYTES);
            framed[..PREFIX_BYTES].copy_from_slice(&head);
            drop(reserved);
            Ok(backlog.hold(framed.into()))
        });
        stream::once(compressed).boxed()
    }
}

/// Returns whether an HTTP frame is exactly one large message that tonic has left uncompressed.
fn is_large_and_uncompressed(frame: &[u8]) -> bool {
    frame.split_first_chunk::<PREFIX_BYTES>().is_some_and(|(head, message)| {
        message.len() > LARGE_MESSAGE_BYTES && *head == prefix(false, message.len())
    })
}

/// A response body that interleaves the small messages from tonic's encoder with the large ones, in order.
struct InterleavedBody {
    small: Body,
    slot: BypassSlot,
    compression: Option<Compression>,
    client: Backlog,
    /// The remaining frames of the large message that is being sent.
    large: Option<BoxStream<'static, Result<Bytes, Status>>>,
}

impl http_body::Body for InterleavedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(large) = &mut self.large
                && let Some(frame) = ready!(large.poll_next_unpin(context))
            {
                return Poll::Ready(Some(frame.map(Frame::data)));
            }
            self.large = None;
            // A large message in the slot is next in the stream. To keep the order, poll tonic's encoder for
            // small messages only while the slot is empty.
            let is_empty = self.slot.message.lock().is_none();
            if is_empty && let Poll::Ready(small) = Pin::new(&mut self.small).poll_frame(context) {
                let data = small.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
                match data.filter(|data| self.compression.is_some() && is_large_and_uncompressed(data)) {
                    Some(framed) => *self.slot.message.lock() = Some(Large::Framed(framed.clone())),
                    None => return Poll::Ready(small),
                }
            }
            let Some(large) = self.slot.message.lock().take() else { return Poll::Pending };
            self.large = Some(large.into_frames(self.compression, &self.client, &self.slot.backlog));
        }
    }

    fn is_end_stream(&self) -> bool {
        self.large.is_none() && self.small.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use http_body_util::{BodyExt, Full};

    use super::*;

    #[tokio::test]
    async fn a_large_unary_message_is_compressed_only_if_the_response_says_so() {
        let message = framed(&vec![b'a'; LARGE_MESSAGE_BYTES]);
        let send = async |encoding| {
            let body = Body::new(Full::new(message.clone()));
            let response = http::Response::builder()
                .header("grpc-encoding", encoding)
                .body(body)
                .expect("a valid response");
            enable_bypass(response, &Backlog::new(1 << 20), None)
                .collect()
                .await
                .expect("the body arrives")
                .to_bytes()
        };
        assert_eq!(send("identity").await, message);
        let sent = send("gzip").await;
        let (head, compressed) = sent.split_at(PREFIX_BYTES);
        assert_eq!(head, prefix(true, compressed.len()));
        let mut plain = Vec::new();
        Compression::Gzip
            .decompressor(compressed)
            .expect("gzip is supported")
            .read_to_end(&mut plain)
            .expect("valid gzip");
        assert_eq!(plain, message[PREFIX_BYTES..]);
    }
}
