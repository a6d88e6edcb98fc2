//! Ends response streams with `UNAVAILABLE` when this member becomes stale, that is, when it can no longer
//! confirm with a quorum that it is up to date. New streams are rejected until the member has recovered.
//!
//! This is a layer around all services, so new streaming methods are covered automatically. Unary methods are
//! exempt: each has its own consistency level, and some deliberately work without a quorum.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use quorate_coordination::Coordinator;
use quorate_core::error::Error;
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};

use super::caller::to_status;
use super::request_metrics::methods;

/// Streaming methods that keep running when this member is stale (possibly out of date):
/// - health watches and reflection;
/// - methods with a finite response, for which the caller chooses the consistency level;
/// - session streams. The session code ends these itself, once a session cannot be served from this member's
///   local state.
const EXEMPT_STREAMS: [&str; 6] = [
    "/quorate.v1.Session/Open",
    "/grpc.health.v1.Health/Watch",
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    "/quorate.v1.Cluster/Snapshot",
    "/quorate.v1.Znodes/List",
];
/// Unary methods that must be exempted by name, because they are not in Quorate's own protobuf descriptors.
const EXEMPT_UNARY: [&str; 2] =
    ["/grpc.health.v1.Health/Check", "/externalscaler.ExternalScaler/GetMetricSpec"];

/// A tower layer that ends response streams when this member can no longer confirm that it is up to date.
#[derive(Clone)]
pub(super) struct EndStaleStreams {
    coordinator: Coordinator,
    exempt: Arc<BTreeSet<String>>,
}

impl EndStaleStreams {
    pub(super) fn new(coordinator: Coordinator) -> EndStaleStreams {
        let unary = methods().into_iter().filter(|method| !method.is_streaming).map(|method| method.path);
        let listed = EXEMPT_STREAMS.into_iter().chain(EXEMPT_UNARY).map(str::to_owned);
        EndStaleStreams { coordinator, exempt: Arc::new(unary.chain(listed).collect()) }
    }
}

impl<S> Layer<S> for EndStaleStreams {
    type Service = Guarded<S>;

    fn layer(&self, inner: S) -> Guarded<S> {
        Guarded { inner, layer: self.clone() }
    }
}

/// Wraps a gRPC service so that its response streams stay open only while this member is known to be up to
/// date.
#[derive(Clone)]
pub(super) struct Guarded<S> {
    inner: S,
    layer: EndStaleStreams,
}

impl<S, B> Service<Request<B>> for Guarded<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        if self.layer.exempt.contains(request.uri().path()) {
            return Either::Left(self.inner.call(request));
        }
        let (coordinator, response) = (self.layer.coordinator.clone(), self.inner.call(request));
        Either::Right(Box::pin(async move {
            if let Err(error) = coordinator.availability().ensure_serving().await {
                return Ok(to_status(error).into_http());
            }
            let stale = async move { Error::from(coordinator.availability().until_stale().await) }.boxed();
            Ok(response.await?.map(|body| end_when(body, stale, |_| ())))
        }))
    }
}

/// Returns a response body that ends with an error status as soon as `end` resolves. If `body` ends first, `amend`
/// gets its trailers.
pub(super) fn end_when<F>(body: Body, end: BoxFuture<'static, Error>, amend: F) -> Body
where
    F: Fn(&mut HeaderMap) + Send + Unpin + 'static,
{
    Body::new(GuardedBody { body, amend, end: Some(end) })
}

struct GuardedBody<F> {
    body: Body,
    amend: F,
    /// A future that resolves to the error with which to end the stream. `None` once the stream has been
    /// ended.
    end: Option<BoxFuture<'static, Error>>,
}

impl<F: Fn(&mut HeaderMap) + Unpin> http_body::Body for GuardedBody<F> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(end) = &mut self.end else { return Poll::Ready(None) };
        // tonic never splits a message across body frames, so ending the stream after any frame cannot
        // truncate a message.
        let Poll::Ready(reason) = end.poll_unpin(context) else {
            return Pin::new(&mut self.body).poll_frame(context).map_ok(|mut frame| {
                if let Some(trailers) = frame.trailers_mut() {
                    (self.amend)(trailers);
                }
                frame
            });
        };
        (self.end, self.body) = (None, Body::empty());
        let mut trailers = HeaderMap::new();
        let added = to_status(reason).add_header(&mut trailers);
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
