//! Commands: the writes that Raft log entries carry to the state machine.
//!
//! The member that receives a write request turns it into a [`Command`]. The leader batches commands into a
//! log entry, and adds an [`EntryHeader`]. Invariants:
//! - The result of applying a command depends only on the state, the entry header and the command.
//! - The postcard encoding of a command is stored on disk (docs/internals/formats.md), so enum variants may be appended
//!   but never reordered.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::acl::{AclEntry, Identity};
use crate::cluster::Boot;
use crate::cluster::settings::Setting;
use crate::error::Error;
use crate::id::{AttachEpoch, MemberId, SessionId, Timestamp, WriteNumber, Zxid};
use crate::kv::KvTransaction;
use crate::kv::session::KvSessionOptions;
use crate::operations::bulk::BulkWrite;
use crate::tree::znode::CreateMode;

/// The header of a log entry: the time and randomness that the leader supplies for the entry's commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryHeader {
    /// The leader's wall clock. The state's time advances to this value, and never moves backwards.
    pub time: Timestamp,
    /// Random bytes from the leader's CSPRNG. Session passwords are derived from them.
    pub entropy: [u8; 16],
}

/// One write, as stored in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The source of the command. The response is sent back to this source.
    pub origin: Origin,
    /// The caller's identities, in the order in which the connection acquired them. Consecutive commands
    /// of one caller share the list.
    pub identities: Arc<[Identity]>,
    /// The operation to apply.
    pub operation: Operation,
}

/// The source of a command. It determines how retries are detected and where the response goes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// A write that a client sent within a session. The member that the client is connected to sends the
    /// response.
    Session {
        /// The session id.
        session: SessionId,
        /// Identifies the connection that sent the write. The epoch increases each time the session
        /// reconnects, and the state machine rejects writes from an earlier connection.
        epoch: AttachEpoch,
        /// The write's sequence number within the session. The state machine rejects a write that skips a
        /// number, and returns the cached reply if a number is repeated.
        number: WriteNumber,
        /// The highest write number up to which the client has received all replies. The state machine may
        /// drop those replies from its cache.
        acknowledged: WriteNumber,
    },
    /// A write without a session. The member that received the write uses `ticket` to deliver the result to
    /// the waiting caller.
    Call {
        /// The member that waits for the result.
        member: MemberId,
        /// The id that the waiting member assigned to the call. It is unique across that member's restarts.
        ticket: u64,
        /// An optional idempotency key. Retries with the same key take effect only once, as long as they
        /// arrive within the deduplication window.
        request: Option<RequestId>,
    },
    /// A command that the cluster issues itself, such as a session expiry. These operations are idempotent,
    /// so applying a duplicate has no effect.
    Internal,
    /// A write that a member makes in a session, for a lock, node or registration that the client has claimed. It takes
    /// none of the client's write numbers. Since cluster version 8.
    Claim {
        /// The session id.
        session: SessionId,
        /// The connection that has the claim. The write is rejected once the session has another.
        epoch: AttachEpoch,
        /// The member that waits for the result.
        member: MemberId,
        /// The id that the member assigned to the write. A write takes effect only if its ticket is the highest of its
        /// epoch so far, so the member can propose it again.
        ticket: u64,
    },
}

impl Origin {
    /// Returns the session in which the command runs.
    pub fn session(&self) -> Option<SessionId> {
        match self {
            Origin::Session { session, .. } | Origin::Claim { session, .. } => Some(*session),
            Origin::Call { .. } | Origin::Internal => None,
        }
    }
}

/// An idempotency key that lets a write without a session be retried safely.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestId {
    /// When the client first sent the request. An id older than the deduplication window is rejected with
    /// `OutcomeUnknown`.
    pub issued: Timestamp,
    /// A value that distinguishes this request from all others with the same `issued` time.
    pub nonce: [u8; 16],
}

