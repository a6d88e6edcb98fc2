//! The clients' port of a member that waits for its cluster: it refuses every call, and says for whom it waits.
//!
//! Charts and supervisors that start members one by one ask this port whether the first one lives. The services proper
//! take it over once the member is part of its cluster.

use futures_util::stream::BoxStream;
use quorate_core::error::{Error, ErrorKind};
use tokio::sync::oneshot;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic_health::ServingStatus;

use super::refusing::{only_welcome, refuse_others};
use quorate_transport::peer::PeerSwitch;
use quorate_transport::security::socket::Socket;

/// Refuses every call, retryably, until the member is part of its cluster: `is_part` resolves. Health says that nothing
/// is served. Clients that came early are asked to connect anew then, and meet the services.
pub async fn refuse(
    arrivals: BoxStream<'static, Socket>,
    switch: PeerSwitch,
    is_part: oneshot::Receiver<()>,
) {
    let (mut health, health_service) = tonic_health::server::health_reporter();
    health.set_service_status("", ServingStatus::NotServing).await;
    let health_alone = Routes::new(health_service).into_axum_router();
    let why = move || Error::new(ErrorKind::Unavailable, switch.waits_for());
    let routes = refuse_others(health_alone, why);
    let clients = only_welcome(arrivals);
    let ended = async move {
        // Dropping the sender says the same.
        let _ = is_part.await;
        // A connection ends after its last call, and who watches the health would never leave.
        health.clear_service_status("").await;
    };
    let server = Server::builder().add_routes(Routes::from(routes));
    if let Err(error) = server.serve_with_incoming_shutdown(clients, ended).await {
        tracing::error!(%error, "the gRPC port has closed");
    }
}
