//! A simulated connection from a client to a member. It replaces the gRPC frontend: it passes messages
//! between the simulated network and the server's session layer (`Coordinator`), without HTTP.
//!
//! Requests reach the session in the order sent. Replies and events leave it in batches. The member detects a
//! disconnected client only after a delay, so an old and a new connection can briefly coexist.

use std::time::Duration;

use quorate_coordination::connection::{Connect, Connection, SessionKind};
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::reply::Attachment;
use quorate_state::sessions::inbox::Incoming;
use quorate_state::sessions::outbox::Outgoing;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::incarnation::Node;
use super::network::Network;

/// The maximum number of messages in flight in one direction.
const MAX_IN_FLIGHT: usize = 256;
/// The maximum number of replies and events that a member takes from a session's outgoing queue in one batch,
/// as in the real gRPC frontend.
const FRAME_MESSAGES: usize = 256;
/// How long a client waits for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The member's response to a connection request.
#[derive(Clone, Copy, Debug)]
pub struct Handshake {
    /// The session that was opened or resumed.
    pub attachment: Attachment,
    /// The last zxid that the member has applied.
    pub zxid: Zxid,
}

/// The reason why a connection attempt failed.
#[derive(Debug)]
pub enum ConnectError {
    /// The attempt timed out, or the connection was reset.
    ConnectionLost,
    /// The member rejected the connection.
    Rejected(Error),
}

/// A message from a member to its client.
pub enum Down {
    /// A reply, a watch event or a heartbeat response.
    Message(Outgoing),
    /// The member closed the connection.
    Ended(Option<Error>),
}

/// A message from a client to its member.
enum Up {
    Request(Box<Incoming>),
    Goodbye,
}

/// The client's end of a connection. Dropping it disconnects abruptly; [`Link::goodbye`] closes it
/// gracefully.
pub struct Link {
    network: Network,
    up: mpsc::Sender<(Instant, Up)>,
    up_last: Instant,
    down: mpsc::Receiver<Down>,
}

/// Connects to a member.
pub async fn connect(
    network: &Network,
    client: Node,
    member: Node,
    hello: Connect,
) -> Result<(Link, Handshake), ConnectError> {
    let (handshake_tx, handshake_rx) = oneshot::channel();
    let (up, up_received) = mpsc::channel(MAX_IN_FLIGHT);
    let (down_sent, down_in_flight) = mpsc::channel(MAX_IN_FLIGHT);
    let net = network.clone();
    network.spawn_detached(async move {
        if net.arrive(client, member, net.delivery_time()).await.is_err() {
            return;
        }
        let Some((incarnation, coordinator)) =
            net.find(member).and_then(|found| Some((found.incarnation, found.clients?)))
        else {
            return;
        };
        let serving = incarnation.clone();
        incarnation.spawn(async move {
            let outcome = coordinator.sessions().connect(hello, SessionKind::Plain).await;
            if !serving.is_alive() {
                return;
            }
            let at = net.delivery_time();
            let (response, connection) = match outcome {
                Ok(connection) => (
                    Ok(Handshake { attachment: connection.attachment, zxid: connection.zxid }),
                    Some(connection),
                ),
                Err(error) => (Err(error), None),
            };
            let back = net.clone();
            net.spawn_detached(async move {
                if back.arrive(member, client, at).await.is_ok() {
                    let _ = handshake_tx.send(response);
                }
            });
            if let Some(connection) = connection {
                let serving =
                    Serving { network: net, incarnation: serving, client, member, first_arrival: at };
                serving.run(connection, up_received, down_sent).await;
            }
        });
    });
    match timeout(CONNECT_TIMEOUT, handshake_rx).await {
        Ok(Ok(Ok(handshake))) => {
            network.trace.note(format_args!("c{client} at {member} {:?}", handshake.attachment));
            let up_last = Instant::now();
            let (arrived, down) = mpsc::channel(MAX_IN_FLIGHT);
            network.spawn_detached(deliver(network.clone(), member, client, down_in_flight, arrived));
            Ok((Link { network: network.clone(), up, up_last, down }, handshake))
        }
        Ok(Ok(Err(error))) => {
            network.trace.note(format_args!("c{client} rejected by {member}: {error}"));
            Err(ConnectError::Rejected(error))
        }
        Ok(Err(_)) | Err(_) => Err(ConnectError::ConnectionLost),
    }
}