/// The operation that a command performs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// Create a node.
    Create(Create),
    /// Delete a childless node.
    Delete {
        /// The path of the node.
        path: String,
        /// The expected version; −1 matches any version.
        version: i32,
    },
    /// Delete a node and everything below it, in one transaction.
    DeleteRecursive {
        /// The root of the subtree to delete.
        path: String,
        /// The expected version of the subtree's root; −1 matches any version.
        version: i32,
        /// The maximum number of nodes to delete. A larger subtree is rejected with `TooLarge`.
        limit: u32,
    },
    /// Set a node's data.
    SetData {
        /// The path of the node.
        path: String,
        /// The node's data. `None` is null, which differs from empty data.
        data: Option<Bytes>,
        /// The expected version; −1 matches any version.
        version: i32,
    },
    /// Set a node's ACL.
    SetAcl {
        /// The path of the node.
        path: String,
        /// The new ACL.
        acl: Vec<AclEntry>,
        /// The expected *ACL* version; −1 matches any version.
        version: i32,
    },
    /// Apply several operations atomically, under one zxid.
    Multi(Vec<MultiOperation>),
    /// A placeholder for a write that was rejected before it was proposed to Raft. A session's writes must
    /// reach the state machine with consecutive sequence numbers, so the placeholder is logged to use up the
    /// rejected write's number.
    Rejected(Error),
    /// Open a session. Valid only in a command whose origin is [`Origin::Call`].
    OpenSession {
        /// The negotiated session timeout in milliseconds.
        timeout_ms: u32,
        /// The member that the session is attached to.
        member: MemberId,
    },
    /// Attach an existing session to a new connection. Valid only in a command whose origin is
    /// [`Origin::Call`].
    Attach {
        /// The session id.
        session: SessionId,
        /// The session's password. The attach fails if it does not match.
        password: [u8; 16],
        /// The member that the session is attached to from now on.
        member: MemberId,
        /// The session timeout in milliseconds, as negotiated on the new connection.
        timeout_ms: u32,
    },
    /// End a session and delete all its ephemeral nodes under one zxid.
    CloseSession {
        /// The session id.
        session: SessionId,
        /// Why the session ends. An expiry is ignored if the client has reconnected since the leader decided
        /// to expire the session.
        reason: CloseReason,
    },
    /// Delete a TTL or container node, unless it has changed since the leader found it expired.
    ExpireNode {
        /// The path of the node.
        path: String,
        /// The node's czxid when the leader found it expired.
        czxid: Zxid,
        /// The node's mzxid when the leader found it expired.
        mzxid: Zxid,
        /// The node's pzxid when the leader found it expired.
        pzxid: Zxid,
    },
    /// Change a replicated setting.
    Set(Setting),
    /// Publish the membership at /zookeeper/config.
    PublishConfig {
        /// The membership as text, which becomes the data of `/zookeeper/config`.
        text: Bytes,
    },
    /// A no-op that makes every member record a digest (hash) of its state at the same log index. The digests
    /// are then compared to detect divergence.
    DigestMark,
    /// Raise the [cluster version](crate::cluster::version). The encoding of this variant must never change, so that an
    /// older member can report which release it needs.
    Upgrade {
        /// The new cluster version. The command is a no-op if the cluster is already at this version.
        cluster_version: u32,
        /// The release that introduced the version.
        release: String,
        /// The cluster's id.
        cluster: u128,
    },
    /// Record that a member has booted. Since cluster version 2.
    Started {
        /// The member id.
        member: MemberId,
        /// The boot counter and the random id of this boot.
        start: Boot,
    },
    /// Write nodes together with their metadata. Since cluster version 3.
    Bulk(BulkWrite),
    /// Read and write keys of the KV store. Since cluster version 4.
    Kv(KvTransaction),
    /// Open a session of Consul's API. Since cluster version 4.
    OpenKvSession {
        /// The member that received the request.
        member: MemberId,
        /// The client's choices.
        options: Box<KvSessionOptions>,
    },
    /// Record how long sessions have been silent, so that the next leader continues their timers. Since cluster
    /// version 6.
    RecordSilence(Vec<Silence>),
    /// Charge a session to the caller's team, after a login within the session. Since cluster version 6.
    ChargeSession {
        /// The session.
        session: SessionId,
    },
    /// Fail a write that its member has found to be denied. Since cluster version 6.
    Denied {
        /// The write's operations, without their values.
        operations: Vec<MultiOperation>,
        /// The denial. It names an operation if the write was a transaction.
        error: Error,
    },
    /// Like [`Operation::OpenSession`], for a session with [claims](Origin::Claim). It counts against its team's budget
    /// only while it has an ephemeral node. Since cluster version 8.
    OpenSessionWithClaims {
        /// The negotiated session timeout in milliseconds.
        timeout_ms: u32,
        /// The member that the session is attached to.
        member: MemberId,
    },
    /// Use up the numbers of consecutive writes that a member has rejected outside the log, starting with the origin's
    /// number. Takes no zxid. Since cluster version 8.
    SkipWrites {
        /// The number of the last rejected write.
        through: WriteNumber,
        /// The reply for a client that reconnects without having received it.
        error: Error,
    },
}

