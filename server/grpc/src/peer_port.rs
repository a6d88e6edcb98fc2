//! The peer listener. It serves the framed peer protocol ([`quorate_transport::frames`]), and gRPC for
//! members that run release 0.1.0.

use futures_util::StreamExt;
use quorate_runtime::tasks::TaskGuard;
use quorate_transport::frames::server::serve_connection;
use quorate_transport::grpc_server::peer_server;
use quorate_transport::listener::Listener;
use quorate_transport::peer::PeerSwitch;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;

use crate::serve_peers;

/// Capacity of the queue of connections waiting to be handed to the gRPC server.
const GRPC_QUEUE_MAX: usize = 16;

/// Serves other members until the future is dropped.
pub async fn serve(mut listener: Listener, switch: PeerSwitch) {
    let (grpc, others) = mpsc::channel(GRPC_QUEUE_MAX);
    let others = ReceiverStream::new(others).boxed();
    let _grpc = TaskGuard::spawn("grpc for members", serve_peers(others, peer_server(switch.clone())));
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
