//! The interface between consensus and the network: calls and streams of opaque bytes.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::rejection::Rejection;

/// A stream of messages to a peer.
pub type Outbound = Pin<Box<dyn Stream<Item = Bytes> + Send>>;
/// Messages from a peer; the first error ends the stream.
pub type Inbound = Pin<Box<dyn Stream<Item = Result<Bytes, PeerError>> + Send>>;

/// The reason why a request to a peer failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PeerError {
    // The order of these variants is part of the wire format. Add new variants only at the end.
    /// The connection could not be established, or broke.
    #[error("peer unreachable: {0}")]
    Unreachable(String),
    /// The peer did not respond in time.
    #[error("peer did not respond within {0:?}")]
    Timeout(Duration),
    /// The peer rejected the request, with this reason.
    #[error("peer rejected the request: {0}")]
    Rejected(Rejection),
    /// The address responds with another protocol. This error is never sent to a peer.
    #[error(
        "the address does not serve the peer protocol: it is not a peer port, or it requires TLS (peer_tls)"
    )]
    Incompatible,
}

impl PeerError {
    /// Creates a `Rejected` error from the text of a rejection. The text is parsed as if it came from a peer:
    /// its first words determine the [`Rejection`] variant.
    pub fn rejected(text: impl Into<String>) -> PeerError {
        PeerError::Rejected(Rejection::from(text.into()))
    }
}

/// The kind of traffic that a stream carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StreamKind {
    /// Log entries from the leader to a follower, and the follower's acknowledgements.
    Append,
    /// Commands forwarded to the leader, without responses.
    Propose,
    /// The chunks of a snapshot, and one response at the end.
    Snapshot,
}

/// The progress of all streams of one kind to one peer, in message bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamProgress {
    /// The bytes that the peer has reported as received, including parts of messages. This number never
    /// decreases.
    pub acknowledged: u64,
    /// Bytes that the latest stream has sent and the peer has not yet acknowledged.
    pub in_flight: u64,
}

/// Carries messages to peers. An implementation must not block the thread, must preserve the order within a
/// stream, and must report a dead peer as `Unreachable`.
pub trait PeerTransport: Send + Sync + fmt::Debug + 'static {
    /// Sends one request and returns the response.
    fn call(
        &self,
        address: &str,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>>;

    /// Opens a bidirectional stream that sends `input`, and returns the peer's responses. `timeout` limits
    /// the opening, and later the time without any byte from the peer.
    fn stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>>;

    /// Returns the progress of streams to a peer; zero if this transport does not measure it.
    fn progress(&self, _address: &str, _kind: StreamKind) -> StreamProgress {
        StreamProgress::default()
    }
}

/// Handles requests from peers, independently of the transport. The consensus crate implements it.
pub trait PeerHandler: Send + Sync + fmt::Debug + 'static {
    /// Handles one request and returns the response.
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>>;

    /// Handles a bidirectional stream and returns the responses.
    fn stream(&self, kind: StreamKind, input: Inbound) -> Inbound;

    /// Notifies the handler that part of a stream's next message has arrived. The message is not complete
    /// yet.
    fn message_arriving(&self, _kind: StreamKind) {}
}

/// Holds the [`PeerHandler`] that currently serves requests from other members. There is none at first.
/// Startup installs a handler for forming or joining the cluster, and replaces it with the Raft replica's
/// handler once the replica is running.
#[derive(Clone, Debug, Default)]
pub struct PeerSwitch {
    handler: Arc<RwLock<Option<Arc<dyn PeerHandler>>>>,
    waits_for: Arc<RwLock<WaitsFor>>,
    /// A request that bypasses the handler, and its response.
    published: Arc<RwLock<Option<(Bytes, Bytes)>>>,
}

/// What a member's startup is waiting for.
#[derive(Debug, Default)]
struct WaitsFor {
    text: String,
    /// Whether the member belongs to its cluster already, and waits because of its files.
    is_repair: bool,
}

impl PeerSwitch {
    /// Routes all further peer requests to `handler`.
    pub fn set(&self, handler: Arc<dyn PeerHandler>) {
        *self.handler.write() = Some(handler);
    }

    /// Responds to exactly this request with `response`, in all later phases of startup.
    pub fn publish(&self, request: Bytes, response: Bytes) {
        *self.published.write() = Some((request, response));
    }

    /// Returns the [published](Self::publish) response to `request`, if there is one.
    pub(crate) fn published(&self, request: &Bytes) -> Option<Bytes> {
        let published = self.published.read();
        published.as_ref().filter(|(known, _)| known == request).map(|(_, response)| response.clone())
    }

    /// Sets the status text that explains what this member's startup is waiting for.
    pub fn set_waits_for(&self, whom: &str) {
        *self.waits_for.write() = WaitsFor { text: whom.into(), is_repair: false };
    }

    /// Like [`PeerSwitch::set_waits_for`], for a member of a cluster whose files are damaged or missing.
    pub fn set_repair_status(&self, status: &str) {
        *self.waits_for.write() = WaitsFor { text: status.into(), is_repair: true };
    }

    /// Returns what this member's startup is waiting for.
    pub fn waits_for(&self) -> String {
        let whom = &self.waits_for.read().text;
        if whom.is_empty() { "this member is starting".into() } else { whom.clone() }
    }

    /// Returns why this member does not serve clients yet.
    pub fn unready_reason(&self) -> String {
        let is_repair = self.waits_for.read().is_repair;
        match is_repair {
            true => self.waits_for(),
            false => format!("this member is not part of its cluster yet: {}", self.waits_for()),
        }
    }

    /// Removes the handler, so that further peer requests fail.
    pub fn clear(&self) {
        *self.handler.write() = None;
    }

    /// Returns the current handler.
    ///
    /// # Errors
    /// `Unreachable` if no handler is set, because this member is still starting or the cluster has rejected
    /// it.
    pub fn current(&self) -> Result<Arc<dyn PeerHandler>, PeerError> {
        let handler = self.handler.read().clone();
        handler.ok_or_else(|| PeerError::Unreachable("this member is starting".into()))
    }
}