/// The time for which working leaders have received no heartbeat of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// The session id.
    pub session: SessionId,
    /// The connection that was silent. The record is ignored if the session has reconnected since.
    pub epoch: AttachEpoch,
    /// The time in milliseconds. Zero withdraws an earlier record.
    pub silent_ms: u32,
}

/// Why a session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseReason {
    /// The client closed the session on its own connection ([`Origin::Session`]).
    ByOwner,
    /// A caller that knows the session's password closed it ([`Origin::Call`]).
    ByPassword([u8; 16]),
    /// The leader received no heartbeat for a full session timeout.
    Expired {
        /// Identifies the connection that the session had when it timed out. If the session has reconnected
        /// since, its epoch is higher and the state machine ignores the expiry.
        epoch: AttachEpoch,
    },
    /// An operator closed the session.
    ByOperator,
    /// The client logged in as a member of a team that may have no more sessions. Since cluster version 6.
    OverBudget,
}

/// A node to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Create {
    /// The path of the new node, or the path prefix for a sequential node.
    pub path: String,
    /// The node's data. `None` is null, which differs from empty data.
    pub data: Option<Bytes>,
    /// The ACL of the new node.
    pub acl: Vec<AclEntry>,
    /// The kind of node: persistent, ephemeral, sequential and so on.
    pub mode: CreateMode,
}

/// One operation of a multi.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MultiOperation {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// Create a node, like [`Operation::Create`].
    Create(Create),
    /// Delete a childless node, like [`Operation::Delete`].
    Delete {
        /// The path of the node.
        path: String,
        /// The expected version; −1 matches any version.
        version: i32,
    },
    /// Set a node's data, like [`Operation::SetData`].
    SetData {
        /// The path of the node.
        path: String,
        /// The node's data. `None` is null, which differs from empty data.
        data: Option<Bytes>,
        /// The expected version; −1 matches any version.
        version: i32,
    },
    /// Check that the node exists and has the expected version.
    Check {
        /// The path of the node.
        path: String,
        /// The expected version; −1 matches any version.
        version: i32,
    },
    /// Check a condition that ZooKeeper's `check` cannot express.
    Guard(Guard),
}

/// The name prefix of a lock's contenders, which are the child nodes that clients create to queue for the
/// lock. A sequence number follows the prefix, so sorting by name gives the queue order. A child that is not
/// a contender can hold the lock only if the lock has no contenders.
pub const CONTENDER: &str = "lock-";

/// Returns whether a child of a lock node is a contender, based on its name.
pub fn is_contender(name: &str) -> bool {
    name.strip_prefix(CONTENDER).is_some_and(|number| !number.is_empty())
}

/// The strings that precede the sequence number in a contender's name, for the known lock recipes. Quorate,
/// Curator and go-zookeeper use `lock-`. The other markers come from kazoo's lock and from the read-write
/// locks of kazoo and Curator.
const CONTENDER_MARKERS: [&str; 5] = ["lock-", "__lock__", "__rlock__", "__READ__", "__WRIT__"];

impl MultiOperation {
    /// Returns the operation that creates a node with the open ACL.
    pub fn create(path: String, data: Option<Bytes>, mode: CreateMode) -> MultiOperation {
        MultiOperation::Create(Create { path, data, acl: AclEntry::open(), mode })
    }

