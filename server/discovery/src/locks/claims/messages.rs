//! What a client claims, and what its member reports. docs/reference/session-protocol.md defines both.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::access::acl::Identity;
use quorate_core::error::Error;
use quorate_core::id::Zxid;
use quorate_core::operations::command::Create;
use quorate_core::registry::{Instance, ServiceName};

use crate::locks::{ShardGrant, ShardReport};
use crate::resumption::Adjustments;

/// The estimated memory of a keeper, without its paths and identities.
const KEEPER_BYTES: usize = 4 << 10;
/// How many copies of its path a keeper has, with those in its subscriptions.
const PATH_COPIES: usize = 8;
/// The memory of one entry in a report on shards, with its part of the set's node.
const REPORT_ENTRY_BYTES: usize = 32;

/// A client's request to keep something for its session.
#[derive(Debug)]
pub struct Claim {
    /// What to keep.
    pub subject: Subject,
    /// The part that the client can change later.
    pub update: Update,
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
#[derive(Debug)]
pub enum Subject {
    /// A contender in the queue of a lock.
    Lock(LockClaim),
    /// An ephemeral node.
    Node(Create),
    /// A registration with its shards.
    Instance(Box<InstanceClaim>),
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
}

/// A claim on a registration.
#[derive(Debug)]
pub struct InstanceClaim {
    /// The instance's service.
    pub service: ServiceName,
    /// The instance.
    pub instance: Instance,
    /// What the process has last seen of its registration in an earlier session.
    pub adjustments: Option<Adjustments>,
}

/// The parts of a claim that its client can change.
#[derive(Clone, Debug)]
pub struct Update {
    /// What the member should do.
    pub intent: Intent,
    /// The instance's shards, if it takes any.
    pub shards: Option<Arc<ShardReport>>,
}

/// What a client wants the member to do with a claim. It never returns to an earlier variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Intent {
    /// Acquire it, and report its changes.
    Hold,
    /// Remove the instance, and end the claim once its shards are released.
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
pub struct Notice {
    /// How far the claim has come.
    pub state: ClaimState,
    /// The claim's node, if one was created.
    pub node: Option<Node>,
    /// Why the claim has ended, or else a warning.
    pub error: Option<Error>,
    /// The instance's shards, in ascending order.
    pub shards: Vec<ShardGrant>,
    /// The instance's drain and weight.
    pub adjustments: Option<Adjustments>,
    /// Whether the instance was removed.
    pub is_deregistered: bool,
}

/// How far a claim has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClaimState {
    /// The contender is in the lock's queue.
    Waiting,
    /// The session holds the subject.
    #[default]
    Held,
    /// The client must stop, and then release the claim.
    Revoked,
    /// The claim has no node any more.
    Ended,
}

impl Claim {
    /// Estimates the memory that keeping the claim takes.
    pub(super) fn keeper_bytes(&self, identities: &[Identity]) -> usize {
        let path_bytes = match &self.subject {
            Subject::Lock(lock) => lock.path.len(),
            Subject::Node(node) => node.path.len(),
            // The names of services and instances are short.
            Subject::Instance(_) => 0,
        };
        let known_bytes = self.known.as_ref().map_or(0, |node| node.path.len());
        let identity_bytes: usize =
            identities.iter().map(|identity| size_of::<Identity>() + identity.id.len()).sum();
        KEEPER_BYTES + PATH_COPIES * path_bytes.max(known_bytes) + identity_bytes
    }
}

impl Update {
    pub(super) fn bytes(&self) -> usize {
        let entries = self.shards.as_ref().map_or(0, |report| report.confirmed.len() + report.released.len());
        entries * REPORT_ENTRY_BYTES
    }
}

impl Notice {
    pub(super) fn bytes(&self) -> usize {
        let path_bytes = self.node.as_ref().map_or(0, |node| node.path.len());
        let error_bytes = self.error.as_ref().map_or(0, |error| error.detail.len());
        size_of::<Notice>() + path_bytes + error_bytes + size_of_val(self.shards.as_slice())
    }
}
