//! An in-memory copy of ZooKeeper's nodes and sessions, with the digest (checksum) that ZooKeeper would
//! compute for the nodes.
//!
//! Changes are applied without checks, because they may be replayed over a fuzzy snapshot: one that was
//! written while the tree changed, and already contains some of them. The tree is consistent again once all
//! transactions that ran while the snapshot was written have been replayed.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_core::id::{SessionId, Timestamp, Zxid};
use quorate_core::operations::bulk::{NodeImage, NodeKind};
use quorate_core::tree::path::{self, CONFIG_PATH};

use crate::transaction::Change;

/// The version of ZooKeeper's digest that [`Tree`] computes.
pub const DIGEST_VERSION: i32 = 2;
/// The special `ephemeralOwner` value with which ZooKeeper marks a container node.
pub const CONTAINER_OWNER: u64 = 1 << 63;
/// The high bits of `ephemeralOwner` with which ZooKeeper marks a TTL node. The bits in [`TTL_BITS`] hold the
/// TTL.
pub const TTL_OWNER: u64 = 0xff << 56;
const TTL_BITS: u64 = (1 << 40) - 1;

/// A node as ZooKeeper stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub data: Option<Bytes>,
    pub acl: Arc<[AclEntry]>,
    pub czxid: u64,
    pub mzxid: u64,
    pub pzxid: u64,
    pub ctime: i64,
    pub mtime: i64,
    pub version: i32,
    pub aversion: i32,
    /// The number of children ever created.
    pub sequence: i32,
    /// ZooKeeper's `ephemeralOwner`: the session id for an ephemeral node, a special value for a container or
    /// TTL node, and 0 otherwise.
    pub owner: u64,
}

/// A reference to a node of a [`Tree`], with its path and kind. The tree returns entries only for the nodes
/// to import, which excludes ephemeral nodes whose session no longer exists.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    pub path: &'a str,
    node: &'a Node,
    pub kind: NodeKind,
}

impl Node {
    /// Converts a node of Quorate. The inverse of [`Entry::image`].
    pub fn of(image: &NodeImage) -> Node {
        Node {
            data: image.data.clone(),
            acl: image.acl.as_slice().into(),
            czxid: image.czxid.0,
            mzxid: image.mzxid.0,
            pzxid: image.pzxid.0,
            ctime: image.ctime.0,
            mtime: image.mtime.0,
            version: image.version,
            aversion: image.aversion,
            sequence: image.sequence,
            owner: match image.kind {
                NodeKind::Persistent => 0,
                NodeKind::Ephemeral(session) => session.0,
                NodeKind::Container => CONTAINER_OWNER,
                NodeKind::Ttl(ttl_ms) => TTL_OWNER | ttl_ms.cast_unsigned(),
            },
        }
    }

    /// Returns what the node at `path` adds to the tree's digest.
    pub fn digest(&self, path: &str) -> u64 {
        Digests::of(path, self).0
    }
}

impl Entry<'_> {
    pub fn acl(&self) -> &[AclEntry] {
        &self.node.acl
    }

    /// Returns the node in the form in which Quorate imports it.
    pub fn image(self) -> NodeImage {
        let Entry { path, node, kind } = self;
        NodeImage {
            kind,
            path: path.into(),
            data: node.data.clone(),
            acl: node.acl.to_vec(),
            czxid: Zxid(node.czxid),
            mzxid: Zxid(node.mzxid),
            pzxid: Zxid(node.pzxid),
            ctime: Timestamp(node.ctime),
            mtime: Timestamp(node.mtime),
            version: node.version,
            aversion: node.aversion,
            sequence: node.sequence,
        }
    }
}

/// The paths and session ids that were created, changed or deleted since the last `Tree::take_dirty` call.
#[derive(Debug, Default)]
pub struct Dirty {
    pub paths: BTreeSet<String>,
    pub sessions: BTreeSet<u64>,
}

/// ZooKeeper's replicated state.
#[derive(Debug, Default)]
pub struct Tree {
    /// The nodes by path. Sorting by path puts every parent before its children.
    nodes: BTreeMap<Box<str>, Node>,
    /// The timeout of each session, in milliseconds.
    sessions: BTreeMap<u64, u32>,
    paths_by_owner: BTreeMap<u64, BTreeSet<String>>,
    acls: HashSet<Arc<[AclEntry]>>,
    digests: Digests,
    /// The nodes and sessions changed since the last `take_dirty` call. `None` before the first call.
    dirty: Option<Dirty>,
    /// The ACL of `/zookeeper/config`, which is not among the nodes.
    pub config_acl: Option<Arc<[AclEntry]>>,
    /// Whether owners may also mark TTL nodes as in ZooKeeper 3.5.3 (`emulate353TTLNodes`).
    pub has_legacy_ttls: bool,
}

