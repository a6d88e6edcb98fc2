//! What a client claims, and what its member reports. docs/reference/session-protocol.md defines both.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::command::Create;
use quorate_core::operations::contenders::Sharing;

use super::Extension;

/// The estimated memory of a keeper, without its paths and identities.
const KEEPER_BYTES: usize = 4 << 10;
/// How many copies of its path a keeper has, with those in its subscriptions.
const PATH_COPIES: usize = 8;

/// A client's request to keep something for its session.
pub struct Claim<E: Extension> {
    /// What to keep.
    pub subject: Subject<E>,
    /// The part that the client can change later.
    pub update: Update<E>,
    /// Whether the client has sent the claim on an earlier stream.
    pub is_resent: bool,
    /// Whether an earlier stream has warned the client of a denial.
    pub was_denied: bool,
    /// The node in the latest notice that the client has received.
    pub known: Option<Node>,
    /// The size of the request.
    pub bytes: usize,
}

/// What a claim keeps.
pub enum Subject<E: Extension> {
    /// A contender in the queue of a lock.
    Lock(LockClaim),
    /// An item of the work queue at this path.
    Item(String),
    /// An ephemeral node.
    Node(Create),
    /// What a higher layer keeps.
    Other(Box<E::Subject>),
}

/// A claim on a lock.
#[derive(Debug)]
pub struct LockClaim {
    /// The lock's node.
    pub path: String,
    /// The data of the contender's node.
    pub data: Option<Bytes>,
    /// Whether the claim waits for another holder, instead of ending.
    pub may_wait: bool,
    /// With whom the holder shares the lock.
    pub sharing: Option<Sharing>,
}

/// The parts of a claim that its client can change.
pub struct Update<E: Extension> {
    /// What the member should do.
    pub intent: Intent,
    /// What the client tells the extension.
    pub report: Option<Arc<E::Report>>,
}

impl<E: Extension> Clone for Update<E> {
    fn clone(&self) -> Update<E> {
        Update { intent: self.intent, report: self.report.clone() }
    }
}

/// What a client wants the member to do with a claim. It never returns to an earlier variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Intent {
    /// Acquire it, and report its changes.
    Hold,
    /// Let the extension end the claim in its own time. For other subjects, the same as `Release`.
    Leave,
    /// Delete the claim's nodes at once.
    Release,
}

/// An ephemeral node. A later node with the same path has another token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// The node's path.
    pub path: String,
    /// The zxid that created the node.
    pub token: Zxid,
}

/// The whole state of a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notice<S> {
    /// How far the claim has come.
    pub state: ClaimState,
    /// The claim's node, if one was created.
    pub node: Option<Node>,
    /// Why the claim has ended, or else a warning.
    pub error: Option<Error>,
    /// What the extension reports about its subject.
    pub status: S,
}

/// How far a claim has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClaimState {
    /// The contender is in the lock's queue, or the work queue has no free item.
    Waiting,
    /// The session holds the subject.
    #[default]
    Held,
    /// The client must stop, and then release the claim.
    Revoked,
    /// The claim has no node any more.
    Ended,
}

impl<E: Extension> Claim<E> {
    /// Estimates the memory that keeping the claim takes.
    pub(super) fn keeper_bytes(&self, identities: &[Identity]) -> usize {
        let path_bytes = match &self.subject {
            Subject::Lock(lock) => lock.path.len(),
            Subject::Item(queue) => queue.len(),
            Subject::Node(node) => node.path.len(),
            // An extension's names are short.
            Subject::Other(_) => 0,
        };
        let known_bytes = self.known.as_ref().map_or(0, |node| node.path.len());
        let identity_bytes: usize =
            identities.iter().map(|identity| size_of::<Identity>() + identity.id.len()).sum();
        KEEPER_BYTES + PATH_COPIES * path_bytes.max(known_bytes) + identity_bytes
    }
}

impl<S> Notice<S> {
    pub(super) fn bytes(&self, status_bytes: fn(&S) -> usize) -> usize {
        let path_bytes = self.node.as_ref().map_or(0, |node| node.path.len());
        let error_bytes = self.error.as_ref().map_or(0, |error| error.detail.len());
        size_of::<Self>() + path_bytes + error_bytes + status_bytes(&self.status)
    }
}
