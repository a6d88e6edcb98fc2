//! The tree of znodes: stores nodes, looks them up, and links parents to children.
//!
//! Permissions, versions and events are handled by [`crate::state`]. Invariants:
//! - nodes are stored in a slab, and a new node gets the lowest vacant index ([`node::Slot`]);
//! - every node except the root is in its parent's sorted list of children, and in a hash table that is keyed
//!   by parent and name;
//! - node data of up to [`node::INLINE_DATA_MAX`] bytes shares an allocation with the node's name, and larger
//!   data is stored in `Tree::large`.

mod children;
mod defragment;
mod index;
mod load;
mod many_children;
pub(crate) mod node;
pub mod path;
mod prefetch;
pub(crate) mod slab;
pub mod znode;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::id::{Timestamp, Zxid};
use crate::tree::znode::Stat;
use children::Children;
pub(crate) use children::Walk;
pub use defragment::Defragmented;
use index::NameIndex;
use node::{DataStorage, INLINE_DATA_MAX, Kind, NO_SLOT, Node, Slot};
pub(crate) use prefetch::PREFETCH_PATHS;
use slab::Slab;

/// The slot of the root node, `/`.
pub(crate) const ROOT: Slot = 0;
/// The create counter at which a node has used half of its sequence numbers.
const COUNTER_HIGH: u32 = 1 << 30;

/// Node data that is too large to be stored inline with the node's name.
#[derive(Clone, Debug)]
pub(crate) struct Large {
    /// The data, in its own allocation.
    pub data: Bytes,
    /// The XXH3-128 hash of the data. The node's record contains this hash instead of the data, so that the
    /// data is not hashed again when only the node's metadata changes.
    pub hash: u128,
}

impl Large {
    /// Copies and hashes `data`. The data is copied because it may be part of a much larger request buffer,
    /// which a shared reference would keep in memory.
    pub fn new(data: &[u8]) -> Large {
        Large { data: Bytes::copy_from_slice(data), hash: xxh3_128(data) }
    }
}

/// The attributes of a node to insert.
pub(crate) struct NewNode<'a> {
    pub parent: Slot,
    pub name: &'a str,
    pub kind: Kind,
    pub acl: u32,
    pub data: Option<&'a [u8]>,
    pub zxid: Zxid,
    pub time: Timestamp,
}

/// A removed node with its data. [`Tree::restore`] uses it to undo the removal.
#[derive(Debug)]
pub(crate) struct Removed {
    pub slot: Slot,
    pub node: Node,
    large: Option<Large>,
}

/// The in-memory tree of znodes.
#[derive(Debug)]
pub(crate) struct Tree {
    slab: Slab,
    children: Children,
    index: NameIndex,
    large: BTreeMap<Slot, Large>,
    /// The slots of all TTL and container nodes.
    expirable: BTreeSet<Slot>,
    /// The slots in which a TTL or container node was loaded, changed or removed, and which
    /// [`Tree::take_expirable_change`] has not returned since. Not replicated.
    expirable_changes: BTreeSet<Slot>,
    /// The slots of the nodes whose create counter has reached [`COUNTER_HIGH`].
    high_counters: BTreeSet<Slot>,
    count: u64,
    data_bytes: u64,
    name_bytes: u64,
    /// The nodes that were loaded from disk, but whose large data has not been loaded yet. Maps each node's
    /// slot to the length and hash that its data must have.
    large_expected: BTreeMap<Slot, (usize, u128)>,
}

impl Tree {
    /// Returns the seed that was passed to [`Tree::new`].
    pub fn index_seed(&self) -> u64 {
        self.index.seed()
    }

    /// Creates an empty tree, without a root node.
    pub fn new(index_seed: u64) -> Tree {
        Tree {
            slab: Slab::default(),
            children: Children::default(),
            index: NameIndex::new(index_seed),
            large: BTreeMap::new(),
            expirable: BTreeSet::new(),
            expirable_changes: BTreeSet::new(),
            high_counters: BTreeSet::new(),
            count: 0,
            data_bytes: 0,
            name_bytes: 0,
            large_expected: BTreeMap::new(),
        }
    }