impl Tree {
    /// Returns the tree of a new ensemble.
    pub fn initial() -> Tree {
        let mut tree = Tree::default();
        let node = Node { data: Some(Bytes::new()), acl: AclEntry::open().into(), ..Node::default() };
        for path in ["/", "/zookeeper", "/zookeeper/quota"] {
            tree.insert(path, node.clone());
        }
        tree
    }

    /// Returns all nodes that are not [orphaned](Tree::orphans), sorted by path.
    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.nodes.iter().filter_map(|(path, node)| Some(Entry { path, node, kind: self.kind(node.owner)? }))
    }

    /// Returns the node at `path`, unless it is [orphaned](Tree::orphans).
    pub fn entry(&self, path: &str) -> Option<Entry<'_>> {
        let (path, node) = self.nodes.get_key_value(path)?;
        Some(Entry { path, node, kind: self.kind(node.owner)? })
    }

    /// Returns the descendants of `top`, which must not be the root.
    pub fn below<'a>(&'a self, top: &str) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        // `0` follows `/` in ASCII.
        let paths = format!("{top}/").into_boxed_str()..format!("{top}0").into_boxed_str();
        self.nodes.range(paths).filter_map(|(path, _)| self.entry(path))
    }

    /// Returns the number of a session's ephemeral nodes.
    pub fn owned_count(&self, session: u64) -> usize {
        self.paths_by_owner.get(&session).map_or(0, BTreeSet::len)
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the timeout in milliseconds of each session.
    pub fn sessions(&self) -> &BTreeMap<u64, u32> {
        &self.sessions
    }

    /// Returns the ephemeral nodes whose session does not exist. ZooKeeper deletes them when it restarts.
    pub fn orphans(&self) -> impl Iterator<Item = &str> {
        let orphaned = self.paths_by_owner.iter().filter(|(owner, _)| self.kind(**owner).is_none());
        orphaned.flat_map(|(_, paths)| paths).map(String::as_str)
    }

    /// Returns the digest that a ZooKeeper server with a UTF-8 locale computes.
    pub fn digest(&self) -> u64 {
        self.digests.utf8
    }

    /// Returns whether `digest` matches this tree. ZooKeeper's digest depends on the server's character set,
    /// so both the UTF-8 and the ASCII variant are accepted.
    pub fn has_digest(&self, digest: u64) -> bool {
        digest == self.digests.utf8 || digest == self.digests.ascii
    }

    /// Returns the nodes and sessions that have changed since the previous call. The first call turns change
    /// tracking on, and returns `None`.
    pub fn take_dirty(&mut self) -> Option<Dirty> {
        self.dirty.replace(Dirty::default())
    }

    pub fn open_session(&mut self, session: u64, timeout_ms: u32) {
        self.sessions.insert(session, timeout_ms);
        self.mark_session(session);
    }

    /// Adds a node, or replaces the node at `path`.
    pub fn insert(&mut self, path: &str, node: Node) {
        let owner = node.owner;
        self.digests.add(path, &node);
        if let Some(replaced) = self.nodes.insert(path.into(), node) {
            self.forget(path, &replaced);
        }
        if owner != 0 && owner != CONTAINER_OWNER {
            self.paths_by_owner.entry(owner).or_default().insert(path.into());
        }
        self.mark(path);
    }

    /// Applies one change of the transaction `zxid`.
    pub fn apply(&mut self, change: Change, zxid: u64, time: i64) {
        match change {
            Change::Create { path, data, acl, owner, parent_sequence } => {
                let has_parent = self.update(path::parent(&path), |parent| {
                    let sequence = parent_sequence.unwrap_or(parent.sequence.wrapping_add(1));
                    if sequence > parent.sequence {
                        (parent.sequence, parent.pzxid) = (sequence, zxid);
                    }
                });
                // A node from a fuzzy snapshot is replaced, because all its later changes are replayed too.
                if has_parent {
                    let acl = self.intern(acl);
                    let (czxid, mzxid, pzxid, ctime, mtime) = (zxid, zxid, zxid, time, time);
                    let node =
                        Node { data, acl, czxid, mzxid, pzxid, ctime, mtime, owner, ..Node::default() };
                    self.insert(&path, node);
                }
            }
            Change::Delete { path } => self.delete(&path, zxid),
            Change::SetData { path, data, version } => {
                self.update(&path, |node| {
                    (node.data, node.version, node.mzxid, node.mtime) = (data, version, zxid, time);
                });
            }
            Change::SetAcl { path, acl, aversion } => {
                let acl = self.intern(acl);
                if path == CONFIG_PATH {
                    self.config_acl = Some(acl.clone());
                }
                self.update(&path, |node| (node.acl, node.aversion) = (acl, aversion));
            }
            Change::OpenSession { session, timeout_ms } => self.open_session(session, timeout_ms),
            Change::CloseSession { session } => {
                for path in self.paths_by_owner.remove(&session).unwrap_or_default() {
                    self.delete(&path, zxid);
                }
                self.sessions.remove(&session);
                self.mark_session(session);
            }
        }
    }

    fn kind(&self, owner: u64) -> Option<NodeKind> {
        match owner {
            0 => Some(NodeKind::Persistent),
            CONTAINER_OWNER => Some(NodeKind::Container),
            // The session ids of server 255 can look like the owner of a TTL node.
            _ if self.sessions.contains_key(&owner) => Some(NodeKind::Ephemeral(SessionId(owner))),
            _ if owner & !TTL_BITS == TTL_OWNER
                || (self.has_legacy_ttls && owner & !TTL_BITS == CONTAINER_OWNER) =>
            {
                Some(NodeKind::Ttl((owner & TTL_BITS).cast_signed()))
            }
            _ => None,
        }
    }

    /// Applies `edit` to a node, and returns whether the node exists. `edit` must not change the node's
    /// owner.
    fn update(&mut self, path: &str, edit: impl FnOnce(&mut Node)) -> bool {
        let Some(node) = self.nodes.get_mut(path) else { return false };
        self.digests.subtract(path, node);
        edit(node);
        self.digests.add(path, node);
        self.mark(path);
        true
    }

    fn delete(&mut self, path: &str, zxid: u64) {
        self.update(path::parent(path), |parent| parent.pzxid = parent.pzxid.max(zxid));
        if let Some(node) = self.nodes.remove(path) {
            self.forget(path, &node);
        }
        self.mark(path);
    }

    /// Updates the digest and the index of paths by owner after `node` was removed from the tree.
    fn forget(&mut self, path: &str, node: &Node) {
        self.digests.subtract(path, node);
        if let Some(paths) = self.paths_by_owner.get_mut(&node.owner) {
            paths.remove(path);
            if paths.is_empty() {
                self.paths_by_owner.remove(&node.owner);
            }
        }
    }

    fn intern(&mut self, acl: Vec<AclEntry>) -> Arc<[AclEntry]> {
        if let Some(known) = self.acls.get(&acl[..]) {
            return known.clone();
        }
        let acl: Arc<[AclEntry]> = acl.into();
        self.acls.insert(acl.clone());
        acl
    }

    fn mark(&mut self, path: &str) {
        if let Some(dirty) = &mut self.dirty
            && !dirty.paths.contains(path)
        {
            dirty.paths.insert(path.into());
        }
    }

    fn mark_session(&mut self, session: u64) {
        if let Some(dirty) = &mut self.dirty {
            dirty.sessions.insert(session);
        }
    }
}

