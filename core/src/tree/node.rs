//! One znode in memory: a compact struct whose name and small data share one allocation.
//!
//! slab.rs stores the nodes; children.rs and index.rs find a parent's children.

use crate::id::{SessionId, Timestamp, Zxid};
pub(crate) use crate::operations::bulk::NodeKind as Kind;

/// A node's index in the slab that stores all nodes. The same index identifies the node on disk.
pub(crate) type Slot = u32;

/// The sentinel for the end of a hash chain, or for a missing parent.
pub(crate) const NO_SLOT: Slot = u32::MAX;

/// The maximum size in bytes of node data that is stored inline, next to the node's name, both in memory and
/// on disk. Larger data gets its own on-disk record and its own allocation, which readers share without
/// copying.
pub(crate) const INLINE_DATA_MAX: usize = 1024;

/// Whether a storage record is dirty, which means that a checkpoint must write it to disk.
///
/// Modified records are marked `Even` until the next checkpoint starts, then `Odd` until the following one
/// starts, and so on. A running checkpoint can therefore distinguish the records that it must write from
/// those that were modified after it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    /// Unchanged since a checkpoint wrote it.
    Clean,
    /// Dirty. Modified records get `Even` or `Odd`, and the value in use alternates whenever a checkpoint
    /// starts.
    Even,
    /// Dirty. Modified records get `Even` or `Odd`, and the value in use alternates whenever a checkpoint
    /// starts.
    Odd,
}

const KIND_MASK: u8 = 0b0000_0011;
const DATA_MASK: u8 = 0b0000_1100;
const DATA_NULL: u8 = 0b0000_0000;
const DATA_INLINE: u8 = 0b0000_0100;
const DATA_LARGE: u8 = 0b0000_1000;
const VACANT: u8 = 0b0000_1100;
const MARK_MASK: u8 = 0b0011_0000;
const MARK_EVEN: u8 = 0b0001_0000;
const MARK_ODD: u8 = 0b0010_0000;
const TOUCHED: u8 = 0b0100_0000;

/// Where a node's data is stored. The discriminants are part of the record format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataStorage {
    /// The data is null, which differs from empty data.
    Null = 0,
    /// The data follows the name in the same allocation.
    Inline = 1,
    /// The data is stored separately, in the tree's table of large data.
    Large = 2,
}

/// One entry of the slab that stores all nodes: either a znode or a vacant slot. Its flags record whether it
/// has changed since the last checkpoint, and in the current transaction. A vacant slot keeps these flags,
/// because a deletion is a change too.
///
/// An entry takes 96 bytes, plus one allocation for the name and data.
#[derive(Debug)]
pub(crate) struct Node {
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub ctime: Timestamp,
    pub mtime: Timestamp,
    /// The owning session of an ephemeral node, the TTL in milliseconds of a TTL node, or 0.
    extra: u64,
    /// The name, then the inline data.
    text: Box<[u8]>,
    pub version: i32,
    pub aversion: i32,
    /// The number of children ever created under this node. The next sequential child gets this number as the
    /// suffix of its name.
    pub creates: i32,
    pub parent: Slot,
    /// The id of the node's ACL in the ACL table.
    pub acl: u32,
    /// The handle of the node's child list (see children.rs).
    pub children: u32,
    /// The next node in the same hash bucket of the name index (see index.rs).
    pub next: Slot,
    name_length: u16,
    /// One byte of the name's hash, which lets a lookup skip most mismatches without loading the name.
    pub tag: u8,
    flags: u8,
}

impl Node {
    /// Returns an entry for a vacant slot.
    pub fn vacant() -> Node {
        Node {
            czxid: Zxid(0),
            mzxid: Zxid(0),
            pzxid: Zxid(0),
            ctime: Timestamp(0),
            mtime: Timestamp(0),
            extra: 0,
            text: Box::default(),
            version: 0,
            aversion: 0,
            creates: 0,
            parent: NO_SLOT,
            acl: 0,
            children: 0,
            next: NO_SLOT,
            name_length: 0,
            tag: 0,
            flags: VACANT,
        }
    }