impl Link {
    /// Sends a request. Returns false if the connection is closed or its queue is full.
    pub fn send(&mut self, request: Incoming) -> bool {
        self.push(Up::Request(Box::new(request)))
    }

    /// Closes the connection gracefully. Requests that were already sent still get responses.
    pub fn goodbye(&mut self) {
        self.push(Up::Goodbye);
    }

    fn push(&mut self, up: Up) -> bool {
        self.up_last = self.up_last.max(self.network.delivery_time());
        self.up.try_send((self.up_last, up)).is_ok()
    }

    /// Returns the next message, or `None` if the connection was lost.
    ///
    /// # Cancel safety
    /// Nothing is lost if the future is dropped.
    pub async fn receive(&mut self) -> Option<Down> {
        self.down.recv().await
    }
}

/// Delivers each message to the client at its arrival time, until the client disconnects.
async fn deliver(
    network: Network,
    member: Node,
    client: Node,
    mut in_flight: mpsc::Receiver<(Instant, Down)>,
    arrived: mpsc::Sender<Down>,
) {
    let delivering = async {
        loop {
            let (at, down) = tokio::select! {
                biased;
                received = in_flight.recv() => match received {
                    Some(received) => received,
                    None => return,
                },
                () = network.timed_out(member, client) => return,
            };
            if network.arrive(member, client, at).await.is_err() || arrived.send(down).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = arrived.closed() => {}
        () = delivering => {}
    }
}

/// The member's end of a client connection.
struct Serving {
    network: Network,
    incarnation: super::incarnation::Incarnation,
    client: Node,
    member: Node,
    first_arrival: Instant,
}

impl Serving {
    async fn run(
        self,
        connection: Connection,
        mut up: mpsc::Receiver<(Instant, Up)>,
        down: mpsc::Sender<(Instant, Down)>,
    ) {
        let Connection { inbox, mut outbox, closer, guard, .. } = connection;
        let reading = async {
            loop {
                let received = tokio::select! {
                    biased;
                    received = up.recv() => received,
                    () = self.network.timed_out(self.client, self.member) => None,
                };
                let Some((at, up)) = received else {
                    // The client has disconnected. The member detects that after a network delay.
                    let _ = self.network.arrive(self.client, self.member, self.network.delivery_time()).await;
                    break;
                };
                if self.network.arrive(self.client, self.member, at).await.is_err() {
                    break;
                }
                match up {
                    Up::Goodbye => {
                        drop(inbox);
                        return std::future::pending().await;
                    }
                    Up::Request(request) => {
                        if inbox.send(*request).await.is_err() {
                            return std::future::pending().await; // `writing` sends the error to the client
                        }
                    }
                }
            }
            closer.close(Error::new(quorate_core::error::ErrorKind::Unavailable, "connection reset"));
        };
        let writing = async {
            let mut last = self.first_arrival;
            loop {
                let taken = outbox.take(FRAME_MESSAGES).await;
                if !self.incarnation.is_alive() {
                    return;
                }
                last = last.max(self.network.delivery_time());
                let (messages, is_last) = match taken {
                    Ok(messages) if messages.is_empty() => (vec![Down::Ended(None)], true),
                    Ok(messages) => (messages.into_iter().map(Down::Message).collect(), false),
                    Err(error) => (vec![Down::Ended(Some(error))], true),
                };
                for message in messages {
                    if down.send((last, message)).await.is_err() {
                        return;
                    }
                }
                if is_last {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = reading => {}
            () = writing => {}
        }
        drop(guard);
    }
}
