//! Large messages of a stream leave apart from tonic's encoder.
//!
//! The encoder keeps the buffer of the largest message for as long as the stream lives. A client that has listed many
//! nodes once, and then waits for events, would take that memory for days. So a large message is encoded here, into
//! memory that goes with it. Compressed streams are left to tonic.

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

/// A larger message travels apart.
pub(super) const LARGE: usize = 16 << 10;
/// What stands before a message: whether it is compressed, and its length.
pub(super) const HEAD_BYTES: usize = 1 + size_of::<u32>();

/// The messages of an answer.
pub type Streamed<M> = Pin<Box<dyn Stream<Item = Result<M, Status>> + Send>>;

/// Between a stream and its body.
#[derive(Clone, Debug, Default)]
pub(super) struct Aside {
    is_open: Arc<AtomicBool>,
    /// The large message that comes next.
    message: Arc<Mutex<Option<Bytes>>>,
}

impl Aside {
    /// Takes a message if it is large.
    fn put(&self, message: &impl Message) -> bool {
        if !self.is_open.load(Ordering::Relaxed) {
            return false;
        }
        let length = message.encoded_len();
        let Some(counted) = u32::try_from(length).ok().filter(|_| length > LARGE) else { return false };
        let mut encoded = Vec::with_capacity(HEAD_BYTES + length);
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

/// Answers with a stream that may live long.
pub fn streaming<M: Message + 'static>(
    messages: impl Stream<Item = Result<M, Status>> + Send + 'static,
) -> Response<Streamed<M>> {
    let aside = Aside::default();
    let (mut messages, large) = (Box::pin(messages), aside.clone());
    let small = stream::poll_fn(move |context| match ready!(messages.poll_next_unpin(context)) {
        // The body looks for it at once, so nobody has to be woken.
        Some(Ok(message)) if large.put(&message) => Poll::Pending,
        other => Poll::Ready(other),
    });
    let mut response = Response::new(Box::pin(small) as Streamed<M>);
    response.extensions_mut().insert(aside);
    response
}

/// Lets large messages out, for the answers of [`streaming`]. To be called with every answer of the door.
pub fn let_out(response: http::Response<Body>) -> http::Response<Body> {
    let is_plain = !response.headers().contains_key("grpc-encoding");
    let Some(aside) = response.extensions().get::<Aside>().filter(|_| is_plain).cloned() else {
        return response;
    };
    aside.is_open.store(true, Ordering::Relaxed);
    response.map(|small| Body::new(Joined { small, aside }))
}

/// Small messages as tonic encodes them, and large ones between them, in order.
struct Joined {
    small: Body,
    aside: Aside,
}

impl http_body::Body for Joined {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // What is aside came behind the small ones that have left, and nothing is asked for before it has gone.
        if self.aside.is_empty()
            && let Poll::Ready(small) = Pin::new(&mut self.small).poll_frame(context)
        {
            return Poll::Ready(small);
        }
        self.aside.take().map_or(Poll::Pending, |large| Poll::Ready(Some(Ok(Frame::data(large)))))
    }

    fn is_end_stream(&self) -> bool {
        self.small.is_end_stream()
    }
}
