//! Counts large response messages against their client's limit on unsent data, until HTTP/2 has written them
//! to the socket.
//!
//! A message is counted until its buffer is freed, which may be after the call has ended. While a client
//! exceeds its limit, its calls end with an error instead of queuing more large messages.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Frame, SizeHint};
use quorate_coordination::client_memory::with_charge;
use quorate_core::error::{Error, ErrorKind};
use tonic::Status;
use tonic::body::Body;

use super::{CALL_BYTES, Call, ResponseCharge, SESSION};
use crate::caller::to_status;

/// The paths of the gRPC methods that perform a write and can return a large response.
const LARGE_WRITES: [&str; 2] = ["/quorate.v1.Znodes/Multi", "/quorate.v1.Bulk/Write"];

/// How the memory of a response is counted against its client's limits.
pub(super) enum Accounting {
    /// Each large message counts against the client's limit on unsent data. Beyond that limit, the call fails
    /// with `Overloaded`.
    Read,
    /// Like `Read`, but exceeding the limit fails the call with `OutcomeUnknown`. The write has already taken
    /// effect, and `Overloaded` would mean that it had not.
    Write,
    /// The handler has already counted its whole result against the client's memory budget.
    Whole(ResponseCharge),
    /// The response is a session stream. The session accounts for the memory of its messages itself, because
    /// it knows which buffers it shares with other sessions.
    Session,
}

impl Accounting {
    /// Returns the default memory accounting for responses of the gRPC method `path`. A handler can override
    /// it by attaching a `ResponseCharge`.
    pub fn of(path: &str) -> Accounting {
        match path {
            SESSION => Accounting::Session,
            _ if LARGE_WRITES.contains(&path) => Accounting::Write,
            _ => Accounting::Read,
        }
    }
}

/// A response body that counts its large frames against the client's memory limits. It also keeps the memory
/// of the call itself counted until the body is dropped.
pub(super) struct ChargedBody {
    pub body: Body,
    pub call: Arc<Call>,
    pub accounting: Accounting,
}

impl ChargedBody {
    /// Returns the response frame `data`, wrapped so that a large frame counts against the client's memory
    /// limits until it is freed. Frames of session streams are returned unchanged.
    ///
    /// Fails if the client has too much unsent data. The response then ends between two messages, because the
    /// frames that can be rejected contain only whole messages.
    fn charge(&self, data: Bytes) -> Result<Bytes, Error> {
        let is_write = match &self.accounting {
            Accounting::Whole(charge) => return Ok(with_charge(data, charge.clone())),
            Accounting::Session => return Ok(data),
            Accounting::Read => false,
            Accounting::Write => true,
        };
        if data.len() <= CALL_BYTES || self.call.client.is_none() {
            return Ok(data);
        }
        let backlog = self.call.shared.backlog.for_client(self.call.client.clone());
        match backlog.admit_large() {
            Ok(()) => {
                let share = backlog.share(data.len());
                Ok(with_charge(data, share))
            }
            Err(error) if is_write => {
                let detail = format!("the write took effect, but its response was dropped: {}", error.detail);
                Err(Error::new(ErrorKind::OutcomeUnknown, detail))
            }
            Err(error) => Err(error),
        }
    }
}

impl http_body::Body for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let data = match ready!(Pin::new(&mut self.body).poll_frame(context)?).map(Frame::into_data) {
            Some(Ok(data)) => data,
            Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
            None => return Poll::Ready(None),
        };
        Poll::Ready(Some(self.charge(data).map(Frame::data).or_else(|error| {
            self.body = Body::empty();
            let mut trailers = HeaderMap::new();
            to_status(error).add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        })))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
