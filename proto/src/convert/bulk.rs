//! Converts the types used for bulk imports to and from protobuf messages: bulk operations, and node images
//! (a node with all of its metadata).

use quorate_core::id::{SessionId, Timestamp, Zxid};
use quorate_core::operations::bulk::{BulkOperation, NodeImage, NodeKind};

use super::values::{acl_or_open, acl_to_wire, bytes16};
use super::{WireError, required};
use crate::v1;
use crate::v1::bulk_operation::Operation;
use crate::v1::node_image::Kind;

impl From<NodeImage> for v1::NodeImage {
    fn from(node: NodeImage) -> v1::NodeImage {
        v1::NodeImage {
            path: node.path,
            data: node.data,
            acl: acl_to_wire(node.acl),
            kind: match node.kind {
                NodeKind::Persistent => None,
                NodeKind::Ephemeral(owner) => Some(Kind::EphemeralOwner(owner.0)),
                NodeKind::Container => Some(Kind::Container(true)),
                NodeKind::Ttl(ttl_ms) => Some(Kind::TtlMs(ttl_ms)),
            },
            czxid: node.czxid.0,
            mzxid: node.mzxid.0,
            pzxid: node.pzxid.0,
            ctime_ms: node.ctime.0,
            mtime_ms: node.mtime.0,
            version: node.version,
            aversion: node.aversion,
            sequence: node.sequence,
        }
    }
}

impl TryFrom<v1::NodeImage> for NodeImage {
    type Error = WireError;

    fn try_from(node: v1::NodeImage) -> Result<NodeImage, WireError> {
        Ok(NodeImage {
            path: node.path,
            data: node.data,
            acl: acl_or_open(node.acl)?,
            kind: match node.kind {
                None | Some(Kind::Container(false) | Kind::EphemeralOwner(0)) => NodeKind::Persistent,
                Some(Kind::EphemeralOwner(owner)) => NodeKind::Ephemeral(SessionId(owner)),
                Some(Kind::Container(true)) => NodeKind::Container,
                Some(Kind::TtlMs(ttl_ms)) => NodeKind::Ttl(ttl_ms),
            },
            czxid: Zxid(node.czxid),
            mzxid: Zxid(node.mzxid),
            pzxid: Zxid(node.pzxid),
            ctime: Timestamp(node.ctime_ms),
            mtime: Timestamp(node.mtime_ms),
            version: node.version,
            aversion: node.aversion,
            sequence: node.sequence,
        })
    }
}

impl From<BulkOperation> for v1::BulkOperation {
    fn from(operation: BulkOperation) -> v1::BulkOperation {
        let (operation, updates_parent) = match operation {
            BulkOperation::Put { node, updates_parent } => (Operation::Put(node.into()), updates_parent),
            BulkOperation::Delete { path, updates_parent } => (Operation::Delete(path), updates_parent),
            BulkOperation::BeginImport { path } => (Operation::BeginImport(path), false),
            BulkOperation::EndImport { path } => (Operation::EndImport(path), false),
            BulkOperation::Replace { node } => (Operation::Replace(node.into()), false),
            BulkOperation::PutSession { session, password, timeout_ms } => {
                let (session_id, password) = (session.0, password.to_vec().into());
                (Operation::PutSession(v1::SessionImage { session_id, password, timeout_ms }), false)
            }
            BulkOperation::DeleteSession { session } => (Operation::DeleteSession(session.0), false),
            BulkOperation::Check { path, version } => {
                (Operation::Check(v1::BulkCheck { path, version }), false)
            }
        };
        v1::BulkOperation { operation: Some(operation), updates_parent }
    }
}

impl TryFrom<v1::BulkOperation> for BulkOperation {
    type Error = WireError;

    fn try_from(operation: v1::BulkOperation) -> Result<BulkOperation, WireError> {
        let updates_parent = operation.updates_parent;
        Ok(match required(operation.operation, "operations.operation")? {
            Operation::Put(node) => BulkOperation::Put { node: node.try_into()?, updates_parent },
            Operation::Delete(path) => BulkOperation::Delete { path, updates_parent },
            Operation::BeginImport(path) => BulkOperation::BeginImport { path },
            Operation::EndImport(path) => BulkOperation::EndImport { path },
            Operation::Replace(node) => BulkOperation::Replace { node: node.try_into()? },
            Operation::PutSession(session) => BulkOperation::PutSession {
                session: SessionId(session.session_id),
                password: bytes16(&session.password, "put_session.password")?,
                timeout_ms: session.timeout_ms,
            },
            Operation::DeleteSession(session) => BulkOperation::DeleteSession { session: SessionId(session) },
            Operation::Check(v1::BulkCheck { path, version }) => BulkOperation::Check { path, version },
        })
    }
}
