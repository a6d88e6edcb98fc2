//! Builds the tree from stored records: first the nodes, in any order, then the links between them.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::index::NameIndex;
use super::node::{DataStorage, Kind, NO_SLOT, Slot};
use super::{Large, ROOT, Tree};
use crate::codec::primitives::DecodeError;
use crate::record::node::{NodeRecord, StoredData, decode_node};

/// The highest slot accepted when loading. Linking the nodes iterates over every slot up to the highest one
/// in use, so a corrupt slot number could otherwise make loading very slow.
const SLOT_LOADED_MAX: Slot = 1 << 28;

impl Tree {
    /// Decodes a znode from its on-disk record `value`, and stores the node in `slot`. Returns the node's ACL
    /// id.
    ///
    /// The caller later links the node to its parent with `link_all`. Large data has a record of its own,
    /// which the caller passes to `load_data`.
    pub fn load_node(&mut self, slot: Slot, value: &[u8]) -> Result<u32, DecodeError> {
        let NodeRecord { parent, acl, zxids, times, counters, kind, name, data } = decode_node(value)?;
        let is_name =
            !name.is_empty() && !name.contains('/') && name.len() < crate::tree::path::PATH_BYTES_MAX;
        if slot > SLOT_LOADED_MAX
            || is_name == (slot == ROOT)
            || (parent == NO_SLOT) != (slot == ROOT)
            || !self.slab.take(slot)
        {
            return Err(DecodeError::new("node record"));
        }
        let node = &mut self.slab[slot];
        node.occupy(name, kind);
        (node.parent, node.acl) = (parent, acl);
        [node.czxid, node.mzxid, node.pzxid] = zxids;
        [node.ctime, node.mtime] = times;
        [node.version, node.aversion, node.creates] = counters;
        match data {
            StoredData::Null => {}
            StoredData::Inline(data) => {
                node.put_inline(data);
                self.data_bytes += data.len() as u64;
            }
            StoredData::Large { length, hash } => {
                node.clear_inline(DataStorage::Large);
                self.large_expected.insert(slot, (length, hash));
            }
        }
        if matches!(kind, Kind::Container | Kind::Ttl(_)) {
            self.expirable.insert(slot);
        }
        self.reindex(slot);
        self.count += 1;
        Ok(acl)
    }

    /// Attaches `data` to the loaded node in `slot`. This is for data that was too large to be stored in the
    /// node's own on-disk record. Fails if the data does not have the length and hash that the node's record
    /// specifies.
    pub fn load_data(&mut self, slot: Slot, data: Bytes) -> Result<(), &'static str> {
        let large = Large { hash: xxh3_128(&data), data };
        if self.large_expected.remove(&slot) != Some((large.data.len(), large.hash)) {
            return Err("a node's data does not match its recorded length and hash");
        }
        self.data_bytes += large.data.len() as u64;
        self.large.insert(slot, large);
        Ok(())
    }

    /// Links all loaded nodes to their parents, and checks that they form a single tree.
    pub fn link_all(&mut self) -> Result<(), &'static str> {
        if !self.large_expected.is_empty() {
            return Err("a node's data is missing");
        }
        let count = u32::try_from(self.count).map_err(|_| "the number of nodes exceeds 2^32 - 1")?;
        self.index = NameIndex::with_capacity(self.index.seed(), count);
        for slot in 0..self.slab.length() {
            let Some(node) = self.slab.get(slot) else { continue };
            if node.parent == NO_SLOT {
                continue;
            }
            let parent = node.parent;
            if self.slab.get(parent).is_none() {
                return Err("a node's parent is missing");
            }
            if !self.index.insert_if_new(&mut self.slab, slot) {
                return Err("two nodes have the same path");
            }
            self.link_child(parent, slot);
        }
        // Nodes whose parent links form a cycle are not reachable from the root.
        if self.slab.get(ROOT).is_none() || self.descendants(ROOT).count() as u64 + 1 != self.count {
            return Err("a node is not reachable from the root");
        }
        Ok(())
    }
}
