//! Simulates the gRPC transport that carries the server's real peer messages to and from members of release
//! 0.1.0. Members of later releases connect to each other through [`super::socket`] instead.
//!
//! A unary call still arrives and takes effect after its caller has timed out. A stream delivers its messages
//! in order. It ends for both sides when either side crashes or drops it, or when the network resets it.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use quorate_consensus::messages::{MALFORMED, PeerRequest, decode};
use quorate_runtime::tasks::TaskGuard;
use quorate_transport::peer::{Inbound, Outbound, PeerError, PeerTransport, StreamKind};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use xxhash_rust::xxh3::xxh3_64;

use super::incarnation::{Incarnation, Node};
use super::network::Network;

/// The maximum number of messages in flight in one direction of a stream.
const MAX_IN_FLIGHT: usize = 64;

/// The peer transport of one process.
#[derive(Clone)]
pub struct Transport {
    /// The simulated network.
    pub network: Network,
    /// The process that sends. It can no longer send once it has crashed.
    pub incarnation: Incarnation,
    /// Whether the member uses the peer protocol of release 0.1.0.
    pub is_released: bool,
}

/// Returns the error with which a member of release 0.1.0 rejects `request`, or `None` if that release knows
/// the request type.
///
/// The simulation also applies this check to the requests that a 0.1.0 member sends, because that member
/// actually runs the current code. When its newer requests are rejected, the member falls back to the old
/// protocol.
fn unsupported_in_release(request: &[u8]) -> Option<PeerError> {
    use PeerRequest::{Confirm, Handshake, LinkLags, ReplaceHealthy, Sessions};
    match decode::<PeerRequest>(request) {
        Ok((_, Handshake(_) | ReplaceHealthy { .. } | Confirm(_) | LinkLags | Sessions(_))) => {
            Some(PeerError::rejected(format!("{MALFORMED}: not known to release 0.1.0")))
        }
        _ => None,
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").field("node", &self.incarnation.node()).finish_non_exhaustive()
    }
}

/// Returns the address of a member's peer port.
pub fn address(node: Node) -> String {
    format!("{node}:7401")
}

/// Returns the node that listens at an address.
pub fn node_at(address: &str) -> Node {
    address.split(':').next().and_then(|node| node.parse().ok()).unwrap_or(0)
}

fn unreachable(why: &str) -> PeerError {
    PeerError::Unreachable(why.to_owned())
}

/// An item in flight in one direction of a stream.
enum Envelope {
    Message(Instant, Bytes),
    /// The sender closed the stream.
    End(Instant),
    /// The sender returned an error, which ends the stream.
    Failed(Instant, PeerError),
}

impl PeerTransport for Transport {
    fn call(
        &self,
        address: &str,
        request: Bytes,
        call_timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        if self.is_released
            && let Some(rejection) = unsupported_in_release(&request)
        {
            return Box::pin(std::future::ready(Err(rejection)));
        }
        let (response, response_rx) = oneshot::channel();
        if self.incarnation.is_alive() {
            let task =
                call(self.network.clone(), self.incarnation.node(), node_at(address), request, response);
            self.network.spawn_detached(task);
        }
        Box::pin(async move {
            match timeout(call_timeout, response_rx).await {
                Ok(Ok(response)) => response,
                Ok(Err(_)) => Err(unreachable("connection reset")),
                Err(_) => Err(PeerError::Timeout(call_timeout)),
            }
        })
    }

    fn stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>> {
        Box::pin(open_stream(self.clone(), node_at(address), kind, input))
    }
}

/// Delivers a request and its response. The call continues even if the caller times out.
async fn call(
    network: Network,
    from: Node,
    to: Node,
    request: Bytes,
    response: oneshot::Sender<Result<Bytes, PeerError>>,
) {
    if network.arrive(from, to, network.delivery_time()).await.is_err() {
        return;
    }
    let Some(target) = network.find(to) else {
        let back = network.delivery_time();
        if network.arrive(to, from, back).await.is_ok() {
            let _ = response.send(Err(unreachable("connection refused")));
        }
        return;
    };
    network.trace.note(format_args!("{from}>{to} call {} {:016x}", request.len(), xxh3_64(&request)));
    let incarnation = target.incarnation.clone();
    incarnation.spawn(async move {
        let rejection = if target.is_released { unsupported_in_release(&request) } else { None };
        let result = match (rejection, target.peers.current()) {
            (Some(rejection), Ok(_)) => Err(rejection),
            (None, Ok(handler)) => handler.call(request).await,
            (_, Err(error)) => Err(error),
        };
        if !target.incarnation.is_alive() {
            return;
        }
        let back = network.delivery_time();
        let way = network.clone();
        network.spawn_detached(async move {
            if way.arrive(to, from, back).await.is_ok() {
                way.trace.note(format_args!("{to}>{from} response {}", show(&result)));
                let _ = response.send(result);
            }
        });
    });
}

