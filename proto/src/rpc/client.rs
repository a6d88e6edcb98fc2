//! A gRPC client. The generated code adds the methods of each service.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use prost::Message;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{CompressionEncoding, Streaming};
use tonic::codegen::http::Uri;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{Body as HttpBody, GrpcMethod, InterceptedService, Service, StdError, http};
use tonic::service::Interceptor;
use tonic::transport::{Channel, Endpoint};
use tonic::{IntoRequest, Request, Response, Status};
use tonic_prost::ProstCodec;

use super::codec::{BytesCodec, Outgoing, decode_response};

/// Identifies a gRPC method.
#[derive(Clone, Copy, Debug)]
pub struct Path {
    /// The service's full name.
    pub service: &'static str,
    /// The method's name.
    pub method: &'static str,
    /// The method's HTTP request path: `/service/method`.
    pub path: &'static str,
}

/// A gRPC client. The marker type `K` selects the service, and `T` is the transport.
pub struct Client<K, T> {
    grpc: Grpc<T>,
    service: PhantomData<fn() -> K>,
}

impl<K, T: Clone> Clone for Client<K, T> {
    fn clone(&self) -> Self {
        Client { grpc: self.grpc.clone(), service: PhantomData }
    }
}

impl<K, T: fmt::Debug> fmt::Debug for Client<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Client").field(&self.grpc).finish()
    }
}

impl<K> Client<K, Channel> {
    /// Connects to an endpoint.
    ///
    /// # Errors
    /// Fails if the endpoint is malformed or unreachable.
    pub async fn connect<D>(endpoint: D) -> Result<Self, tonic::transport::Error>
    where
        D: TryInto<Endpoint>,
        D::Error: Into<StdError>,
    {
        Ok(Client::new(Endpoint::new(endpoint)?.connect().await?))
    }
}

impl<K, T> Client<K, T>
where
    T: GrpcService<Body>,
    T::Error: Into<StdError>,
    T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
{
    /// Creates a client that uses `transport`.
    pub fn new(transport: T) -> Self {
        Client { grpc: Grpc::new(transport), service: PhantomData }
    }

    /// Creates a client that uses `transport` and sets `origin` as the origin of each request.
    pub fn with_origin(transport: T, origin: Uri) -> Self {
        Client { grpc: Grpc::with_origin(transport, origin), service: PhantomData }
    }

    /// Creates a client that passes each request through `interceptor` before sending it.
    pub fn with_interceptor<F>(transport: T, interceptor: F) -> Client<K, InterceptedService<T, F>>
    where
        F: Interceptor,
        T::ResponseBody: Default,
        T: Service<http::Request<Body>, Response = http::Response<<T as GrpcService<Body>>::ResponseBody>>,
        <T as Service<http::Request<Body>>>::Error: Into<StdError> + Send + Sync,
    {
        Client::new(InterceptedService::new(transport, interceptor))
    }

    /// Compresses requests with `encoding`, which the server must support.
    #[must_use]
    pub fn send_compressed(mut self, encoding: CompressionEncoding) -> Self {
        self.grpc = self.grpc.send_compressed(encoding);
        self
    }

    /// Accepts responses compressed with `encoding`.
    #[must_use]
    pub fn accept_compressed(mut self, encoding: CompressionEncoding) -> Self {
        self.grpc = self.grpc.accept_compressed(encoding);
        self
    }

    /// Limits the size of a decoded response. The default is 4 MiB.
    #[must_use]
    pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
        self.grpc = self.grpc.max_decoding_message_size(bytes);
        self
    }

    /// Limits the size of an encoded request. There is no limit by default.
    #[must_use]
    pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {
        self.grpc = self.grpc.max_encoding_message_size(bytes);
        self
    }

    /// Performs a unary RPC.
    pub async fn unary<Q: Message + 'static, A: Message + Default>(
        &mut self,
        path: Path,
        request: impl IntoRequest<Q>,
    ) -> Result<Response<A>, Status> {
        let request = request.into_request().map(Outgoing::new);
        decode_response(unary_bytes(&mut self.grpc, path, request).await?)
    }

    /// Performs a server-streaming RPC.
    pub async fn server_streaming<Q: Message + 'static, A: Message + Default + 'static>(
        &mut self,
        path: Path,
        request: impl IntoRequest<Q>,
    ) -> Result<Response<Streaming<A>>, Status> {
        let mut request = request.into_request();
        let at = prepare(&mut self.grpc, path, &mut request).await?;
        self.grpc.server_streaming(request, at, ProstCodec::default()).await
    }

    /// Performs a bidirectional streaming RPC.
    pub async fn streaming<S, Q, A>(
        &mut self,
        path: Path,
        mut request: Request<S>,
    ) -> Result<Response<Streaming<A>>, Status>
    where
        S: Stream<Item = Q> + Send + 'static,
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let at = prepare(&mut self.grpc, path, &mut request).await?;
        self.grpc.streaming(request, at, ProstCodec::default()).await
    }
}

// A free function rather than a method, so that it is compiled once instead of once per service.

async fn unary_bytes<T>(
    grpc: &mut Grpc<T>,
    path: Path,
    mut request: Request<Outgoing>,
) -> Result<Response<Bytes>, Status>
where
    T: GrpcService<Body>,
    T::Error: Into<StdError>,
    T::ResponseBody: HttpBody<Data = Bytes> + Send + 'static,
    <T::ResponseBody as HttpBody>::Error: Into<StdError> + Send,
{
    let at = prepare(grpc, path, &mut request).await?;
    grpc.unary(request, at, BytesCodec).await
}

/// Waits until the transport is ready, tags `request` with its gRPC method, and returns the request path.
async fn prepare<T, M>(
    grpc: &mut Grpc<T>,
    path: Path,
    request: &mut Request<M>,
) -> Result<PathAndQuery, Status>
where
    T: GrpcService<Body>,
    T::Error: Into<StdError>,
{
    let ready = grpc.ready().await;
    ready.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))?;
    request.extensions_mut().insert(GrpcMethod::new(path.service, path.method));
    Ok(PathAndQuery::from_static(path.path))
}
