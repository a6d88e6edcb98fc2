//! A gRPC service: finds the method of a request and serves it.

use std::convert::Infallible;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use tonic::body::Body;
use tonic::codec::{Codec, CompressionEncoding, EnabledCompressionEncodings};
use tonic::codegen::{BoxFuture, InterceptedService, Service, http};
use tonic::server::{Grpc, NamedService, ServerStreamingService, UnaryService};
use tonic::service::Interceptor;
use tonic::{Request, Response, Status};

use super::codec::{BytesCodec, Outgoing, OutgoingStream};

/// The answer to a call.
pub type Answer<R> = BoxFuture<Response<R>, Status>;
/// The answer to a call as an HTTP response.
pub type HttpAnswer = BoxFuture<http::Response<Body>, Infallible>;

/// The generated table of a service's methods. `T` is what implements them.
pub trait Methods<T>: 'static {
    /// The service's full name.
    const NAME: &'static str;

    /// The method at this path, if there is one.
    fn find(path: &str) -> Option<Method<T>>;
}

/// How a method is called.
pub enum Method<T> {
    /// One request, one response.
    Unary(fn(Arc<T>, Request<Bytes>) -> Answer<Outgoing>),
    /// One request, many responses.
    ServerStreaming(fn(Arc<T>, Request<Bytes>) -> Answer<OutgoingStream>),
    /// The method serves the whole HTTP request.
    Streaming(fn(Arc<T>, Limits, http::Request<Body>) -> HttpAnswer),
}

/// Message sizes and compression of one service.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    accepted: EnabledCompressionEncodings,
    sent: EnabledCompressionEncodings,
    /// Compresses the answers of clients that compress their requests like this.
    in_kind: EnabledCompressionEncodings,
    decoded_bytes_max: Option<usize>,
    encoded_bytes_max: Option<usize>,
}

impl Limits {
    /// Many clients accept what is compressed without having asked for it, so whoever wants it compresses the request.
    fn of(mut self, request: &http::HeaderMap) -> Limits {
        let Some(asked) = request.get("grpc-encoding") else { return self };
        while let Some(encoding) = self.in_kind.pop() {
            if *asked == encoding.to_string() {
                self.sent.enable(encoding);
            }
        }
        self
    }
}

/// tonic's server for one request, under these limits.
pub fn typed<C: Codec>(limits: Limits, codec: C) -> Grpc<C> {
    Grpc::new(codec)
        .apply_compression_config(limits.accepted, limits.sent)
        .apply_max_message_size_config(limits.decoded_bytes_max, limits.encoded_bytes_max)
}

/// A service, to be added to a server. `K` is the generated table of methods.
pub struct Server<K, T> {
    service: Arc<T>,
    limits: Limits,
    methods: PhantomData<fn() -> K>,
}

impl<K, T> Server<K, T> {
    /// Serves `service`.
    pub fn new(service: T) -> Server<K, T> {
        Server::from_arc(Arc::new(service))
    }

    /// Serves what others hold, too.
    pub fn from_arc(service: Arc<T>) -> Server<K, T> {
        Server { service, limits: Limits::default(), methods: PhantomData }
    }

    /// Lets `interceptor` see each request first.
    pub fn with_interceptor<F: Interceptor>(service: T, interceptor: F) -> InterceptedService<Self, F> {
        InterceptedService::new(Server::new(service), interceptor)
    }

    /// Accepts requests compressed like this.
    #[must_use]
    pub fn accept_compressed(mut self, encoding: CompressionEncoding) -> Self {
        self.limits.accepted.enable(encoding);
        self
    }

    /// Compresses responses like this for clients that accept it.
    #[must_use]
    pub fn send_compressed(mut self, encoding: CompressionEncoding) -> Self {
        self.limits.sent.enable(encoding);
        self
    }

    /// Accepts requests compressed like this, and answers these in kind.
    #[must_use]
    pub fn answer_compressed(mut self, encoding: CompressionEncoding) -> Self {
        self.limits.accepted.enable(encoding);
        self.limits.in_kind.enable(encoding);
        self
    }

    /// Refuses larger requests; 4 MiB by default.
    #[must_use]
    pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.decoded_bytes_max = Some(bytes);
        self
    }

    /// Refuses to send larger responses; there is no limit by default.
    #[must_use]
    pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.encoded_bytes_max = Some(bytes);
        self
    }
}

impl<K, T> Clone for Server<K, T> {
    fn clone(&self) -> Self {
        Server { service: self.service.clone(), ..*self }
    }
}

impl<K: Methods<T>, T> fmt::Debug for Server<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("name", &K::NAME).finish_non_exhaustive()
    }
}

impl<K: Methods<T>, T> NamedService for Server<K, T> {
    const NAME: &'static str = K::NAME;
}

impl<K: Methods<T>, T: Send + Sync + 'static> Service<http::Request<Body>> for Server<K, T> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = HttpAnswer;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (service, limits) = (self.service.clone(), self.limits.of(request.headers()));
        match K::find(request.uri().path()) {
            Some(Method::Unary(method)) => {
                serve_unary(limits, Call(Box::new(move |request| method(service.clone(), request))), request)
            }
            Some(Method::ServerStreaming(method)) => serve_streaming(
                limits,
                Call(Box::new(move |request| method(service.clone(), request))),
                request,
            ),
            Some(Method::Streaming(method)) => method(service, limits, request),
            None => {
                let status = Status::unimplemented(format!("no method {}", request.uri().path()));
                Box::pin(std::future::ready(Ok(status.into_http())))
            }
        }
    }
}

/// A method that knows its service.
struct Call<R>(Box<dyn FnMut(Request<Bytes>) -> Answer<R> + Send>);

impl UnaryService<Bytes> for Call<Outgoing> {
    type Response = Outgoing;
    type Future = Answer<Outgoing>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        (self.0)(request)
    }
}

impl ServerStreamingService<Bytes> for Call<OutgoingStream> {
    type Response = Outgoing;
    type ResponseStream = OutgoingStream;
    type Future = Answer<OutgoingStream>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        (self.0)(request)
    }
}

fn serve_unary(limits: Limits, call: Call<Outgoing>, request: http::Request<Body>) -> HttpAnswer {
    Box::pin(async move { Ok(typed(limits, BytesCodec).unary(call, request).await) })
}

fn serve_streaming(limits: Limits, call: Call<OutgoingStream>, request: http::Request<Body>) -> HttpAnswer {
    Box::pin(async move { Ok(typed(limits, BytesCodec).server_streaming(call, request).await) })
}
