//! Bounds the memory that gRPC calls use. Requests are checked before anything is decoded.
//!
//! A tower layer around all services counts (charges) the memory of each call against its client's memory
//! budget. The layer also reads request bodies in place of tonic:
//! - `read_ahead` charges the streamed request data that the handler has not read yet;
//! - `messages` receives and decompresses one message at a time, within the size limit and the budget;
//! - `elements` counts a message's repeated elements, each of which takes far more memory once decoded;
//! - `session_frames` decodes the messages of a session stream one request at a time;
//! - `wire` parses protobuf field headers for `elements` and `session_frames`.
//!
//! The same layer charges the large responses that the client has not received yet: see `responses`.

mod elements;
mod messages;
mod read_ahead;
mod responses;
mod session_frames;
mod wire;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::{Request, Response};
use http_body::Frame;
use parking_lot::Mutex;
use quorate_coordination::Coordinator;
use quorate_coordination::client_memory::{Backlog, Charge, RequestBudget};
use quorate_coordination::limits::request_too_large;
use quorate_core::access::teams::Payer;
use quorate_core::error::Error;
use quorate_transport::security::socket::Caller;
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};

use self::elements::{SMALL_BYTES, Schema};
use self::messages::Messages;
use self::read_ahead::read_ahead;
use self::responses::{Accounting, ChargedBody};
pub(super) use self::session_frames::{SessionFrame, SessionFrames, Undecoded};
use super::caller::to_status;
use super::compression::Compression;
use super::large_responses::{PREFIX_BYTES, enable_bypass, prefix};

/// The path of `Session.Open`, whose handler reads its messages through [`SessionFrames`].
const SESSION: &str = "/quorate.v1.Session/Open";
/// The path prefixes of the methods that take a stream of requests. All other handlers read their whole request
/// at once, so nothing waits in their receive windows.
const REQUEST_STREAMS: [&str; 3] = [SESSION, "/envoy.service.discovery.", "/grpc.reflection."];
/// The approximate memory of an open call: its buffers, its task and its HTTP/2 stream.
pub(super) const CALL_BYTES: usize = 16 << 10;

/// The limits on one request, which are derived from the member's settings.
#[derive(Debug)]
struct RequestLimits {
    /// The maximum size of a request after decompression, in bytes. This limit is higher than the setting
    /// `request_bytes`. That setting is enforced later, on the request's more compact encoding in the Raft
    /// log.
    bytes: usize,
    /// The configured `request_bytes`, for error messages.
    configured_bytes: usize,
    schema: Schema,
}

impl RequestLimits {
    fn too_large(&self, bytes: impl std::fmt::Display) -> Error {
        request_too_large(bytes, self.configured_bytes)
    }
}

/// The layer that limits requests.
#[derive(Clone)]
pub(super) struct LimitRequests(Arc<Shared>);

struct Shared {
    limits: Arc<RequestLimits>,
    budget: RequestBudget,
    backlog: Backlog,
}

impl LimitRequests {
    pub(super) fn new(coordinator: &Coordinator) -> LimitRequests {
        let limits = coordinator.limits();
        // Requests that never reach the log, such as xDS subscriptions, must fit even if `request_bytes` is small.
        let bytes = (limits.request_bytes.max(4 << 20) / 4 * 5).min(super::MESSAGE_BYTES_MAX);
        let schema = Schema::new(limits.transaction_operations, bytes);
        let limits = RequestLimits { bytes, configured_bytes: limits.request_bytes, schema };
        let (budget, backlog) = (coordinator.request_budget().clone(), coordinator.backlog().clone());
        LimitRequests(Arc::new(Shared { limits: Arc::new(limits), budget, backlog }))
    }
}

impl<S> Layer<S> for LimitRequests {
    type Service = Limited<S>;

    fn layer(&self, inner: S) -> Limited<S> {
        Limited { inner, layer: self.clone() }
    }
}

/// A response extension that counts a handler's whole result against the client's memory budget until the
/// result has been sent. If it is present, the response's messages are not also counted individually.
#[derive(Clone)]
pub(super) struct ResponseCharge {
    _charge: Arc<Charge>,
}

