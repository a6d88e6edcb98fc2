//! Results of writes and reads. The server and the SDK translate them to their protocols.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::acl::{AclEntry, Identity};
use crate::error::{Error, ErrorKind};
use crate::id::{AttachEpoch, SessionId, WriteNumber, Zxid};
use crate::kv::KvOutcome;
use crate::tree::znode::Stat;

/// The reply to a write. The state machine caches it, so that a retry of the write gets the same reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteReply {
    /// The zxid of the transaction. A retry returns the zxid of the original attempt.
    pub zxid: Zxid,
    /// The result of the write, or the error that rejected it.
    pub result: Result<WriteResult, Error>,
}

impl WriteReply {
    /// Returns why the write had no effect, or `None` if it succeeded.
    pub fn failure(&self) -> Option<ErrorKind> {
        match &self.result {
            Err(error) => Some(error.kind),
            Ok(WriteResult::Kv(Err(_))) => Some(ErrorKind::GuardFailed),
            Ok(_) => None,
        }
    }

    /// Returns the number of results: one per operation for a successful multi, otherwise 1.
    pub(crate) fn results(&self) -> u32 {
        match &self.result {
            Ok(WriteResult::Multi(results)) => u32::try_from(results.len()).unwrap_or(u32::MAX),
            _ => 1,
        }
    }
}

/// The result of a write that was executed. It may gain variants, because the stored state and the SDK have
/// [their own type](crate::codec::released).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteResult {
    /// A node was created.
    Created {
        /// The full path, including the sequence number of a sequential node.
        path: String,
        /// The Stat of the new node.
        stat: Stat,
    },
    /// A node was deleted.
    Deleted,
    /// A subtree was deleted.
    DeletedRecursive {
        /// The number of deleted nodes, including the subtree's root.
        count: u32,
    },
    /// Data was set.
    DataSet(Stat),
    /// The ACL was set.
    AclSet(Stat),
    /// A version check or another precondition (a guard) was met.
    Checked,
    /// The results of a multi, one per operation.
    Multi(Vec<WriteResult>),
    /// A session was opened.
    SessionOpened(Attachment),
    /// A session was attached to a new connection.
    Attached(Attachment),
    /// A session ended.
    SessionClosed,
    /// The operation succeeded and has no result.
    Done,
    /// A bulk write was applied.
    Bulk {
        /// Whether each operation was applied or skipped.
        applied: Vec<bool>,
    },
    /// A KV transaction was applied, or was rolled back because of conflicts.
    Kv(KvOutcome),
}

/// The session parameters returned when a session is opened or resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The session id.
    pub session: SessionId,
    /// The session's password. Any client that knows it can take over the session.
    pub password: [u8; 16],
    /// The negotiated session timeout in milliseconds.
    pub timeout_ms: u32,
    /// How many times the session has been attached to a connection, including this one. Commands that carry
    /// a lower epoch come from an earlier connection, and are rejected.
    pub epoch: AttachEpoch,
    /// The sequence number of the session's last applied write. When a client resumes the session, the server
    /// resends the replies up to this number that the client has not acknowledged.
    pub last_applied: WriteNumber,
}

/// The reply to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadReply {
    /// The last transaction that the member had applied when it served the read.
    pub zxid: Zxid,
    /// The result of the read, or the error that rejected it.
    pub result: Result<ReadResult, Error>,
}

/// The result of a successful read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    /// A node's data and Stat.
    Data {
        /// The node's data. `None` is null, which differs from empty data.
        data: Option<Bytes>,
        /// The node's Stat.
        stat: Stat,
    },
    /// The node exists.
    Exists(Stat),
    /// The node's ACL. Password hashes are masked for callers without ADMIN.
    Acl {
        /// The ACL entries.
        acl: Vec<AclEntry>,
        /// The node's Stat.
        stat: Stat,
    },
    /// One page of a node's children, in name order.
    Children {
        /// The children on this page.
        children: Vec<Child>,
        /// The parent's Stat.
        stat: Stat,
        /// Whether more children follow. To get them, list again with `after` set to the last name.
        more: bool,
    },
    /// Paths of ephemeral nodes.
    Ephemerals(Vec<String>),
    /// The number of descendants of a node.
    Count(u64),
    /// The results of a multi-read, one per read.
    Multi(Vec<Result<ReadResult, Error>>),
    /// The caller's identities.
    Identities(Vec<Identity>),
    /// A sync completed. Echoes the path of the request.
    Synced(String),
    /// A watch was added, removed or checked.
    Watch,
    /// The sessions of the cluster.
    Sessions(Vec<SessionInfo>),
}

impl ReadResult {
    /// Returns the data and the Stat in the result of a `Get`.
    pub fn into_node(self) -> Result<(Option<Bytes>, Stat), Error> {
        let ReadResult::Data { data, stat } = self else { return Err(self.unexpected()) };
        Ok((data, stat))
    }

    /// Returns the entries in the result of a `GetAcl`.
    pub fn into_acl(self) -> Result<Vec<AclEntry>, Error> {
        let ReadResult::Acl { acl, .. } = self else { return Err(self.unexpected()) };
        Ok(acl)
    }

    /// Returns the error for a result that does not match its request, which is a bug in the server.
    pub fn unexpected(&self) -> Error {
        Error::new(ErrorKind::Internal, format!("unexpected result of a read: {self:?}"))
    }
}

/// Returns the children in the result of a list. A missing node has none.
pub fn children_or_empty(result: Result<ReadResult, Error>) -> Result<Vec<Child>, Error> {
    match result {
        Ok(ReadResult::Children { children, .. }) => Ok(children),
        Ok(other) => Err(other.unexpected()),
        Err(error) if error.kind == ErrorKind::NoNode => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// One child in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Child {
    /// The child's name, without the parent's path.
    pub name: String,
    /// The child's Stat, if requested.
    pub stat: Option<Stat>,
    /// The child's data. `None` if it was not requested or is null.
    pub data: Option<Bytes>,
}

/// A session as shown to operators, without its password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    /// The session id.
    pub session: SessionId,
    /// The member that the session is attached to.
    pub member: crate::id::MemberId,
    /// How many times the session has been attached to a connection.
    pub epoch: AttachEpoch,
    /// The session timeout in milliseconds.
    pub timeout_ms: u32,
    /// The number of ephemeral nodes that the session owns.
    pub ephemerals: u32,
}
