//! The types that [`State::apply`](super::State::apply) and the state's accessors return, other than replies.

use crate::access::acl::Identity;
use crate::error::Error;
use crate::id::{AttachEpoch, MemberId, SessionId, WriteNumber, Zxid};
use crate::operations::reply::WriteReply;
use crate::watches::change::Change;

/// The client that makes a read.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The identities of the client's connection.
    pub identities: &'a [Identity],
    /// The client's session, if it has one.
    pub session: Option<SessionId>,
}

/// The result of applying one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The state's last zxid after the command.
    pub zxid: Zxid,
    /// The outcome to report to the caller.
    pub outcome: CommandOutcome,
    /// The changes, in the order in which watches receive them.
    pub changes: Vec<Change>,
    /// The session that the command ended, if any.
    pub ended_session: Option<SessionId>,
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandOutcome {
    /// The command was executed. The reply holds its result or error.
    Reply(WriteReply),
    /// The write number or request id was seen before. Holds the cached reply, or an error for a claim's write.
    Repeat(WriteReply),
    /// The write is a retry of one that was already executed. The client has acknowledged the original reply,
    /// so that reply is no longer cached. Skipped writes, whose replies the member has sent, have this outcome too.
    Forgotten,
    /// The write arrived before an earlier write of the same session, so it had no effect. The session's
    /// writes must be resent, starting at sequence number `expected`.
    Gap {
        /// The session's next write number.
        expected: WriteNumber,
    },
    /// The command was rejected before execution and had no effect. Typical errors are
    /// [`ErrorKind::SessionMoved`](crate::error::ErrorKind::SessionMoved), `SessionExpired`, and, for a
    /// request id, `OutcomeUnknown` or `Overloaded`.
    Stale(Error),
}

/// One session, as the server sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionView {
    /// The session id.
    pub session: SessionId,
    /// The member that the session is attached to.
    pub member: MemberId,
    /// How many times the session has been attached to a connection.
    pub epoch: AttachEpoch,
    /// The session timeout in milliseconds.
    pub timeout_ms: u32,
    /// The session's recorded [silence](crate::operations::command::Silence) in milliseconds.
    pub silent_ms: u32,
    /// The number of the session's last applied write.
    pub last_applied: WriteNumber,
    /// The number of ephemeral nodes that the session owns.
    pub ephemerals: u32,
    /// Whether the session was opened with [claims](crate::operations::command::Origin::Claim).
    pub has_claims: bool,
}

/// A TTL or container node, which the leader deletes when it expires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpirableNode {
    /// The path of the node.
    pub path: String,
    /// The transaction that created the node.
    pub czxid: Zxid,
    /// The transaction that last set the node's data.
    pub mzxid: Zxid,
    /// The transaction that last created or deleted a child.
    pub pzxid: Zxid,
    /// The condition under which the node expires.
    pub kind: Expirable,
    /// Whether the node has no children. Only a childless node can expire.
    pub childless: bool,
}

/// The condition under which a node expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expirable {
    /// The node expires when it has not changed for its TTL.
    Ttl {
        /// The time to live in milliseconds.
        ttl_ms: i64,
    },
    /// The node expires when it has no children.
    Container {
        /// Whether the node has ever had a child.
        ever_used: bool,
    },
    /// The node of a lock expires when it has had no children for a while.
    Lock,
}

/// Size statistics of the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The number of nodes, including the reserved ones.
    pub znodes: u64,
    /// The total size of all node data in bytes.
    pub data_bytes: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// The number of ephemeral nodes.
    pub ephemerals: u64,
    /// The size of the change log in bytes.
    pub change_log_bytes: u64,
    /// The number of changes in the change log.
    pub changes: u64,
    /// The number of request ids retained for deduplication.
    pub request_ids: u64,
    /// The total size in bytes of the retained request ids and their cached replies.
    pub request_table_bytes: u64,
}

/// A hash of the state's contents: equal states have equal digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub u128);
