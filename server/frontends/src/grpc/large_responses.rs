//! Sends the large messages of a response stream without using tonic's encoder.
//!
//! The encoder keeps a buffer the size of the largest message for the lifetime of the stream. A client that
//! lists many nodes once and then waits for events would pin that memory for days. So each large message is
//! encoded here, into a buffer that is freed once it is sent. Compressed streams are left to tonic.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::{BufMut, Bytes};
use futures_util::{Stream, StreamExt, stream};
use http_body::Frame;
use prost::Message;
use tonic::body::Body;
use tonic::{Response, Status};

/// Messages larger than this many bytes bypass tonic's codec.
pub(super) const LARGE_MESSAGE_BYTES: usize = 16 << 10;
/// Size of the gRPC message prefix: a compression flag and a length.
pub(super) const PREFIX_BYTES: usize = 1 + size_of::<u32>();

/// A boxed stream of response messages.
pub type Streamed<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// A slot that passes one large message between a message stream and its HTTP body, bypassing tonic's codec.
#[derive(Clone, Debug, Default)]
pub(super) struct BypassSlot {
    is_enabled: Arc<AtomicBool>,
    /// The encoded large message that is next in the stream.
    message: Arc<Mutex<Option<Bytes>>>,
}

impl BypassSlot {
    /// Encodes `message` into the slot if it is large and the bypass is enabled. Returns whether it did.
    fn put(&self, message: &impl Message) -> bool {
        if !self.is_enabled.load(Ordering::Relaxed) {
            return false;
        }
        let length = message.encoded_len();
        let Some(counted) = u32::try_from(length).ok().filter(|_| length > LARGE_MESSAGE_BYTES) else {
            return false;
        };
        let mut encoded = Vec::with_capacity(PREFIX_BYTES + length);
        encoded.put_u8(0);
        encoded.put_u32(counted);
        if message.encode(&mut encoded).is_err() {
            return false;
        }
        self.keep(encoded.into());
        true
    }

    pub(super) fn keep(&self, message: Bytes) {
        *self.message() = Some(message);
    }

    fn is_empty(&self) -> bool {
        self.message().is_none()
    }

    pub(super) fn take(&self) -> Option<Bytes> {
        self.message().take()
    }

    fn message(&self) -> MutexGuard<'_, Option<Bytes>> {
        self.message.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Builds a response for a long-lived stream, whose large messages bypass tonic's encoder.
pub fn streaming<M: Message + 'static>(
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Response<Streamed<M>> {
    let slot = BypassSlot::default();
    let (mut messages, large) = (Box::pin(messages), slot.clone());
    let small = stream::poll_fn(move |context| match ready!(messages.poll_next_unpin(context)) {
        // Returning `Pending` without a waker is safe here: `InterleavedBody` checks the slot right after
        // this poll returns, and sends the large message.
        Some(Ok(message)) if large.put(&message) => Poll::Pending,
        other => Poll::Ready(other),
    });
    let mut response = Response::new(Box::pin(small) as Streamed<M>);
    response.extensions_mut().insert(slot);
    response
}

/// Enables the bypass for an uncompressed response built by [`streaming`]. Must be applied to every gRPC
/// response.
pub fn enable_bypass(response: http::Response<Body>) -> http::Response<Body> {
    let is_plain = !response.headers().contains_key("grpc-encoding");
    let Some(slot) = response.extensions().get::<BypassSlot>().filter(|_| is_plain).cloned() else {
        return response;
    };
    slot.is_enabled.store(true, Ordering::Relaxed);
    response.map(|small| Body::new(InterleavedBody { small, slot }))
}

/// A response body that interleaves the small messages from tonic's encoder with the large ones, in order.
struct InterleavedBody {
    small: Body,
    slot: BypassSlot,
}

impl http_body::Body for InterleavedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // A large message in the slot is next in the stream. To keep the order, poll tonic's encoder for
        // small messages only while the slot is empty.
        if self.slot.is_empty()
            && let Poll::Ready(small) = Pin::new(&mut self.small).poll_frame(context)
        {
            return Poll::Ready(small);
        }
        self.slot.take().map_or(Poll::Pending, |large| Poll::Ready(Some(Ok(Frame::data(large)))))
    }

    fn is_end_stream(&self) -> bool {
        self.small.is_end_stream()
    }
}
