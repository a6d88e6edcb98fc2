//! Server reflection, for tools such as grpcurl.
//!
//! The decoded descriptors take megabytes and most members are never asked for them, so each version of the
//! service is built by its first call.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use futures_util::future::Either;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_reflection::server::{Builder, Error};
use tower::util::Oneshot;
use tower::{Service, ServiceExt};

/// Adds both versions of the reflection service to `routes`.
pub(super) fn add_to(routes: Routes) -> Routes {
    routes
        .add_service(Lazy::new(|| descriptors().build_v1()))
        .add_service(Lazy::new(|| descriptors().build_v1alpha()))
}

fn descriptors() -> Builder<'static> {
    Builder::configure()
        .register_encoded_file_descriptor_set(quorate_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

#[derive(Clone)]
struct Lazy<S> {
    build: fn() -> Result<S, Error>,
    service: Arc<OnceLock<Result<S, Error>>>,
}

impl<S> Lazy<S> {
    fn new(build: fn() -> Result<S, Error>) -> Self {
        Self { build, service: Arc::default() }
    }
}

impl<S: NamedService> NamedService for Lazy<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Lazy<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<Oneshot<S, Request<Body>>, Ready<Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.service.get_or_init(self.build) {
            Ok(service) => Either::Left(service.clone().oneshot(request)),
            Err(error) => {
                let status = Status::internal(format!("invalid service descriptors: {error}"));
                Either::Right(ready(Ok(status.into_http())))
            }
        }
    }
}
