//! Serves the client port until the member has joined its cluster. Every call is rejected with an error that
//! names the peers that the member is waiting for.
//!
//! Helm charts and supervisors that start members one at a time probe this port to see whether the first
//! member is alive. The real services take over the port once the member has joined.

use axum::middleware::map_response;
use axum::response::Response;
use futures_util::stream::BoxStream;
use quorate_core::error::{Error, ErrorKind};
use quorate_proto::convert::errors::status_from_error;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::security::socket::Socket;
use tokio::sync::oneshot;
use tonic::service::Routes;
use tonic::{Code, Status};
use tonic_health::ServingStatus;

use super::reject::{reject_plaintext, reject_unrouted};

/// Rejects every call with a retryable error, and reports NOT_SERVING to health checks, until `joined`
/// signals that the member has joined. Connected clients then get GOAWAY, and reconnect to the real services.
pub async fn serve(incoming: BoxStream<'static, Socket>, switch: PeerSwitch, joined: oneshot::Receiver<()>) {
    let (mut health, health_service) = tonic_health::server::health_reporter();
    health.set_service_status("", ServingStatus::NotServing).await;
    crate::report_health(&health, &crate::SESSION_HEALTH, false).await;
    let why = move || Error::new(ErrorKind::Unavailable, switch.waits_for());
    // The statuses are cleared at the end, and libraries take a member that lacks one for an older release.
    let retry_if_unknown = {
        let why = why.clone();
        move |response: Response| {
            let status = Status::from_header_map(response.headers());
            let is_unknown = status.is_some_and(|status| status.code() == Code::NotFound);
            std::future::ready(if is_unknown { status_from_error(&why()).into_http() } else { response })
        }
    };
    let health_alone =
        Routes::new(health_service).into_axum_router().route_layer(map_response(retry_if_unknown));
    let routes = reject_unrouted(health_alone, why);
    let clients = reject_plaintext(incoming);
    let ended = async move {
        // Shut down when `joined` fires or when its sender is dropped.
        let _ = joined.await;
        // Graceful shutdown waits for open calls, so end the health watch streams, which would otherwise
        // never finish.
        health.clear_service_status("").await;
        health.clear_service_status(crate::SESSION_HEALTH[0]).await;
    };
    let server = super::server().add_routes(Routes::from(routes));
    if let Err(error) = server.serve_with_incoming_shutdown(clients, ended).await {
        tracing::error!(%error, "the temporary gRPC server that serves clients during startup failed");
    }
}