fn show(result: &Result<Bytes, PeerError>) -> String {
    match result {
        Ok(bytes) => format!("{} {:016x}", bytes.len(), xxh3_64(bytes)),
        Err(error) => error.to_string(),
    }
}

async fn open_stream(
    transport: Transport,
    to: Node,
    kind: StreamKind,
    input: Outbound,
) -> Result<Inbound, PeerError> {
    let Transport { network, incarnation, .. } = transport;
    let from = incarnation.node();
    if !incarnation.is_alive() {
        return Err(unreachable("this process has crashed"));
    }
    let broken = |_| unreachable("connection reset");
    network.arrive(from, to, network.delivery_time()).await.map_err(broken)?;
    let Some(target) = network.find(to) else {
        network.arrive(to, from, network.delivery_time()).await.map_err(broken)?;
        return Err(unreachable("connection refused"));
    };
    let handler = target.peers.current()?;
    network.trace.note(format_args!("{from}>{to} opens {kind:?}"));
    let (requests, requested) = mpsc::channel(MAX_IN_FLIGHT);
    let (responses, responses_rx) = mpsc::channel(MAX_IN_FLIGHT);
    let outbound = input.map(Ok).boxed();
    let sending = send(network.clone(), incarnation.clone(), outbound, requests);
    let sender = TaskGuard::spawn("stream's sender", sending);
    let incoming = receive(network.clone(), from, to, requested, None);
    let output = handler.stream(kind, incoming);
    // The target process sends the responses until it crashes.
    target.incarnation.spawn(send(network.clone(), target.incarnation.clone(), output, responses));
    Ok(receive(network, to, from, responses_rx, Some(sender)))
}

/// Sends the messages of one direction until the stream ends or the receiver is dropped.
async fn send(
    network: Network,
    incarnation: Incarnation,
    mut messages: Inbound,
    envelopes: mpsc::Sender<Envelope>,
) {
    let mut last = Instant::now();
    loop {
        let message = tokio::select! {
            biased;
            () = envelopes.closed() => return,
            message = messages.next() => message,
        };
        if !incarnation.is_alive() {
            return;
        }
        last = last.max(network.delivery_time());
        let (envelope, is_last) = match message {
            Some(Ok(bytes)) => (Envelope::Message(last, bytes), false),
            Some(Err(error)) => (Envelope::Failed(last, error), true),
            None => (Envelope::End(last), true),
        };
        if envelopes.send(envelope).await.is_err() || is_last {
            return;
        }
    }
}

/// Returns the receiving end of one direction of a simulated stream, which yields each message at its arrival
/// time. `guard`, if given, owns the task that sends in the opposite direction. Dropping the receiving end
/// stops that task.
fn receive(
    network: Network,
    from: Node,
    to: Node,
    envelopes: mpsc::Receiver<Envelope>,
    guard: Option<TaskGuard>,
) -> Inbound {
    let state = Some((network, envelopes, guard));
    Box::pin(futures_util::stream::unfold(state, move |state| async move {
        let (network, mut envelopes, guard) = state?;
        let envelope = tokio::select! {
            biased;
            envelope = envelopes.recv() => envelope,
            () = network.timed_out(from, to) => None,
        };
        let Some(envelope) = envelope else {
            return Some((Err(unreachable("connection reset")), None));
        };
        let at = match &envelope {
            Envelope::Message(at, _) | Envelope::End(at) | Envelope::Failed(at, _) => *at,
        };
        if network.arrive(from, to, at).await.is_err() {
            return Some((Err(unreachable("connection reset")), None));
        }
        match envelope {
            Envelope::Message(_, bytes) => {
                network.trace.note(format_args!("{from}>{to} {} {:016x}", bytes.len(), xxh3_64(&bytes)));
                Some((Ok(bytes), Some((network, envelopes, guard))))
            }
            Envelope::Failed(_, error) => Some((Err(error), None)),
            Envelope::End(_) => None,
        }
    }))
}