impl ResponseCharge {
    /// Counts a response of `bytes` against the memory budget of `caller`, and fails if that exceeds the
    /// budget. Returns `None` for a small response, which fits in the fixed amount that is reserved for every
    /// call.
    pub(super) fn new(
        budget: &RequestBudget,
        caller: &Caller,
        bytes: usize,
    ) -> Result<Option<ResponseCharge>, Error> {
        if bytes <= CALL_BYTES {
            return Ok(None);
        }
        let mut charge = budget.charge(caller.payer());
        charge.add(bytes)?;
        Ok(Some(ResponseCharge { _charge: Arc::new(charge) }))
    }
}

/// What the request body and the response body of one call share.
struct Call {
    shared: Arc<Shared>,
    client: Option<Payer>,
    charge: Charge,
    /// Counts the most recent request message against the client's memory budget, until the next one replaces
    /// it.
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
        let client = head.extensions.get::<Caller>().and_then(Caller::payer);
        let mut charge = self.layer.0.budget.charge(client.clone());
        if let Err(error) = charge.add(CALL_BYTES) {
            return Box::pin(async move { Ok(to_status(error).into_http()) });
        }
        let call = Arc::new(Call { shared: self.layer.0.clone(), client, charge, message: Mutex::default() });
        let (path, limits) = (head.uri.path(), &call.shared.limits);
        let (accounting, compression) = (Accounting::of(path), Compression::of(&head.headers));
        let is_stream = REQUEST_STREAMS.iter().any(|start| path.starts_with(*start));
        let body = if is_stream { read_ahead(body, call.charge.another()) } else { body };
        let body = if path == SESSION {
            let messages = Messages::new(body, compression, limits.clone(), call.charge.another());
            SessionFrames::attach(messages, limits.clone(), &mut head.extensions);
            Body::empty()
        } else {
            let message_type = limits.schema.request_of(path);
            Body::new(RequestBody { body, rest: None, compression, message_type, call: call.clone() })
        };
        let response = self.inner.call(Request::from_parts(head, body));
        Box::pin(async move {
            let mut response = enable_bypass(response.await?, &call.shared.backlog, call.client.clone());
            let accounting = response.extensions_mut().remove().map_or(accounting, Accounting::Whole);
            Ok(response.map(|body| Body::new(ChargedBody { body, call, accounting })))
        })
    }
}

/// The request body that is passed to tonic, with the request limits enforced.
///
/// An HTTP/2 frame that holds exactly one small, uncompressed message, as most do, is passed on unchecked.
/// Once any other data arrives, the rest of the body goes through [`checked`].
struct RequestBody {
    body: Body,
    rest: Option<BoxStream<'static, Result<Bytes, Status>>>,
    compression: Option<Compression>,
    message_type: Option<usize>,
    call: Arc<Call>,
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(rest) = &mut self.rest {
                return rest.poll_next_unpin(context).map_ok(Frame::data);
            }
            let data = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            };
            if data.is_empty() || is_one_small_message(&data) {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            let (body, call) = (std::mem::replace(&mut self.body, Body::empty()), self.call.clone());
            let messages =
                Messages::new(body, self.compression, call.shared.limits.clone(), call.charge.another());
            self.rest = Some(checked(messages.starting_with(data), self.message_type, call));
        }
    }
}

fn is_one_small_message(data: &[u8]) -> bool {
    data.split_first_chunk::<PREFIX_BYTES>()
        .is_some_and(|(head, message)| message.len() <= SMALL_BYTES && *head == prefix(false, message.len()))
}

