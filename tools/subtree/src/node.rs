//! A node as a source knows it, and the order of nodes.

use std::cmp::Ordering;

use quorate_core::access::acl::AclEntry;
use quorate_core::operations::bulk::{NodeImage, NodeKind};
use quorate_core::registry::check_secrets;
use quorate_core::tree::znode::LOCK_TTL_MS;

/// A node, and which parts of it are known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub image: NodeImage,
    /// False for an entry of a file that has no value.
    pub has_data: bool,
    /// False for an entry of a file that has no ACL.
    pub has_acl: bool,
    /// False if a container or a TTL node would look persistent. Ephemeral nodes are always recognized.
    pub has_kind: bool,
    /// Whether the versions, zxids, times and the sequence counter are known.
    pub has_counters: bool,
    /// Whether the caller may not read the node. Only its path is then known, and none of its descendants.
    pub is_denied: bool,
    /// The line at which a file describes the node.
    pub line: Option<u64>,
}

impl Node {
    /// Wraps a node that is known completely.
    pub fn exact(image: NodeImage) -> Node {
        Node { image, has_data: true, has_acl: true, has_kind: true, has_counters: true, ..Node::default() }
    }

    /// Wraps what a client can read of a node. A value of which it sees only a part counts as denied.
    pub fn without_kind(image: NodeImage) -> Node {
        let data = image.data.as_deref().unwrap_or_default();
        if !image.kind.is_ephemeral() && check_secrets::are_removed_from(&image.path, data) {
            return Node::denied(image.path);
        }
        Node { has_kind: false, ..Node::exact(image) }
    }

    /// Stands for a node that the caller may not read.
    pub fn denied(path: String) -> Node {
        Node { image: NodeImage { path, ..NodeImage::default() }, is_denied: true, ..Node::default() }
    }

    pub fn path(&self) -> &str {
        &self.image.path
    }

    pub(crate) fn is_ephemeral(&self) -> bool {
        self.image.kind.is_ephemeral()
    }
}

/// Returns the kind that gives a node the same lifetime although its versions start again. Only its versions
/// keep a lock's node from expiring once a client has set its data or ACL.
pub(crate) fn kind_without_versions(image: &NodeImage) -> NodeKind {
    match image.kind {
        NodeKind::Ttl(LOCK_TTL_MS) if (image.version, image.aversion) != (0, 0) => NodeKind::Persistent,
        kind => kind,
    }
}

/// Returns whether an ACL's password digests are masked. Servers replace them with `x` for callers without the
/// ADMIN permission.
pub fn is_masked(acl: &[AclEntry]) -> bool {
    acl.iter().any(|entry| entry.scheme == "digest" && entry.id.ends_with(":x"))
}

/// Compares paths in tree order: each node directly before its descendants, and siblings by name.
pub fn order(first: &str, second: &str) -> Ordering {
    let rank = |byte: u8| if byte == b'/' { 0 } else { byte };
    match first.bytes().zip(second.bytes()).find(|(first, second)| first != second) {
        Some((first, second)) => rank(first).cmp(&rank(second)),
        None => first.len().cmp(&second.len()),
    }
}
