//! `Registry.GetFeatures`, the only call that the SDK's registry makes outside its session.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use quorate_proto::v1;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

/// Responds as a cluster that was never restored.
#[derive(Clone)]
pub(crate) struct Features;

impl NamedService for Features {
    const NAME: &'static str = v1::registry_server::SERVICE_NAME;
}

impl Service<http::Request<Body>> for Features {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move {
            if !request.uri().path().ends_with("/GetFeatures") {
                return Ok(Status::unimplemented("the fake lacks this call").into_http());
            }
            let method = tower::service_fn(|_: Request<v1::GetFeaturesRequest>| async {
                Ok::<_, Status>(Response::new(v1::GetFeaturesResponse {
                    extended: true,
                    restore_grace_ms: 0,
                }))
            });
            Ok(Grpc::new(ProstCodec::default()).unary(method, request).await)
        })
    }
}