/// Decompresses each request message and checks it against the size and memory limits. Returns the results as
/// a stream of length-prefixed gRPC messages, for tonic to decode.
fn checked(
    messages: Messages,
    message_type: Option<usize>,
    call: Arc<Call>,
) -> BoxStream<'static, Result<Bytes, Status>> {
    let checked = stream::try_unfold((messages, call), move |(mut messages, call)| async move {
        let Some(mut message) = messages.next_request().await? else { return Ok(None) };
        let decoded = call.shared.limits.schema.check(message_type, &message.bytes).map_err(to_status)?;
        message.charge.add(decoded).map_err(to_status)?;
        *call.message.lock() = Some(message.charge);
        Ok::<_, Status>(Some((message.bytes, (messages, call))))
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

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::poll_fn;

    use http_body::Body as _;
    use tonic::Code;

    use super::*;

    const DISCOVER: &str = "/quorate.v1.Registry/Discover";

    /// Returns a layer that rejects a client's large responses once it has more than 960 KiB of them unsent.
    fn layer() -> LimitRequests {
        let limits = RequestLimits { bytes: 1 << 20, configured_bytes: 0, schema: Schema::new(100, 1 << 20) };
        let (budget, backlog) = (RequestBudget::new(64 << 20), Backlog::new(1 << 20));
        LimitRequests(Arc::new(Shared { limits: Arc::new(limits), budget, backlog }))
    }

    fn body(frames: Vec<Vec<u8>>) -> Body {
        Body::new(CheckedBody(stream::iter(frames).map(|frame| Ok(Bytes::from(frame))).boxed()))
    }

    /// Calls a test service through `layer`. The service responds with `bytes` bytes, or echoes the request
    /// if `bytes` is 0. Returns the frames of the response, which count as unsent until they are dropped.
    async fn call(
        layer: &LimitRequests,
        (host, path): (u8, &str),
        frames: Vec<Vec<u8>>,
        bytes: usize,
    ) -> Result<Vec<Bytes>, Code> {
        let mut service = layer.layer(tower::service_fn(move |request: Request<Body>| async move {
            let response = if bytes > 0 { body(vec![vec![0; bytes]]) } else { request.into_body() };
            Ok::<_, Infallible>(Response::new(response))
        }));
        let caller = Caller { address: Some(([10, 0, 0, host], 1).into()), ..Caller::default() };
        let request = Request::builder().uri(path).extension(caller).body(body(frames)).expect("a request");
        let mut response = service.call(request).await.expect("infallible").into_body();
        let mut unsent = Vec::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut response).poll_frame(context)).await {
            match frame.map_err(|status| status.code())?.into_trailers() {
                Ok(trailers) => return Err(Status::from_header_map(&trailers).expect("a status").code()),
                Err(frame) => unsent.extend(frame.into_data()),
            }
        }
        Ok(unsent)
    }

    #[tokio::test]
    async fn only_a_whole_small_message_skips_the_checks() {
        let layer = layer();
        let echo = |frames| call(&layer, (1, DISCOVER), frames, 0);
        let framed = |message: &[u8]| [&prefix(false, message.len())[..], message].concat();
        let small = framed(b"abc");
        assert_eq!(echo(vec![small.clone()]).await, Ok(vec![Bytes::from(small.clone())]));
        let split = echo(vec![small.clone(), small[..6].to_vec(), small[6..].to_vec()]).await;
        assert_eq!(split.map(|frames| frames.concat()), Ok(small.repeat(2)));
        let oversized = prefix(false, 2 << 20).to_vec();
        assert_eq!(echo(vec![small, oversized]).await, Err(Code::InvalidArgument));
        assert_eq!(echo(vec![framed(&[0xff; 600])]).await, Err(Code::Internal), "it is not a message");
    }

    #[tokio::test]
    async fn large_responses_are_charged_to_their_client_until_they_are_sent() {
        let layer = layer();
        let respond = |target, bytes| call(&layer, target, Vec::new(), bytes);
        let unsent = respond((1, DISCOVER), 2 << 20).await.expect("the first response may have any size");
        assert_eq!(respond((1, DISCOVER), 20_000).await.err(), Some(Code::ResourceExhausted));
        let applied = respond((1, "/quorate.v1.Znodes/Multi"), 20_000).await;
        assert_eq!(applied.err(), Some(Code::Unknown), "`Overloaded` would claim that nothing was written");
        respond((1, DISCOVER), 100).await.expect("small responses continue");
        respond((1, SESSION), 20_000).await.expect("a session accounts for its own responses");
        respond((2, DISCOVER), 20_000).await.expect("another client is not affected");
        drop(unsent);
        respond((1, DISCOVER), 20_000).await.expect("sending released the charge");
    }
}
