//! Request bodies that can be replayed for a retry, and response bodies that report the request's final
//! status.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};

use super::call::InFlight;
use crate::sync::locked;

/// The maximum size of a request body that is buffered for retries.
const REPLAY_BYTES_MAX: usize = 64 * 1024;

/// A replayable request body. Each attempt reads it through its own copy.
#[derive(Clone, Debug)]
pub(super) struct ReplayBody {
    shared: Arc<Mutex<Buffer>>,
    /// The number of frames that this copy has yielded.
    frames_read: usize,
    pub(super) upload: Arc<Mutex<Upload>>,
}

/// How far the application's request has got.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Upload {
    /// When the application last supplied a part of the body, or its end.
    pub(super) supplied: Option<Instant>,
    /// Whether the application's body has returned an error.
    pub(super) has_failed: bool,
    /// Whether a handler may have started.
    pub(super) is_sent: bool,
}

#[derive(Debug)]
struct Buffer {
    rest: Body,
    frames: Vec<Bytes>,
    bytes: usize,
    is_over: bool,
    /// Whether the body cannot be replayed, because it is too large, has trailers or failed.
    is_unreplayable: bool,
}

impl ReplayBody {
    pub(super) fn new(body: Body) -> ReplayBody {
        let is_over = body.is_end_stream();
        let buffer = Buffer { rest: body, frames: Vec::new(), bytes: 0, is_over, is_unreplayable: false };
        ReplayBody { shared: Arc::new(Mutex::new(buffer)), frames_read: 0, upload: Arc::default() }
    }

    /// Returns a copy that starts at the beginning of the body, or `None` if the body cannot be replayed.
    pub(super) fn replay(&self) -> Option<ReplayBody> {
        (!locked(&self.shared).is_unreplayable).then(|| ReplayBody { frames_read: 0, ..self.clone() })
    }

    /// Returns whether the request has reached no server, so that it is safe to retry.
    pub(super) fn is_unsent(&self) -> bool {
        !locked(&self.upload).is_sent
    }
}

impl http_body::Body for ReplayBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // A connection reads the body once it has sent the headers.
        locked(&self.upload).is_sent = true;
        let frames_read = self.frames_read;
        let mut buffer = locked(&self.shared);
        if let Some(frame) = buffer.frames.get(frames_read).cloned() {
            drop(buffer);
            self.frames_read += 1;
            return Poll::Ready(Some(Ok(Frame::data(frame))));
        }
        if buffer.is_over {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut buffer.rest).poll_frame(context));
        {
            let mut upload = locked(&self.upload);
            upload.supplied = Some(Instant::now());
            upload.has_failed |= matches!(frame, Some(Err(_)));
        }
        let Some(frame) = frame else {
            buffer.is_over = true;
            return Poll::Ready(None);
        };
        if let Some(data) = frame.as_ref().ok().and_then(Frame::data_ref) {
            buffer.bytes += data.len();
            buffer.is_unreplayable |= buffer.bytes > REPLAY_BYTES_MAX;
            if buffer.is_unreplayable {
                buffer.frames.clear();
            } else {
                buffer.frames.push(data.clone());
            }
        } else {
            // An error and trailers are not buffered.
            buffer.is_unreplayable = true;
        }
        drop(buffer);
        self.frames_read += 1;
        Poll::Ready(Some(frame))
    }

    fn is_end_stream(&self) -> bool {
        let buffer = locked(&self.shared);
        buffer.is_over && self.frames_read >= buffer.frames.len()
    }
}

/// A wrapper around a response body. When the body ends, the wrapper records that the request to the service
/// instance is no longer in flight.
#[derive(Debug)]
pub(super) struct TrackedBody {
    inner: Body,
    in_flight: Option<InFlight>,
}

impl TrackedBody {
    pub(super) fn new(inner: Body, in_flight: InFlight) -> TrackedBody {
        TrackedBody { inner, in_flight: Some(in_flight) }
    }
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
        let code = match &frame {
            None => Some(Code::Ok),
            Some(Err(status)) => Some(status.code()),
            Some(Ok(frame)) => frame.trailers_ref().map(code_of),
        };
        if let Some(code) = code
            && let Some(in_flight) = self.in_flight.take()
        {
            in_flight.finish(code);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Returns the gRPC status code in these headers or trailers, or `Ok` if they have none.
pub(super) fn code_of(headers: &http::HeaderMap) -> Code {
    Status::from_header_map(headers).map_or(Code::Ok, |status| status.code())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A body that yields the given frames.
    struct Frames(Vec<&'static [u8]>);

    impl http_body::Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            let next = if self.0.is_empty() { None } else { Some(self.0.remove(0)) };
            Poll::Ready(next.map(|data| Ok(Frame::data(Bytes::from_static(data)))))
        }
    }

    async fn frame(body: &mut ReplayBody) -> Option<Bytes> {
        let frame = std::future::poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await;
        frame.map(|frame| frame.expect("no error is expected").into_data().expect("the frame has data"))
    }

    #[tokio::test]
    async fn a_partly_sent_body_is_replayed_in_full() {
        let body = ReplayBody::new(Body::new(Frames(vec![b"a", b"b", b"c"])));
        assert!(body.is_unsent());
        let mut first = body.replay().expect("the body is buffered");
        assert_eq!(frame(&mut first).await.as_deref(), Some(&b"a"[..]));
        assert!(!body.is_unsent());
        let mut second = body.replay().expect("the body is buffered");
        for expected in [&b"a"[..], b"b", b"c"] {
            assert_eq!(frame(&mut second).await.as_deref(), Some(expected));
        }
        assert_eq!(frame(&mut second).await, None);
        assert!(second.is_end_stream());
    }

    #[tokio::test]
    async fn a_large_body_is_sent_once_only() {
        static LARGE: [u8; REPLAY_BYTES_MAX] = [7; REPLAY_BYTES_MAX];
        let body = ReplayBody::new(Body::new(Frames(vec![&LARGE, b"b", b"c"])));
        let mut first = body.replay().expect("the body is buffered");
        assert_eq!(frame(&mut first).await.map(|data| data.len()), Some(REPLAY_BYTES_MAX));
        for expected in [&b"b"[..], b"c"] {
            assert_eq!(frame(&mut first).await.as_deref(), Some(expected));
        }
        assert_eq!(frame(&mut first).await, None);
        assert!(body.replay().is_none() && !body.is_unsent());
    }
}
