//! Restricts callers from a linked cluster to `Links.Follow`, the method that streams exported data to them.
//!
//! The client port accepts certificates issued by a linked cluster's CA. Without this layer, the holder of
//! such a certificate could call every method that is open to ordinary clients.

use std::future::{Ready, ready};
use std::task::{Context, Poll};

use futures_util::future::Either;
use http::{Request, Response};
use quorate_core::error::{Error, ErrorKind};
use quorate_transport::security::socket::Caller;
use tower::Service;

use super::caller::to_status;

const FOLLOW: &str = "/quorate.v1.Links/Follow";

/// Wraps a gRPC service and rejects all calls from linked clusters, except calls to `Links.Follow`.
#[derive(Clone)]
pub(super) struct Confined<S>(pub S);

impl<S, In, Out> Service<Request<In>> for Confined<S>
where
    S: Service<Request<In>, Response = Response<Out>>,
    Out: Default,
{
    type Response = Response<Out>;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<Response<Out>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<In>) -> Self::Future {
        match request.extensions().get::<Caller>().and_then(Caller::link) {
            Some(link) if request.uri().path() != FOLLOW => {
                let detail = format!(
                    "the client certificate was issued by the CA of link {link}, so it may only import the \
                     data exported to that linked cluster"
                );
                Either::Right(ready(Ok(to_status(Error::new(ErrorKind::NoAuth, detail)).into_http())))
            }
            _ => Either::Left(self.0.call(request)),
        }
    }
}