/// The two possible values of ZooKeeper's tree digest: one with paths encoded as UTF-8, and one with paths
/// encoded as ASCII. The digest is the wrapping sum of the CRC-32 checksums of all nodes outside
/// `/zookeeper/`. It does not cover ACLs or sessions.
///
/// ZooKeeper encodes paths in the JVM's default character set. Before Java 18, the default in the POSIX
/// locale is ASCII, which turns each non-ASCII character into a question mark.
#[derive(Debug, Default)]
struct Digests {
    utf8: u64,
    ascii: u64,
}

impl Digests {
    fn add(&mut self, path: &str, node: &Node) {
        let (utf8, ascii) = Digests::of(path, node);
        (self.utf8, self.ascii) = (self.utf8.wrapping_add(utf8), self.ascii.wrapping_add(ascii));
    }

    fn subtract(&mut self, path: &str, node: &Node) {
        let (utf8, ascii) = Digests::of(path, node);
        (self.utf8, self.ascii) = (self.utf8.wrapping_sub(utf8), self.ascii.wrapping_sub(ascii));
    }

    fn of(path: &str, node: &Node) -> (u64, u64) {
        if path.starts_with("/zookeeper/") {
            return (0, 0);
        }
        let utf8 = node_crc(if path == "/" { "" } else { path }, node);
        match path.is_ascii() {
            true => (utf8, utf8),
            false => (utf8, node_crc(&path.replace(|c: char| !c.is_ascii(), "?"), node)),
        }
    }
}

fn node_crc(path: &str, node: &Node) -> u64 {
    let mut stat = Vec::with_capacity(60);
    for long in [node.czxid, node.mzxid, node.pzxid, node.ctime.cast_unsigned(), node.mtime.cast_unsigned()] {
        stat.extend_from_slice(&long.to_be_bytes());
    }
    for int in [node.version, node.sequence, node.aversion] {
        stat.extend_from_slice(&int.to_be_bytes());
    }
    stat.extend_from_slice(&node.owner.to_be_bytes());
    let mut crc = crc32fast::Hasher::new();
    crc.update(path.as_bytes());
    crc.update(node.data.as_deref().unwrap_or_default());
    crc.update(&stat);
    crc.finalize().into()
}
