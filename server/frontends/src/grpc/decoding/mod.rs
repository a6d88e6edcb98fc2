//! Bounds the memory that gRPC requests take, before anything is decoded.
//!
//! A layer around all services charges each call to its client, and replaces tonic's reading of request
//! bodies:
//! - `read_ahead` charges the data of a request stream that waits for its handler;
//! - `messages` receives and decompresses one message at a time, within the size limit and the request budget;
//! - `elements` counts a message's repeated elements, each of which takes far more memory once decoded;
//! - `session_frames` decodes the frames of a session stream one request at a time;
//! - `wire` parses protobuf field headers for those two.

mod elements;
mod messages;
mod read_ahead;
mod session_frames;
mod wire;

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::{Request, Response};
use http_body::{Frame, SizeHint};
use quorate_coordination::Coordinator;
use quorate_coordination::client_memory::{Charge, RequestBudget, with_charge};
use quorate_core::error::{Error, ErrorKind};
use quorate_transport::security::socket::Caller;
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};

use self::elements::Schema;
use self::messages::Messages;
use self::read_ahead::read_ahead;
pub(super) use self::session_frames::{SessionFrame, SessionFrames, Undecoded};
use super::caller::to_status;
use super::compression::Compression;
use super::large_responses::prefix;

/// The path of `Session.Open`, whose handler reads its messages through [`SessionFrames`].
const SESSION: &str = "/quorate.v1.Session/Open";
/// The path prefixes of the methods that take a stream of requests. All other handlers read their whole request
/// at once, so nothing waits in their receive windows.
const REQUEST_STREAMS: [&str; 3] = [SESSION, "/envoy.service.discovery.", "/grpc.reflection."];
/// The approximate memory of an open call: its buffers, its task and its HTTP/2 stream.
const CALL_BYTES: usize = 16 << 10;

/// The limits on one request, which are derived from the member's settings.
#[derive(Debug)]
struct RequestLimits {
    /// The maximum size of a request after decompression, in bytes. It is higher than the setting
    /// `request_bytes`, which is checked later against the more compact encoding used in the Raft log.
    bytes: usize,
    /// The configured `request_bytes`, for error messages.
    configured_bytes: usize,
    schema: Schema,
}

impl RequestLimits {
    fn too_large(&self, bytes: impl std::fmt::Display) -> Error {
        let detail = format!("bytes of request: {bytes}, at most {}", self.configured_bytes);
        Error::new(ErrorKind::TooLarge, detail)
    }
}

/// The layer that limits requests.
#[derive(Clone)]
pub(super) struct LimitRequests {
    limits: Arc<RequestLimits>,
    budget: RequestBudget,
}

impl LimitRequests {
    pub(super) fn new(coordinator: &Coordinator) -> LimitRequests {
        let limits = coordinator.limits();
        // Requests that never reach the log, such as xDS subscriptions, must fit even if `request_bytes` is small.
        let bytes = (limits.request_bytes.max(4 << 20) / 4 * 5).min(super::MESSAGE_BYTES_MAX);
        let schema = Schema::new(limits.transaction_operations, bytes);
        let limits = RequestLimits { bytes, configured_bytes: limits.request_bytes, schema };
        LimitRequests { limits: Arc::new(limits), budget: coordinator.request_budget().clone() }
    }
}

impl<S> Layer<S> for LimitRequests {
    type Service = Limited<S>;

    fn layer(&self, inner: S) -> Limited<S> {
        Limited { inner, layer: self.clone() }
    }
}

/// A response extension with which a handler keeps a charge until its response has been sent.
#[derive(Clone)]
pub(super) struct ResponseCharge {
    _charge: Arc<Charge>,
}

impl ResponseCharge {
    /// Charges a response of `bytes` to `caller`. A small response is covered by the charge for its call.
    pub(super) fn new(
        budget: &RequestBudget,
        caller: &Caller,
        bytes: usize,
    ) -> Result<Option<ResponseCharge>, Error> {
        if bytes <= CALL_BYTES {
            return Ok(None);
        }
        let mut charge = budget.charge(caller.address.map(|address| address.ip()));
        charge.add(bytes)?;
        Ok(Some(ResponseCharge { _charge: Arc::new(charge) }))
    }
}

/// The charges of one call.
struct CallCharges {
    _call: Charge,
    /// The charge for the most recent request message.
    message: Mutex<Option<Charge>>,
}

/// Wraps a service so that it receives only requests that are within the limits.
#[derive(Clone)]
pub(super) struct Limited<S> {
    inner: S,
    layer: LimitRequests,
}

impl<S> Service<Request<Body>> for Limited<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (mut head, body) = request.into_parts();
        let address = head.extensions.get::<Caller>().and_then(|caller| caller.address);
        let mut call = self.layer.budget.charge(address.map(|address| address.ip()));
        if let Err(error) = call.add(CALL_BYTES) {
            return Box::pin(async move { Ok(to_status(error).into_http()) });
        }
        let limits = self.layer.limits.clone();
        let is_stream = REQUEST_STREAMS.iter().any(|start| head.uri.path().starts_with(*start));
        let body = if is_stream { read_ahead(body, call.another()) } else { body };
        let messages = Messages::new(body, Compression::of(&head.headers), limits.clone(), call.another());
        let charges = Arc::new(CallCharges { _call: call, message: Mutex::default() });
        let body = if head.uri.path() == SESSION {
            SessionFrames::attach(messages, limits, &mut head.extensions);
            Body::empty()
        } else {
            let message_type = limits.schema.request_of(head.uri.path());
            Body::new(CheckedBody(checked(messages, limits, message_type, charges.clone())))
        };
        let response = self.inner.call(Request::from_parts(head, body));
        Box::pin(async move {
            let mut response = response.await?;
            let charge = response.extensions_mut().remove();
            Ok(response.map(|body| Body::new(ChargedBody { body, _call: charges, charge })))
        })
    }
}

/// Returns the request body to pass to tonic. Each message in it has been decompressed and checked against
/// the limits.
fn checked(
    messages: Messages,
    limits: Arc<RequestLimits>,
    message_type: Option<usize>,
    charges: Arc<CallCharges>,
) -> BoxStream<'static, Result<Bytes, Status>> {
    let checked =
        stream::try_unfold((messages, limits, charges), move |(mut messages, limits, charges)| async move {
            let Some(mut message) = messages.next_request().await? else { return Ok(None) };
            let decoded = limits.schema.check(message_type, &message.bytes).map_err(to_status)?;
            message.charge.add(decoded).map_err(to_status)?;
            *charges.message.lock().unwrap_or_else(PoisonError::into_inner) = Some(message.charge);
            Ok::<_, Status>(Some((message.bytes, (messages, limits, charges))))
        });
    let framed = checked.flat_map(|message| {
        let head = message.as_ref().ok().map(|bytes| Ok(Bytes::copy_from_slice(&prefix(false, bytes.len()))));
        stream::iter(head.into_iter().chain([message]))
    });
    framed.boxed()
}

struct CheckedBody(BoxStream<'static, Result<Bytes, Status>>);

impl http_body::Body for CheckedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.0.poll_next_unpin(context).map_ok(Frame::data)
    }
}

/// A response body that keeps its call's charges.
struct ChargedBody {
    body: Body,
    _call: Arc<CallCharges>,
    charge: Option<ResponseCharge>,
}

impl http_body::Body for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        let Some(charge) = &self.charge else { return polled };
        polled.map_ok(|frame| frame.map_data(|data| with_charge(data, charge.clone())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