    /// Returns the path of the node that the operation changes or checks.
    pub fn path_mut(&mut self) -> &mut String {
        match self {
            MultiOperation::Create(Create { path, .. })
            | MultiOperation::SetData { path, .. }
            | MultiOperation::Delete { path, .. }
            | MultiOperation::Check { path, .. }
            | MultiOperation::Guard(
                Guard::Lock { path, .. }
                | Guard::Modified { path, .. }
                | Guard::Created { path, .. }
                | Guard::Absent { path },
            ) => path,
        }
    }
}

/// Returns a contender's position in the lock queue, or `None` if `name` is not a contender of any known
/// recipe. All recipes use sequential nodes, so the sequence number orders contenders across recipes.
pub fn queue_number(name: &str) -> Option<u32> {
    let maker = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let is_known = |maker: &str| CONTENDER_MARKERS.iter().any(|known| maker.ends_with(known));
    // After 2³¹ creates the sequence number wraps to negative and keeps increasing, as in ZooKeeper.
    let (maker, sign) = match maker.strip_suffix('-') {
        Some(shorter) if is_known(shorter) => (shorter, -1),
        _ => (maker, 1),
    };
    let digits = name[maker.len()..].trim_start_matches('-');
    let number = i32::try_from(sign * digits.parse::<i64>().ok()?).ok()?;
    is_known(maker).then_some(number.cast_unsigned())
}

/// A precondition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Guard {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// The lock at `path` is currently held with the given fencing token. That is, `token` is the zxid that
    /// created the holder's node.
    ///
    /// A client queues for the lock by creating a sequential child of `path`, called a
    /// [contender](queue_number). The first contender holds the lock. If there is no contender, the holder is
    /// the first child in name order. Before cluster version 3, only names that start with [`CONTENDER`]
    /// count as contenders.
    Lock {
        /// The path of the lock node, which is the parent of the contenders.
        path: String,
        /// The fencing token: the zxid that created the holder's contender node.
        token: Zxid,
    },
    /// The node exists, and its data was last set by the transaction `zxid`.
    Modified {
        /// The path of the node.
        path: String,
        /// The expected mzxid.
        zxid: Zxid,
    },
    /// The node exists, and was created by the transaction `zxid`.
    Created {
        /// The path of the node.
        path: String,
        /// The expected czxid.
        zxid: Zxid,
    },
    /// The node does not exist.
    Absent {
        /// The path of the node.
        path: String,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contenders_of_all_recipes_are_in_one_queue() {
        let names = [
            "lock-0000000003",
            "_c_5f2b-lock-0000000004",
            "3ce1__lock__0000000005",
            "3ce1__rlock__0000000006",
            "_c_5f2b-__WRIT__0000000007",
            "lock-2147483647",
            "lock--2147483648",
            "3ce1__lock__-2147483647",
        ];
        let numbers: Vec<u32> = names.iter().filter_map(|name| queue_number(name)).collect();
        assert_eq!(numbers.len(), names.len());
        assert!(numbers.is_sorted(), "{numbers:?}");
        for other in ["lock-", "lock", "clock-7x", "config", "0000000003", "lock-99999999999"] {
            assert_eq!(queue_number(other), None, "{other}");
        }
    }

    /// Checks the example in docs/internals/formats.md.
    #[test]
    fn the_encoding_matches_the_documented_bytes() {
        let operation = Operation::Delete { path: "/a".into(), version: -1 };
        let command = Command { origin: Origin::Internal, identities: [].into(), operation };
        let mut encoded = Vec::new();
        command.encode(&mut encoded);
        assert_eq!(encoded, [2, 0, 1, 2, b'/', b'a', 1]);
        assert_eq!(Command::decode(&encoded), Ok(command));
        encoded.push(0);
        assert!(Command::decode(&encoded).is_err());
    }

    #[test]
    fn oversized_lengths_are_rejected_before_allocating() {
        // Internal origin, no identities, and a multi that claims 2^32 - 1 operations but has none.
        assert!(Command::decode(&[2, 0, 5, 0xff, 0xff, 0xff, 0xff, 0x0f]).is_err());
        // Internal origin, no identities, and a delete whose path claims 2^32 - 1 bytes.
        assert!(Command::decode(&[2, 0, 1, 0xff, 0xff, 0xff, 0xff, 0x0f, b'/']).is_err());
        // Internal origin, and a list that claims 2^60 identities.
        assert!(Command::decode(&[2, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x10]).is_err());
    }
}