    /// Returns whether this slot has no znode.
    pub fn is_vacant(&self) -> bool {
        self.flags & DATA_MASK == VACANT
    }

    /// Turns this slab entry into a znode with null data. Preserves the flags that record whether the entry
    /// has changed since the last checkpoint, and in the current transaction.
    pub fn occupy(&mut self, name: &str, kind: Kind) {
        self.occupy_with(name, kind, None);
    }

    /// Like [`Node::occupy`], but stores optional inline data in the same allocation as the name.
    pub fn occupy_with(&mut self, name: &str, kind: Kind, data: Option<&[u8]>) {
        let mut text = Vec::with_capacity(name.len() + data.map_or(0, <[u8]>::len));
        text.extend_from_slice(name.as_bytes());
        text.extend_from_slice(data.unwrap_or_default());
        self.text = text.into_boxed_slice();
        self.name_length =
            u16::try_from(name.len()).expect("a name is no longer than the maximum path length");
        let storage = if data.is_some() { DATA_INLINE } else { DATA_NULL };
        self.flags = (self.flags & (MARK_MASK | TOUCHED)) | storage;
        self.set_kind(kind);
    }

    /// Sets the node's kind.
    pub fn set_kind(&mut self, kind: Kind) {
        let (bits, extra) = match kind {
            Kind::Persistent => (0, 0),
            Kind::Ephemeral(owner) => (1, owner.0),
            Kind::Container => (2, 0),
            Kind::Ttl(ttl_ms) => (3, ttl_ms as u64),
        };
        self.extra = extra;
        self.flags = (self.flags & !KIND_MASK) | bits;
    }

    /// Moves the node out and leaves this slab entry vacant. Preserves the flags that record whether the
    /// entry has changed since the last checkpoint, and in the current transaction.
    pub fn take(&mut self) -> Node {
        let flags = (self.flags & (MARK_MASK | TOUCHED)) | VACANT;
        std::mem::replace(self, Node { flags, ..Node::vacant() })
    }

    /// Moves a removed node back into this vacant slab entry. Preserves the flags that record whether the
    /// entry has changed since the last checkpoint, and in the current transaction.
    pub fn put_back(&mut self, node: Node) {
        let marks = self.flags & (MARK_MASK | TOUCHED);
        *self = node;
        self.flags = (self.flags & !(MARK_MASK | TOUCHED)) | marks;
    }

    /// Returns the node's kind.
    pub fn kind(&self) -> Kind {
        match self.flags & KIND_MASK {
            0 => Kind::Persistent,
            1 => Kind::Ephemeral(SessionId(self.extra)),
            2 => Kind::Container,
            _ => Kind::Ttl(self.extra as i64),
        }
    }

    /// Returns the owning session of an ephemeral node, or 0 for other kinds.
    pub fn ephemeral_owner(&self) -> SessionId {
        match self.kind() {
            Kind::Ephemeral(owner) => owner,
            _ => SessionId(0),
        }
    }

    /// Returns the name as UTF-8 bytes.
    pub fn name_bytes(&self) -> &[u8] {
        &self.text[..usize::from(self.name_length)]
    }

    /// Returns the node's name.
    pub fn name(&self) -> &str {
        std::str::from_utf8(self.name_bytes()).expect("node names are always valid UTF-8")
    }

    /// Returns where the node's data is stored.
    pub fn data_storage(&self) -> DataStorage {
        match self.flags & DATA_MASK {
            DATA_INLINE => DataStorage::Inline,
            DATA_LARGE => DataStorage::Large,
            _ => DataStorage::Null,
        }
    }

    /// Returns the node's name followed by its inline data. The node's on-disk record contains the same
    /// bytes.
    pub fn text(&self) -> &[u8] {
        &self.text
    }

