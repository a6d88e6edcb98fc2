//! The changes that a transaction makes, and the events that watchers receive.
//!
//! Applying a transaction produces an ordered list of [`Change`]s, which [`crate::watches`] turns into
//! [`WatchEvent`]s. The state machine keeps the most recent changes, so that a client that reconnects can
//! receive the events that it missed.

use std::sync::Arc;

use bytes::Bytes;

use crate::access::acl::AclEntry;
use crate::id::Position;
use crate::operations::request::WatchId;
use crate::tree::znode::Stat;

/// The kind of change to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ChangeKind {
    /// The node was created.
    Created,
    /// The node was deleted.
    Deleted,
    /// The node's data was set.
    DataChanged,
}

/// A change to one node, as recorded in the change log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The transaction's zxid and the index of this change within the transaction.
    pub position: Position,
    /// The kind of change.
    pub kind: ChangeKind,
    /// The path of the node.
    pub path: Arc<str>,
    /// The node's Stat after the change, or before it for a deletion.
    pub stat: Stat,
    /// The node's data after the change. Data that is too large for the change log is omitted.
    pub value: Value,
    /// The node's ACL at the time of the change. Only clients with READ receive the event.
    pub acl: Arc<[AclEntry]>,
    /// The ACL of the node's parent. Only clients with READ on the parent receive the `NodeChildrenChanged`
    /// event.
    pub parent_acl: Arc<[AclEntry]>,
}

/// The node data carried by an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// The data is included. `None` is null, which differs from empty data.
    Kept(Option<Bytes>),
    /// The data is not included, for example because it is too large. Read the node to get it.
    NotKept,
}

/// The four event types of ZooKeeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EventKind {
    /// The node was created.
    NodeCreated,
    /// The node was deleted.
    NodeDeleted,
    /// The node's data was set.
    NodeDataChanged,
    /// A child of the node was created or deleted.
    NodeChildrenChanged,
}

/// The contents of an event, shared by all connections that receive it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBody {
    /// The transaction's zxid and the index of the change within the transaction.
    pub position: Position,
    /// The event type.
    pub kind: EventKind,
    /// The path of the affected node. For `NodeChildrenChanged`, this is the parent.
    pub path: Arc<str>,
    /// The Stat of the changed node. For `NodeChildrenChanged`, this is the *child's* Stat.
    pub stat: Stat,
    /// The changed node's data.
    pub value: Value,
}

/// An event for one connection. It is sent once, even if several of the connection's watches match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// The contents of the event.
    pub body: Arc<EventBody>,
    /// Whether any matching watch requested the node's data. If none did, frontends omit the data from the
    /// event.
    pub with_value: bool,
    /// The connection's watches that matched, sorted.
    pub watches: Vec<WatchId>,
    /// Whether the change is known to be the last of its transaction.
    pub is_last_change: bool,
}
