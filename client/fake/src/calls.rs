//! The calls that the SDK makes outside its session's stream.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quorate_core::id::SessionId;
use quorate_proto::convert::status_from_error;
use quorate_proto::v1;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::Member;

/// A part of the service `Registry`, or else of `Locks`.
#[derive(Clone)]
pub(crate) struct Calls<const IS_REGISTRY: bool>(pub(crate) Arc<Member>);

impl<const IS_REGISTRY: bool> NamedService for Calls<IS_REGISTRY> {
    const NAME: &'static str =
        if IS_REGISTRY { v1::registry_server::SERVICE_NAME } else { v1::locks_server::SERVICE_NAME };
}

impl<const IS_REGISTRY: bool> Service<http::Request<Body>> for Calls<IS_REGISTRY> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let member = self.0.clone();
        Box::pin(async move {
            // The cluster was never restored.
            let features = tower::service_fn(|_: Request<v1::GetFeaturesRequest>| async {
                Ok::<_, Status>(Response::new(v1::GetFeaturesResponse {
                    extended: true,
                    restore_grace_ms: 0,
                }))
            });
            let extend = tower::service_fn(|request: Request<v1::ExtendRequest>| {
                let renewed =
                    member.renew(SessionId(request.into_inner().lease.unwrap_or_default().session_id));
                let response = renewed.map(|()| Response::new(v1::ExtendResponse::default()));
                std::future::ready(response.map_err(|error| status_from_error(&error)))
            });
            Ok(match request.uri().path() {
                "/quorate.v1.Registry/GetFeatures" => {
                    Grpc::new(ProstCodec::default()).unary(features, request).await
                }
                "/quorate.v1.Locks/Extend" => Grpc::new(ProstCodec::default()).unary(extend, request).await,
                _ => Status::unimplemented("the fake lacks this call").into_http(),
            })
        })
    }
}
