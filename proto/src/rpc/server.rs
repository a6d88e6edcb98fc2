//! A generic gRPC service that dispatches each request to its method.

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

/// The future of a gRPC response.
pub type ResponseFuture<R> = BoxFuture<Response<R>, Status>;
/// The future of a gRPC response that is encoded as an HTTP response.
pub type HttpResponseFuture = BoxFuture<http::Response<Body>, Infallible>;

/// The generated dispatch table of a service. `T` is the type that implements the service.
pub trait Methods<T>: 'static {
    /// The service's full name.
    const NAME: &'static str;

    /// Returns the method for a request path, if there is one.
    fn find(path: &str) -> Option<Method<T>>;
}

/// The handler of one gRPC method.
pub enum Method<T> {
    /// A unary RPC.
    Unary(fn(Arc<T>, Request<Bytes>) -> ResponseFuture<Outgoing>),
    /// A server-streaming RPC.
    ServerStreaming(fn(Arc<T>, Request<Bytes>) -> ResponseFuture<OutgoingStream>),
    /// A bidirectional streaming RPC. The handler receives the raw HTTP request.
    Streaming(fn(Arc<T>, Limits, http::Request<Body>) -> HttpResponseFuture),
}

/// The message size limits and compression settings of one service.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    accepted: EnabledCompressionEncodings,
    sent: EnabledCompressionEncodings,
    /// The compression encodings that the server mirrors: if a request is compressed with one of them, the
    /// response is compressed with the same encoding.
    mirrored: EnabledCompressionEncodings,
    compressed_unary_bytes_max: Option<usize>,
    decoded_bytes_max: Option<usize>,
    encoded_bytes_max: Option<usize>,
}

impl Limits {
    /// Returns the settings for a request with these headers, enabling response compression if the request
    /// itself is compressed. The `grpc-accept-encoding` header alone is not treated as an opt-in, because
    /// many clients send it by default.
    fn for_request(mut self, request: &http::HeaderMap) -> Limits {
        let Some(request_encoding) = request.get("grpc-encoding") else { return self };
        while let Some(encoding) = self.mirrored.pop() {
            if *request_encoding == encoding.to_string() {
                self.sent.enable(encoding);
            }
        }
        self
    }
}

/// Creates a tonic server for one request, with `limits` applied.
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
    /// Creates a server for `service`.
    pub fn new(service: T) -> Server<K, T> {
        Server::from_arc(Arc::new(service))
    }

    /// Creates a server for a shared `service`.
    pub fn from_arc(service: Arc<T>) -> Server<K, T> {
        Server { service, limits: Limits::default(), methods: PhantomData }
    }

    /// Creates a server that passes each request through `interceptor` first.
    pub fn with_interceptor<F: Interceptor>(service: T, interceptor: F) -> InterceptedService<Self, F> {
        InterceptedService::new(Server::new(service), interceptor)
    }

    /// Accepts requests compressed with `encoding`.
    #[must_use]
    pub fn accept_compressed(mut self, encoding: CompressionEncoding) -> Self {
        self.limits.accepted.enable(encoding);
        self
    }

    /// Compresses responses with `encoding` for clients that accept it.
    #[must_use]
    pub fn send_compressed(mut self, encoding: CompressionEncoding) -> Self {
        self.limits.sent.enable(encoding);
        self
    }

    /// Accepts requests compressed with `encoding`, and compresses the responses to those requests too.
    #[must_use]
    pub fn mirror_compression(mut self, encoding: CompressionEncoding) -> Self {
        self.limits.accepted.enable(encoding);
        self.limits.mirrored.enable(encoding);
        self
    }

    /// Leaves larger unary responses uncompressed, for a layer that compresses them without blocking the runtime.
    #[must_use]
    pub fn compress_unary_up_to(mut self, bytes: usize) -> Self {
        self.limits.compressed_unary_bytes_max = Some(bytes);
        self
    }

    /// Limits the size of a decoded request. The default is 4 MiB.
    #[must_use]
    pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.decoded_bytes_max = Some(bytes);
        self
    }

    /// Limits the size of an encoded response. There is no limit by default.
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
    type Future = HttpResponseFuture;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (service, limits) = (self.service.clone(), self.limits.for_request(request.headers()));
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
                let status = Status::unimplemented(format!("unknown method {}", request.uri().path()));
                Box::pin(std::future::ready(Ok(status.into_http())))
            }
        }
    }
}

/// A method handler bound to its service instance.
struct Call<R>(Box<dyn FnMut(Request<Bytes>) -> ResponseFuture<R> + Send>);

impl UnaryService<Bytes> for Call<Outgoing> {
    type Response = Outgoing;
    type Future = ResponseFuture<Outgoing>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        (self.0)(request)
    }
}

impl ServerStreamingService<Bytes> for Call<OutgoingStream> {
    type Response = Outgoing;
    type ResponseStream = OutgoingStream;
    type Future = ResponseFuture<OutgoingStream>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        (self.0)(request)
    }
}

fn serve_unary(limits: Limits, mut call: Call<Outgoing>, request: http::Request<Body>) -> HttpResponseFuture {
    if let Some(bytes_max) = limits.compressed_unary_bytes_max.filter(|_| !limits.sent.is_empty()) {
        call = Call(Box::new(move |request| {
            let responding = (call.0)(request);
            Box::pin(async move {
                let mut response = responding.await?;
                if response.get_ref().bytes() > bytes_max {
                    response.disable_compression();
                }
                Ok(response)
            })
        }));
    }
    Box::pin(async move { Ok(typed(limits, BytesCodec).unary(call, request).await) })
}

fn serve_streaming(
    limits: Limits,
    call: Call<OutgoingStream>,
    request: http::Request<Body>,
) -> HttpResponseFuture {
    Box::pin(async move { Ok(typed(limits, BytesCodec).server_streaming(call, request).await) })
}
