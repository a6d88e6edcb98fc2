//! The interface between consensus and the network: calls and streams of opaque bytes.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

/// Messages on their way to a peer.
pub type Outbound = Pin<Box<dyn Stream<Item = Bytes> + Send>>;
/// Messages from a peer; the first error ends the stream.
pub type Inbound = Pin<Box<dyn Stream<Item = Result<Bytes, PeerError>> + Send>>;

/// Why a peer could not be asked, or did not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum PeerError {
    // The order is part of the wire format: append only.
    /// No connection, or it broke.
    #[error("peer unreachable: {0}")]
    Unreachable(String),
    /// No answer in time.
    #[error("peer did not answer within {0:?}")]
    Timeout(Duration),
    /// It answered with a refusal.
    #[error("peer refused: {0}")]
    Refused(String),
}

/// Which kind of conversation a stream is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StreamKind {
    /// Log entries one way, acknowledgements the other.
    Append,
    /// Commands for the leader, one way.
    Propose,
    /// A snapshot's chunks one way, one answer at the end.
    Snapshot,
}

/// How far the streams of one kind to one peer have got, in message bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamProgress {
    /// Bytes that the peer has reported as received, parts of messages included. It never decreases.
    pub acknowledged: u64,
    /// Bytes that the latest stream has sent beyond those.
    pub in_flight: u64,
}

/// Carries messages to peers. An implementer never blocks the thread, keeps a stream's order, and
/// reports a dead peer as `Unreachable`.
pub trait PeerTransport: Send + Sync + fmt::Debug + 'static {
    /// One question, one answer.
    fn call(
        &self,
        address: &str,
        request: Bytes,
        patience: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>>;

    /// A two-way conversation.
    fn stream(
        &self,
        address: &str,
        kind: StreamKind,
        input: Outbound,
    ) -> BoxFuture<'static, Result<Inbound, PeerError>>;

    /// Returns the progress of streams to a peer; zero if this transport does not measure it.
    fn progress(&self, _address: &str, _kind: StreamKind) -> StreamProgress {
        StreamProgress::default()
    }
}

/// Answers peers: [`crate::peer_service::PeerService`], behind whatever wire.
pub trait PeerHandler: Send + Sync + fmt::Debug + 'static {
    /// Answers one question.
    fn call(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, PeerError>>;

    /// Holds a conversation.
    fn stream(&self, kind: StreamKind, input: Inbound) -> Inbound;

    /// Reports that more of a stream's next message has arrived, but not all of it.
    fn message_arriving(&self, _kind: StreamKind) {}
}

/// Who answers peers now: nobody, then the founding, then the replica.
#[derive(Clone, Debug, Default)]
pub struct PeerSwitch {
    handler: Arc<RwLock<Option<Arc<dyn PeerHandler>>>>,
    waits_for: Arc<RwLock<String>>,
}

impl PeerSwitch {
    /// From now on this one answers.
    pub fn set(&self, handler: Arc<dyn PeerHandler>) {
        *self.handler.write().unwrap_or_else(PoisonError::into_inner) = Some(handler);
    }

    /// Says for whom this member waits, before it can answer as one.
    pub fn set_waits_for(&self, whom: &str) {
        whom.clone_into(&mut self.waits_for.write().unwrap_or_else(PoisonError::into_inner));
    }

    /// Why this member is not part of its cluster yet.
    pub fn waits_for(&self) -> String {
        let whom = self.waits_for.read().unwrap_or_else(PoisonError::into_inner);
        if whom.is_empty() { "this member is starting".into() } else { whom.clone() }
    }

    /// From now on nobody answers.
    pub fn clear(&self) {
        *self.handler.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Who answers now.
    ///
    /// # Errors
    /// `Unreachable` while the member starts, or if it may not.
    pub fn current(&self) -> Result<Arc<dyn PeerHandler>, PeerError> {
        let handler = self.handler.read().unwrap_or_else(PoisonError::into_inner).clone();
        handler.ok_or_else(|| PeerError::Unreachable("this member is starting".into()))
    }
}
