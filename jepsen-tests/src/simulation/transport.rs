//! A model of the gRPC peer transport, which is used with members of release 0.1.0. It carries the production messages.
//! Other members use [`super::socket`].
//!
//! A call still arrives and takes effect after its caller has timed out. A stream preserves order. It ends
//! for both sides when either side crashes or drops it, or when the network resets it.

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

use super::life::{Life, Node};
use super::network::Network;

/// The maximum number of messages in flight in one direction of a stream.
const UNDER_WAY: usize = 64;

/// The peer transport of one process.
#[derive(Clone)]
pub struct Transport {
    /// The simulated network.
    pub network: Network,
    /// The process that sends. It can no longer send once it has crashed.
    pub life: Life,
    /// Whether the member uses the peer protocol of release 0.1.0.
    pub is_released: bool,
}

/// Returns the error with which release 0.1.0 rejects a request type that was added later. A simulated 0.1.0
/// member also gets this error when it sends such a request, so it treats all peers as 0.1.0.
fn not_known_to_release(request: &[u8]) -> Option<PeerError> {
    use PeerRequest::{Confirm, Greet, LinkLags, ReplaceHealthy, Sessions};
    match decode::<PeerRequest>(request) {
        Ok((_, Greet(_) | ReplaceHealthy { .. } | Confirm(_) | LinkLags | Sessions(_))) => {
            Some(PeerError::Refused(format!("{MALFORMED}: not known to release 0.1.0")))
        }
        _ => None,
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").field("node", &self.life.node()).finish_non_exhaustive()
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
enum Parcel {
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
        patience: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        if self.is_released
            && let Some(refusal) = not_known_to_release(&request)
        {
            return Box::pin(std::future::ready(Err(refusal)));
        }
        let (answer, answered) = oneshot::channel();
        if self.life.is_alive() {
            let task = call(self.network.clone(), self.life.node(), node_at(address), request, answer);
            self.network.carry(task);
        }
        Box::pin(async move {
            match timeout(patience, answered).await {
                Ok(Ok(answer)) => answer,
                Ok(Err(_)) => Err(unreachable("connection reset")),
                Err(_) => Err(PeerError::Timeout(patience)),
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
    answer: oneshot::Sender<Result<Bytes, PeerError>>,
) {
    if network.arrive(from, to, network.arrival()).await.is_err() {
        return;
    }
    let Some(target) = network.find(to) else {
        let back = network.arrival();
        if network.arrive(to, from, back).await.is_ok() {
            let _ = answer.send(Err(unreachable("connection refused")));
        }
        return;
    };
    network.trace.note(format_args!("{from}>{to} call {} {:016x}", request.len(), xxh3_64(&request)));
    let life = target.life.clone();
    life.spawn(async move {
        let refusal = if target.is_released { not_known_to_release(&request) } else { None };
        let result = match (refusal, target.peers.current()) {
            (Some(refusal), Ok(_)) => Err(refusal),
            (None, Ok(handler)) => handler.call(request).await,
            (_, Err(error)) => Err(error),
        };
        if !target.life.is_alive() {
            return;
        }
        let back = network.arrival();
        let way = network.clone();
        network.carry(async move {
            if way.arrive(to, from, back).await.is_ok() {
                way.trace.note(format_args!("{to}>{from} response {}", show(&result)));
                let _ = answer.send(result);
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
    let Transport { network, life, .. } = transport;
    let from = life.node();
    if !life.is_alive() {
        return Err(unreachable("this process has crashed"));
    }
    let broken = |_| unreachable("connection reset");
    network.arrive(from, to, network.arrival()).await.map_err(broken)?;
    let Some(target) = network.find(to) else {
        network.arrive(to, from, network.arrival()).await.map_err(broken)?;
        return Err(unreachable("connection refused"));
    };
    let handler = target.peers.current()?;
    network.trace.note(format_args!("{from}>{to} opens {kind:?}"));
    let (requests, requested) = mpsc::channel(UNDER_WAY);
    let (answers, answered) = mpsc::channel(UNDER_WAY);
    let outbound = input.map(Ok).boxed();
    let sending = send(network.clone(), life.clone(), outbound, requests);
    let sender = TaskGuard::spawn("stream's sender", sending);
    let incoming = receive(network.clone(), from, to, requested, None);
    let output = handler.stream(kind, incoming);
    // The target process sends the responses until it crashes.
    target.life.spawn(send(network.clone(), target.life.clone(), output, answers));
    Ok(receive(network, to, from, answered, Some(sender)))
}

/// Sends the messages of one direction until the stream ends or the receiver is dropped.
async fn send(network: Network, life: Life, mut messages: Inbound, parcels: mpsc::Sender<Parcel>) {
    let mut last = Instant::now();
    loop {
        let message = tokio::select! {
            biased;
            () = parcels.closed() => return,
            message = messages.next() => message,
        };
        if !life.is_alive() {
            return;
        }
        last = last.max(network.arrival());
        let (parcel, is_last) = match message {
            Some(Ok(bytes)) => (Parcel::Message(last, bytes), false),
            Some(Err(error)) => (Parcel::Failed(last, error), true),
            None => (Parcel::End(last), true),
        };
        if parcels.send(parcel).await.is_err() || is_last {
            return;
        }
    }
}

/// Receives the messages of one direction in order, each at its arrival time. Dropping the returned stream
/// drops `guard`, which ends the opposite direction.
fn receive(
    network: Network,
    from: Node,
    to: Node,
    parcels: mpsc::Receiver<Parcel>,
    guard: Option<TaskGuard>,
) -> Inbound {
    let state = Some((network, parcels, guard));
    Box::pin(futures_util::stream::unfold(state, move |state| async move {
        let (network, mut parcels, guard) = state?;
        let parcel = tokio::select! {
            biased;
            parcel = parcels.recv() => parcel,
            () = network.given_up(from, to) => None,
        };
        let Some(parcel) = parcel else {
            return Some((Err(unreachable("connection reset")), None));
        };
        let at = match &parcel {
            Parcel::Message(at, _) | Parcel::End(at) | Parcel::Failed(at, _) => *at,
        };
        if network.arrive(from, to, at).await.is_err() {
            return Some((Err(unreachable("connection reset")), None));
        }
        match parcel {
            Parcel::Message(_, bytes) => {
                network.trace.note(format_args!("{from}>{to} {} {:016x}", bytes.len(), xxh3_64(&bytes)));
                Some((Ok(bytes), Some((network, parcels, guard))))
            }
            Parcel::Failed(_, error) => Some((Err(error), None)),
            Parcel::End(_) => None,
        }
    }))
}