    /// Returns the number of nodes.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the total size of all node data in bytes.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Returns the total length of all node names in bytes.
    pub fn name_bytes(&self) -> u64 {
        self.name_bytes
    }

    /// Returns the node in `slot`, which must be allocated.
    pub fn node(&self, slot: Slot) -> &Node {
        &self.slab[slot]
    }

    /// Returns the node in `slot` for updating its metadata. Only the tree may change names, data and links.
    pub fn node_mut(&mut self, slot: Slot) -> &mut Node {
        &mut self.slab[slot]
    }

    /// Returns the node in `slot`, or `None` if the slot is vacant.
    pub fn get(&self, slot: Slot) -> Option<&Node> {
        self.slab.get(slot)
    }

    /// Returns the number of slots, occupied or vacant.
    pub fn slots(&self) -> u32 {
        self.slab.length()
    }

    /// Returns the occupied slots in ascending order.
    pub fn occupied(&self) -> impl Iterator<Item = Slot> + '_ {
        self.slab.occupied()
    }

    /// Returns the slots of TTL and container nodes in ascending order.
    pub fn expirable(&self) -> impl Iterator<Item = Slot> + '_ {
        self.expirable.iter().copied()
    }

    /// Updates the indexes that depend on a node's metadata, after the node in `slot` was loaded or changed.
    pub fn reindex(&mut self, slot: Slot) {
        let node = self.slab.get(slot);
        if node.is_some_and(|node| matches!(node.kind(), Kind::Container | Kind::Ttl(_))) {
            self.expirable_changes.insert(slot);
        }
        if node.is_some_and(|node| node.creates.cast_unsigned() >= COUNTER_HIGH) {
            self.high_counters.insert(slot);
        } else {
            self.high_counters.remove(&slot);
        }
    }

    /// Returns the slots of the nodes that have used at least half of their sequence numbers.
    pub fn high_counters(&self) -> impl Iterator<Item = Slot> + '_ {
        self.high_counters.iter().copied()
    }

    /// Marks all TTL and container nodes as changed.
    pub fn reindex_expirable(&mut self) {
        self.expirable_changes.append(&mut self.expirable.clone());
    }

    /// Returns the number of slots that [`Tree::take_expirable_change`] has yet to return.
    pub fn expirable_changes(&self) -> usize {
        self.expirable_changes.len()
    }

    /// Takes one slot in which a TTL or container node was loaded, changed or removed.
    pub fn take_expirable_change(&mut self) -> Option<Slot> {
        self.expirable_changes.pop_first()
    }

    /// Returns the slots of nodes with large data.
    pub fn large_slots(&self) -> impl Iterator<Item = Slot> + '_ {
        self.large.keys().copied()
    }

    /// Returns the lowest slot with large data that is at least `from`.
    pub fn first_large_slot(&self, from: Slot) -> Option<Slot> {
        self.large.range(from..).next().map(|(slot, _)| *slot)
    }

    /// Returns the node at `path`. The path is not validated: a malformed one matches no node. "" also
    /// denotes the root.
    pub fn lookup(&self, path: &str) -> Option<Slot> {
        if path.is_empty() || path == "/" {
            return Some(ROOT);
        }
        let mut slot = ROOT;
        // Split bytes, because `str::split` is optimised for long strings and is slower here.
        for name in path.strip_prefix('/')?.as_bytes().split(|byte| *byte == b'/') {
            slot = self.index.find(&self.slab, slot, name)?;
        }
        Some(slot)
    }

    /// Returns the child of `parent` with this name.
    pub fn child(&self, parent: Slot, name: &str) -> Option<Slot> {
        self.index.find(&self.slab, parent, name.as_bytes())
    }

    /// Returns the full path of a node.
    pub fn path(&self, slot: Slot) -> String {
        let mut names = Vec::with_capacity(16);
        let (mut at, mut length) = (slot, 0);
        while at != ROOT {
            let node = &self.slab[at];
            names.push(node.name());
            length += node.name_bytes().len() + 1;
            at = node.parent;
        }
        if names.is_empty() {
            return "/".into();
        }
        let mut path = String::with_capacity(length);
        for name in names.iter().rev() {
            path.push('/');
            path.push_str(name);
        }
        path
    }

    /// Returns the length in bytes of the full path of a node other than the root.
    pub fn path_length(&self, slot: Slot) -> usize {
        let (mut at, mut length) = (slot, 0);
        while at != ROOT {
            let node = &self.slab[at];
            length += node.name_bytes().len() + 1;
            at = node.parent;
        }
        length
    }

    /// Returns a node's children in name order, optionally only those that sort after `after`.
    pub fn children(&self, parent: Slot, after: Option<&str>) -> Walk<'_> {
        self.children.after(&self.slab, self.slab[parent].children, after)
    }

    /// Returns the number of children of a node.
    pub fn children_count(&self, parent: Slot) -> u32 {
        self.children.count(self.slab[parent].children)
    }

    /// Returns the descendants of `top` in pre-order.
    pub fn descendants(&self, top: Slot) -> Descendants<'_> {
        Descendants { tree: self, walks: vec![self.children(top, None)] }
    }

    /// Resumes a pre-order traversal of the descendants of `top`. `names` is the path of the last visited
    /// node, relative to `top` and split into segments. The traversal continues after that node, which need
    /// not exist any more.
    pub fn descendants_after(&self, top: Slot, names: &[&str]) -> Descendants<'_> {
        let (mut walks, mut at) = (Vec::new(), Some(top));
        for name in names {
            let Some(parent) = at else { break };
            walks.push(self.children(parent, Some(name)));
            at = self.child(parent, name);
        }
        walks.extend(at.map(|slot| self.children(slot, None)));
        Descendants { tree: self, walks }
    }

    /// Returns a node's metadata as clients see it.
    pub fn stat(&self, slot: Slot) -> Stat {
        let node = &self.slab[slot];
        let num_children = self.children_count(slot) as i32;
        Stat {
            czxid: node.czxid,
            mzxid: node.mzxid,
            pzxid: node.pzxid,
            ctime: node.ctime,
            mtime: node.mtime,
            version: node.version,
            cversion: node.creates.wrapping_mul(2).wrapping_sub(num_children),
            aversion: node.aversion,
            ephemeral_owner: node.ephemeral_owner(),
            data_length: self.data_length(slot) as i32,
            num_children,
        }
    }

    /// Returns the length of a node's data in bytes.
    pub fn data_length(&self, slot: Slot) -> usize {
        let node = &self.slab[slot];
        match node.data_storage() {
            DataStorage::Null => 0,
            DataStorage::Inline => node.inline_data().len(),
            DataStorage::Large => self.large(slot).map_or(0, |large| large.data.len()),
        }
    }

    /// Returns a node's data without copying it.
    pub fn data_ref(&self, slot: Slot) -> Option<&[u8]> {
        let node = &self.slab[slot];
        match node.data_storage() {
            DataStorage::Null => None,
            DataStorage::Inline => Some(node.inline_data()),
            DataStorage::Large => self.large(slot).map(|large| &large.data[..]),
        }
    }

    /// Returns a node's data. Large data is shared, and inline data is copied.
    pub fn data(&self, slot: Slot) -> Option<Bytes> {
        let node = &self.slab[slot];
        match node.data_storage() {
            DataStorage::Null => None,
            DataStorage::Inline => Some(Bytes::copy_from_slice(node.inline_data())),
            DataStorage::Large => self.large(slot).map(|large| large.data.clone()),
        }
    }

    /// Returns a node's data if it is stored out of line.
    pub fn large(&self, slot: Slot) -> Option<&Large> {
        self.large.get(&slot)
    }

    /// Allocates the slot for a new node.
    pub fn take_slot(&mut self) -> Slot {
        self.slab.take_lowest()
    }

    /// Creates a node in a newly allocated slot, and links it to its parent.
    pub fn insert(&mut self, slot: Slot, new: &NewNode<'_>) {
        let node = &mut self.slab[slot];
        let inline = new.data.filter(|data| data.len() <= INLINE_DATA_MAX);
        node.occupy_with(new.name, new.kind, inline);
        node.parent = new.parent;
        node.acl = new.acl;
        (node.czxid, node.mzxid, node.pzxid) = (new.zxid, new.zxid, new.zxid);
        (node.ctime, node.mtime) = (new.time, new.time);
        (node.version, node.aversion, node.creates) = (0, 0, 0);
        node.children = 0;
        if matches!(new.kind, Kind::Container | Kind::Ttl(_)) {
            self.expirable.insert(slot);
        }
        self.count += 1;
        match inline {
            Some(data) => self.data_bytes += data.len() as u64,
            None => self.set_data(slot, new.data),
        }
        self.link(slot);
    }

    /// Removes a childless node, and returns it so that the removal can be undone.
    pub fn remove(&mut self, slot: Slot) -> Removed {
        self.unlink(slot);
        self.count -= 1;
        self.data_bytes -= self.data_length(slot) as u64;
        self.remove_expirable(slot);
        let large = match self.slab[slot].data_storage() {
            DataStorage::Large => self.large.remove(&slot),
            _ => None,
        };
        let node = self.slab[slot].take();
        self.slab.free(slot);
        Removed { slot, node, large }
    }

    /// Reinserts a removed node in its original slot.
    pub fn restore(&mut self, removed: Removed) {
        let Removed { slot, mut node, large } = removed;
        let taken = self.slab.take(slot);
        debug_assert!(
            taken,
            "changes are undone in reverse order, so the removed node's slot must be vacant"
        );
        node.children = 0;
        if matches!(node.kind(), Kind::Container | Kind::Ttl(_)) {
            self.expirable.insert(slot);
        }
        self.slab[slot].put_back(node);
        if let Some(large) = large {
            self.large.insert(slot, large);
        }
        self.count += 1;
        self.data_bytes += self.data_length(slot) as u64;
        self.link(slot);
    }

    /// Replaces a node's data without updating its metadata.
    pub fn set_data(&mut self, slot: Slot, data: Option<&[u8]>) {
        self.data_bytes -= self.data_length(slot) as u64;
        if self.slab[slot].data_storage() == DataStorage::Large {
            self.large.remove(&slot);
        }
        match data {
            None => self.slab[slot].clear_inline(DataStorage::Null),
            Some(data) if data.len() <= INLINE_DATA_MAX => self.slab[slot].put_inline(data),
            Some(data) => {
                self.slab[slot].clear_inline(DataStorage::Large);
                self.large.insert(slot, Large::new(data));
            }
        }
        self.data_bytes += self.data_length(slot) as u64;
    }

    /// Changes a node's kind.
    pub fn set_kind(&mut self, slot: Slot, kind: Kind) {
        self.slab[slot].set_kind(kind);
        if matches!(kind, Kind::Container | Kind::Ttl(_)) {
            self.expirable.insert(slot);
        } else {
            self.remove_expirable(slot);
        }
    }

    fn remove_expirable(&mut self, slot: Slot) {
        if self.expirable.remove(&slot) {
            self.expirable_changes.insert(slot);
        }
    }

    fn link(&mut self, slot: Slot) {
        let parent = self.slab[slot].parent;
        if parent != NO_SLOT {
            self.index.insert(&mut self.slab, slot);
            self.link_child(parent, slot);
        }
    }

    fn link_child(&mut self, parent: Slot, child: Slot) {
        self.name_bytes += u64::from(self.slab[child].name_length());
        let handle = self.slab[parent].children;
        self.slab[parent].children = self.children.insert(&self.slab, handle, child);
    }

    fn unlink(&mut self, slot: Slot) {
        let parent = self.slab[slot].parent;
        if parent != NO_SLOT {
            self.name_bytes -= u64::from(self.slab[slot].name_length());
            self.index.remove(&mut self.slab, slot);
            let handle = self.slab[parent].children;
            self.slab[parent].children = self.children.remove(&self.slab, handle, slot);
        }
    }
}

/// A pre-order iterator over a node's descendants, with siblings in name order.
pub(crate) struct Descendants<'a> {
    tree: &'a Tree,
    walks: Vec<Walk<'a>>,
}

impl Iterator for Descendants<'_> {
    type Item = Slot;

    fn next(&mut self) -> Option<Slot> {
        loop {
            match self.walks.last_mut()?.next() {
                Some(slot) => {
                    if self.tree.children_count(slot) > 0 {
                        self.walks.push(self.tree.children(slot, None));
                    }
                    return Some(slot);
                }
                None => {
                    self.walks.pop();
                }
            }
        }
    }
}
