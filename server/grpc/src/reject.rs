//! Rejects gRPC calls with a fixed error, in particular plaintext calls on a port that requires TLS.
//!
//! Such a client gets a gRPC status that explains the problem, instead of a reset connection.

use std::io;
use std::time::Duration;

use axum::Router;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use quorate_core::error::Error;
use quorate_proto::convert::errors::status_from_error;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::Server;

use quorate_runtime::tasks::TaskGuard;
use quorate_transport::permit::Timeouts;
use quorate_transport::security::socket::Socket;

/// Maximum number of plaintext connections queued for rejection. Further ones are closed without a response.
const QUEUED_MAX: usize = 64;
/// The handshake and idle timeouts of client connections. The handshake is complete once the 24 bytes of
/// HTTP/2's connection preface have arrived. A client that responds to keepalive pings never counts as idle.
const TIMEOUTS: Timeouts = Timeouts { handshake_bytes: 24, idle: Duration::from_secs(30) };
const TLS_ONLY: &str = "this port requires TLS: prefix the address with https:// and pass the cluster's CA certificate (--tls-ca)";

/// Adds a fallback to `router` that rejects every unrouted call with the error from `make_error`.
pub fn reject_unrouted(
    router: Router,
    make_error: impl Fn() -> Error + Clone + Send + Sync + 'static,
) -> Router {
    router.fallback(move || std::future::ready(status_from_error(&make_error()).into_http::<Body>()))
}

/// Filters plaintext connections out of `incoming` if the port requires TLS, and diverts them to a server
/// that rejects every call. Also starts the handshake and idle timeouts of each connection.
pub fn reject_plaintext(incoming: BoxStream<'static, Socket>) -> impl Stream<Item = io::Result<Socket>> {
    let (sender, rejected) = mpsc::channel(QUEUED_MAX);
    let rejecting = TaskGuard::spawn("plaintext rejection", serve_rejections(rejected));
    incoming.filter_map(move |mut socket| {
        let _ = &rejecting;
        if let Some(permit) = &mut socket.permit {
            permit.start_timeouts(TIMEOUTS);
        }
        let accepted = if socket.lacks_tls {
            // If the queue is full, the connection is dropped.
            let _ = sender.try_send(socket);
            None
        } else {
            Some(Ok(socket))
        };
        std::future::ready(accepted)
    })
}

async fn serve_rejections(rejected: mpsc::Receiver<Socket>) {
    let routes = reject_unrouted(Router::new(), || Error::bad_arguments(TLS_ONLY));
    let connections = ReceiverStream::new(rejected).map(io::Result::Ok);
    let served = Server::builder().add_routes(Routes::from(routes)).serve_with_incoming(connections).await;
    if let Err(error) = served {
        tracing::debug!(%error, "the server that rejects plaintext clients failed");
    }
}
