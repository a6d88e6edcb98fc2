//! Ports that answer every call with one refusal: to clients who speak plain text where TLS is required.
//!
//! They learn why in their own words, instead of a connection that breaks.

use std::io;

use axum::Router;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use quorate_core::error::{Error, ErrorKind};
use quorate_proto::convert::errors::status_from_error;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::Server;

use quorate_runtime::tasks::TaskGuard;
use quorate_transport::security::socket::Socket;

/// Most connections that wait to be refused; others just end.
const WAITING_MAX: usize = 64;
const TLS_ONLY: &str =
    "this port requires TLS: write https:// before the address, and name the cluster's authority (--tls-ca)";

/// Adds the answer to every call that the routes do not know.
pub fn refuse_others(router: Router, why: impl Fn() -> Error + Clone + Send + Sync + 'static) -> Router {
    router.fallback(move || std::future::ready(status_from_error(&why()).into_http::<Body>()))
}

/// The connections that may be served. Those without TLS, where it is required, are told so.
pub fn only_welcome(arrivals: BoxStream<'static, Socket>) -> impl Stream<Item = io::Result<Socket>> {
    let (sender, refused) = mpsc::channel(WAITING_MAX);
    let telling = TaskGuard::spawn("refusals of plain text", tell(refused));
    arrivals.filter_map(move |arrival| {
        let _ = &telling;
        let welcome = if arrival.lacks_tls {
            // One more than may wait to be told just ends.
            let _ = sender.try_send(arrival);
            None
        } else {
            Some(Ok(arrival))
        };
        std::future::ready(welcome)
    })
}

async fn tell(refused: mpsc::Receiver<Socket>) {
    let routes = refuse_others(Router::new(), || Error::new(ErrorKind::BadArguments, TLS_ONLY));
    let connections = ReceiverStream::new(refused).map(io::Result::Ok);
    let served = Server::builder().add_routes(Routes::from(routes)).serve_with_incoming(connections).await;
    if let Err(error) = served {
        tracing::debug!(%error, "clients without TLS are not told why they are refused");
    }
}
