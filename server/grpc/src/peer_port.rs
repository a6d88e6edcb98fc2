//! The peer listener. It serves the framed peer protocol ([`quorate_transport::frames`]), and explains to
//! gRPC callers why they are rejected.

use axum::Router;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use quorate_runtime::tasks::TaskGuard;
use quorate_transport::frames::server::serve_connection;
use quorate_transport::listener::Listener;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::security::socket::Socket;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;

use crate::reject::reject_plaintext;

/// Capacity of the queue of connections waiting to be handed to the gRPC server.
const GRPC_QUEUE_MAX: usize = 16;
/// The response to a client with a wrong port.
const NOT_GRPC: &str = "this is a peer port: clients must use the client port";

/// Serves other members until the future is dropped.
pub async fn serve(mut listener: Listener, switch: PeerSwitch) {
    let (grpc, others) = mpsc::channel(GRPC_QUEUE_MAX);
    let others = ReceiverStream::new(others).boxed();
    let _grpc = TaskGuard::spawn("grpc rejection", reject_grpc(others));
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            connection = listener.next() => {
                let (switch, grpc) = (switch.clone(), grpc.clone());
                connections.spawn(async move {
                    // Plaintext connections to a TLS port go to the gRPC server, which returns an error that
                    // explains the problem.
                    let other = match connection.lacks_tls {
                        true => Some(connection),
                        false => serve_connection(connection, &switch).await.map(|(mut socket, read)| {
                            socket.put_back(&read);
                            socket
                        }),
                    };
                    if let Some(other) = other {
                        // Sending fails only while the listener is shutting down.
                        let _ = grpc.send(other).await;
                    }
                });
            }
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
        }
    }
}

async fn reject_grpc(incoming: BoxStream<'static, Socket>) {
    let routes = Router::new().fallback(async || Status::unimplemented(NOT_GRPC).into_http::<Body>());
    let served =
        crate::server().add_routes(routes.into()).serve_with_incoming(reject_plaintext(incoming)).await;
    if let Err(error) = served {
        tracing::debug!(%error, "the server that rejects gRPC on the peer port failed");
    }
}
