//! A tower layer that counts and traces the calls to all gRPC services.
//!
//! A call is counted when its response has been sent or the client has cancelled it. The outcome comes from
//! the gRPC status, which is in the trailers, or in the headers of a response without a body.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
use http_body::{Frame, SizeHint};
use prometheus::IntCounterVec;
use prost::Message;
use prost_types::FileDescriptorSet;
use quorate_proto::convert::errors::name_of;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Layer, Service};
use tracing::field::Empty;
use tracing::{Instrument, Span, trace_span};

use quorate_runtime::metrics::Metrics;
use quorate_runtime::traces::{TARGET, adopt};

/// The layer that updates `quorate_requests_total` for each call.
#[derive(Clone)]
pub struct RequestMetricsLayer {
    requests: IntCounterVec,
    /// Maps a request path to its `method` label. Unknown paths share the label `other`, so that clients
    /// cannot create arbitrary label values.
    methods: Arc<BTreeMap<String, String>>,
}

impl RequestMetricsLayer {
    /// Creates the layer, with a label for each method in [`quorate_proto::FILE_DESCRIPTOR_SET`].
    pub fn new(metrics: &Metrics) -> RequestMetricsLayer {
        let methods = methods().into_iter().map(|method| (method.path, method.name)).collect();
        RequestMetricsLayer { requests: metrics.requests.clone(), methods: Arc::new(methods) }
    }
}

/// A method in [`quorate_proto::FILE_DESCRIPTOR_SET`].
pub(super) struct Method {
    /// The HTTP request path: `/package.Service/Method`.
    pub path: String,
    /// The name used as the metric label: `Service/Method`.
    pub name: String,
    /// Whether the method returns a stream of responses.
    pub is_streaming: bool,
}

pub(super) fn methods() -> Vec<Method> {
    let files = FileDescriptorSet::decode(quorate_proto::FILE_DESCRIPTOR_SET).unwrap_or_default().file;
    let mut methods = Vec::new();
    for file in &files {
        for service in &file.service {
            for method in &service.method {
                let name = format!("{}/{}", service.name(), method.name());
                let path = format!("/{}.{name}", file.package());
                methods.push(Method { path, name, is_streaming: method.server_streaming() });
            }
        }
    }
    methods
}

impl<S> Layer<S> for RequestMetricsLayer {
    type Service = Counted<S>;

    fn layer(&self, inner: S) -> Counted<S> {
        Counted { inner, counting: self.clone() }
    }
}

/// Wraps a service and counts its calls.
#[derive(Clone)]
pub struct Counted<S> {
    inner: S,
    counting: RequestMetricsLayer,
}

impl<S, B> Service<Request<B>> for Counted<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: 'static,
{
    type Response = Response<CountedBody>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let method =
            self.counting.methods.get(request.uri().path()).map_or("other", String::as_str).to_owned();
        let span =
            trace_span!(target: TARGET, "call", otel.name = method, otel.kind = "server", outcome = Empty);
        adopt(&span, request.headers());
        let pending = self.inner.call(request).instrument(span.clone());
        let requests = self.counting.requests.clone();
        let mut call = Call { method, outcome: Code::Cancelled, requests, span };
        Box::pin(async move {
            let response = pending.await?;
            call.record_status(response.headers());
            Ok(response.map(|body| CountedBody { body, call }))
        })
    }
}

/// A call in flight. It is counted when dropped.
struct Call {
    method: String,
    outcome: Code,
    requests: IntCounterVec,
    span: Span,
}

impl Call {
    fn record_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = Status::from_header_map(headers) {
            self.outcome = status.code();
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.span.record("outcome", name_of(self.outcome));
        self.requests.with_label_values(&["grpc", &self.method, name_of(self.outcome)]).inc();
    }
}

/// A response body that records the call's status from the trailers.
pub struct CountedBody {
    body: Body,
    call: Call,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(trailers) = frame.trailers_ref()
        {
            self.call.record_status(trailers);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
