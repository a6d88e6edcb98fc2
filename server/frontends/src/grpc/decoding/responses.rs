//! Charges the large messages of a response to its client, until HTTP/2 has written them to the socket.
//!
//! The charge travels with the message's buffer, so it also outlives the call. While the client's backlog is
//! exceeded, a call ends with an error instead of queuing another large message.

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
use crate::grpc::caller::to_status;

/// The writes whose response can be large.
const LARGE_WRITES: [&str; 2] = ["/quorate.v1.Znodes/Multi", "/quorate.v1.Bulk/Write"];

/// How a response is charged.
pub(super) enum Accounting {
    /// Each large message is charged to the client's backlog.
    Read,
    /// Like `Read`, but the request has taken effect, so the error must not be `Overloaded`.
    Write,
    /// The handler has charged its whole result.
    Whole(ResponseCharge),
    /// A session charges its own messages, because it knows which parts other sessions share.
    Session,
}

impl Accounting {
    /// Returns how the response of the method `path` is charged, unless its handler charges it.
    pub fn of(path: &str) -> Accounting {
        match path {
            SESSION => Accounting::Session,
            _ if LARGE_WRITES.contains(&path) => Accounting::Write,
            _ => Accounting::Read,
        }
    }
}

/// A response body that keeps its call's charges, and charges its own frames.
pub(super) struct ChargedBody {
    pub body: Body,
    pub call: Arc<Call>,
    pub accounting: Accounting,
}

impl ChargedBody {
    /// Returns `data` with its charge. Except in a session, a frame consists of whole messages, so the response
    /// may end before it.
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
        let backlog = self.call.shared.backlog.for_client(self.call.client);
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
