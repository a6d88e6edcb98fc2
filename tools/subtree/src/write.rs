//! One planned write, and the operations that make it: bulk operations, or those of an ordinary client.
//!
//! The target may have changed since it was read. So each write has preconditions, which fail if a session has
//! taken the node or its key meanwhile.

use quorate_core::access::acl::AclEntry;
use quorate_core::kv::layout::{LOCK, META};
use quorate_core::operations::bulk::{BulkOperation, NodeImage, NodeKind};
use quorate_core::operations::command::{Create, Guard, MultiOperation};
use quorate_core::tree::path::join;
use quorate_core::tree::znode::CreateMode;

use crate::consul::{is_key, key_with};
use crate::node::kind_without_versions;

/// An upper bound in bytes on the encoded size of an operation, without its path, data and ACL.
const OPERATION_BYTES: usize = 128;

#[derive(Clone, Debug)]
pub(crate) enum Edit {
    Create(NodeImage),
    Update { node: NodeImage, live: NodeImage },
    Delete(NodeImage),
}

#[derive(Clone, Debug)]
pub(crate) struct Write {
    pub edit: Edit,
    /// Whether a bulk write advances the parent's counters, as an ordinary write does.
    pub updates_parent: bool,
    /// For a write of `%meta`, its key with a new version, so that the key's `ModifyIndex` rises.
    pub key: Option<NodeImage>,
    /// The ACL that protects the node while an ordinary client replaces both its data and its ACL.
    pub interim_acl: Option<Vec<AclEntry>>,
    /// Whether the write can be tried alone, or after the creation of its ancestors.
    pub is_independent: bool,
}

impl Write {
    pub fn new(edit: Edit) -> Write {
        Write { edit, updates_parent: false, key: None, interim_acl: None, is_independent: false }
    }

    pub fn node(&self) -> &NodeImage {
        let (Edit::Create(node) | Edit::Update { node, .. } | Edit::Delete(node)) = &self.edit;
        node
    }

    /// Returns the node as it was read in the target.
    pub fn live(&self) -> Option<&NodeImage> {
        match &self.edit {
            Edit::Create(_) => None,
            Edit::Update { live, .. } | Edit::Delete(live) => Some(live),
        }
    }

    /// Returns upper bounds on the number of operations and on their encoded size in bytes.
    pub fn size(&self) -> (usize, usize) {
        let count = match &self.edit {
            _ if self.lock().is_some() => 4,
            Edit::Create(_) => 1,
            Edit::Update { .. } | Edit::Delete(_) => 2,
        };
        let contents = |node: &NodeImage| {
            let acl: usize = node.acl.iter().map(|entry| 16 + entry.scheme.len() + entry.id.len()).sum();
            acl + node.data.as_ref().map_or(0, |data| data.len())
        };
        let node = self.node();
        (
            count,
            count * (OPERATION_BYTES + node.path.len())
                + contents(node)
                + self.key.as_ref().map_or(0, contents),
        )
    }

    /// Returns the path of the node that shows whether the written key is held.
    fn lock(&self) -> Option<String> {
        let path = &self.node().path;
        key_with(path, META).or(is_key(path).then_some(path)).map(|key| join(key, LOCK))
    }

    fn is_meta(&self) -> bool {
        key_with(&self.node().path, META).is_some()
    }

    /// Returns the bulk operation that changes the node.
    pub fn bulk_operation(&self) -> BulkOperation {
        let updates_parent = self.updates_parent;
        match &self.edit {
            Edit::Delete(live) => BulkOperation::Delete { path: live.path.clone(), updates_parent },
            _ => BulkOperation::Put { node: self.node().clone(), updates_parent },
        }
    }

    /// Returns the bulk operations, with their preconditions. The cluster itself skips ephemeral nodes.
    pub fn bulk_operations(&self) -> Vec<BulkOperation> {
        let unlocked = self.lock().map(|path| BulkOperation::Check { path, version: None });
        let (path, version) = (&self.node().path, self.live().map(|live| live.version));
        let unchanged = self.is_meta().then(|| BulkOperation::Check { path: path.clone(), version });
        let key = self.key.clone().map(|node| BulkOperation::Put { node, updates_parent: false });
        [unlocked, unchanged, Some(self.bulk_operation()), key].into_iter().flatten().collect()
    }

    /// Returns the operations of an ordinary transaction, with their preconditions. They cannot set the ACL of an
    /// existing node.
    pub fn operations(&self) -> Vec<MultiOperation> {
        let NodeImage { path, data, acl, .. } = self.node().clone();
        let version = self.live().filter(|_| self.is_meta()).map_or(-1, |live| live.version);
        let own = match &self.edit {
            Edit::Create(node) => MultiOperation::Create(Create { path, data, acl, mode: mode_of(node) }),
            Edit::Update { live, .. } if live.data == data => return Vec::new(),
            Edit::Update { .. } => MultiOperation::SetData { path, data, version },
            Edit::Delete(_) => MultiOperation::Delete { path, version },
        };
        let unlocked = self.lock().map(|path| Guard::Absent { path });
        let is_same = self.live().map(|live| Guard::Created { path: live.path.clone(), zxid: live.czxid });
        let key = self.key.clone().map(|key| MultiOperation::SetData {
            path: key.path,
            data: key.data,
            version: -1,
        });
        unlocked.into_iter().chain(is_same).map(MultiOperation::Guard).chain([own]).chain(key).collect()
    }
}

fn mode_of(node: &NodeImage) -> CreateMode {
    match kind_without_versions(node) {
        NodeKind::Container => CreateMode::Container,
        NodeKind::Ttl(ttl_ms) => CreateMode::Ttl { ttl_ms },
        NodeKind::Persistent | NodeKind::Ephemeral(_) => CreateMode::Persistent,
    }
}