    /// Copies the name and the inline data to a new allocation.
    pub fn reallocate(&mut self) {
        self.text = self.text.clone();
    }

    /// Returns the name's length in bytes.
    pub fn name_length(&self) -> u16 {
        self.name_length
    }

    /// Returns the two fields that encode the node's kind on disk. The first is the kind's discriminant. The
    /// second is the owning session of an ephemeral node, the TTL of a TTL node, or 0.
    pub fn kind_fields(&self) -> (u8, u64) {
        (self.flags & KIND_MASK, self.extra)
    }

    /// Returns the inline data, which is empty if the data is null or large.
    pub fn inline_data(&self) -> &[u8] {
        &self.text[usize::from(self.name_length)..]
    }

    /// Stores `data` inline. Reuses the allocation if the length is unchanged.
    pub fn put_inline(&mut self, data: &[u8]) {
        let name_length = usize::from(self.name_length);
        if self.text.len() == name_length + data.len() {
            self.text[name_length..].copy_from_slice(data);
        } else {
            let mut text = Vec::with_capacity(name_length + data.len());
            text.extend_from_slice(&self.text[..name_length]);
            text.extend_from_slice(data);
            self.text = text.into_boxed_slice();
        }
        self.flags = (self.flags & !DATA_MASK) | DATA_INLINE;
    }

    /// Drops the inline data, and records where the data is stored now.
    pub fn clear_inline(&mut self, storage: DataStorage) {
        let name_length = usize::from(self.name_length);
        if self.text.len() != name_length {
            self.text = self.text[..name_length].into();
        }
        let bits = match storage {
            DataStorage::Null => DATA_NULL,
            DataStorage::Inline => DATA_INLINE,
            DataStorage::Large => DATA_LARGE,
        };
        self.flags = (self.flags & !DATA_MASK) | bits;
    }

    /// Returns whether the node is clean or dirty. A dirty node has changes that a checkpoint must write to
    /// disk.
    pub fn mark(&self) -> Mark {
        match self.flags & MARK_MASK {
            MARK_EVEN => Mark::Even,
            MARK_ODD => Mark::Odd,
            _ => Mark::Clean,
        }
    }

    /// Marks the node as clean or dirty. A dirty node has changes that a checkpoint must write to disk.
    pub fn set_mark(&mut self, mark: Mark) {
        let bits = match mark {
            Mark::Clean => 0,
            Mark::Even => MARK_EVEN,
            Mark::Odd => MARK_ODD,
        };
        self.flags = (self.flags & !MARK_MASK) | bits;
    }

    /// Returns whether the current transaction has already modified the node.
    pub fn is_touched(&self) -> bool {
        self.flags & TOUCHED != 0
    }

    /// Sets the flag that [`Node::is_touched`] returns.
    pub fn set_touched(&mut self, touched: bool) {
        self.flags = if touched { self.flags | TOUCHED } else { self.flags & !TOUCHED };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_takes_96_bytes() {
        assert_eq!(size_of::<Node>(), 96);
    }

    #[test]
    fn data_moves_in_and_out_without_losing_the_name_or_marks() {
        let mut node = Node::vacant();
        node.set_mark(Mark::Odd);
        node.set_touched(true);
        node.occupy("naïve", Kind::Ttl(7));
        assert_eq!((node.data_storage(), node.inline_data()), (DataStorage::Null, &b""[..]));
        node.put_inline(b"");
        assert_eq!((node.data_storage(), node.inline_data()), (DataStorage::Inline, &b""[..]));
        node.put_inline(b"abc");
        node.put_inline(b"xyz");
        assert_eq!((node.name(), node.inline_data()), ("naïve", &b"xyz"[..]));
        node.clear_inline(DataStorage::Large);
        assert_eq!(
            (node.name(), node.data_storage(), node.kind()),
            ("naïve", DataStorage::Large, Kind::Ttl(7))
        );
        node.take();
        assert!(node.is_vacant() && node.is_touched() && node.mark() == Mark::Odd);
    }
}
