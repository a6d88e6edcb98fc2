//! The change log: recent changes, retained up to a size limit so that watches can resume.
//!
//! Changes are encoded into blocks, and each block is stored as one record. A block grows until it is full,
//! and is evicted as a whole. Block boundaries depend only on the changes, so all members have the same
//! blocks.
//!
//! A change refers to ACLs by id, which keeps those ACLs in memory. Therefore each ACL's size also counts
//! towards the size limit, once for every block that refers to the ACL.

use std::collections::{BTreeSet, VecDeque};
use std::sync::OnceLock;

use crate::access::acl_table::{AclId, AclTable};
use crate::codec::primitives::{DecodeError, Reader};
use crate::id::Position;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::record::PART_BYTES;
use crate::record::change::{Encoded, decode};
use crate::registry::layout;
use crate::ring::hash_key;
use crate::tree::path::{PATH_BYTES_MAX, ancestors, is_within};
use crate::watches::change::Change;

/// The size in bytes at which a block is full.
const BLOCK_BYTES: usize = 16 * 1024;
/// The maximum size in bytes of the node data that the change log keeps with one change. No setting can raise
/// this limit. Changes are stored in blocks, and the limit ensures that a block fits in one storage record of
/// [`PART_BYTES`].
pub(crate) const VALUE_BYTES_MAX: usize = 7 * 1024;
/// An upper bound in bytes on the encoded size of a change, excluding its path and node data.
const HEAD_BYTES_MAX: usize = 512;
const _: () = assert!(BLOCK_BYTES + VALUE_BYTES_MAX + PATH_BYTES_MAX + HEAD_BYTES_MAX <= PART_BYTES);

/// Consecutive changes that are stored and evicted together.
#[derive(Debug, Default)]
pub(crate) struct Block {
    bytes: Vec<u8>,
    count: u32,
    last: Position,
    /// A checksum of the block, computed as the sum of its changes' hashes. It contributes to the digest of
    /// the whole state, which members compare to detect divergence.
    pub hash: u128,
    /// The ACLs that the changes refer to, each with its reference count.
    acls: Vec<(AclId, u64)>,
    /// The estimated total size in bytes of the ACLs that the block's changes refer to.
    acl_weight: u64,
    /// Whether [`ChangeLog::registry_index`] refers to this block.
    is_indexed: bool,
    /// The sorted hashes of the changed paths and their ancestors. The first search of a full block computes them, so
    /// writes do not pay for it.
    subtrees: OnceLock<Box<[u32]>>,
}

/// An ACL id and the estimated size of the ACL in bytes.
pub(crate) type SizedAcl = (AclId, u64);

impl Block {
    /// Returns the encoded changes, concatenated.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the ACLs that the changes refer to, each with its reference count.
    pub fn acls(&self) -> &[(AclId, u64)] {
        &self.acls
    }

    /// Returns each change with its encoding, oldest first.
    pub fn changes(&self) -> impl Iterator<Item = (Encoded<'_>, &[u8])> {
        let mut reader = Reader::new(&self.bytes, "change");
        std::iter::from_fn(move || {
            let before = reader.rest();
            if before.is_empty() {
                return None;
            }
            let change = decode(&mut reader).expect("the change log contains only validly encoded changes");
            Some((change, &before[..before.len() - reader.rest().len()]))
        })
    }

    /// Returns false only if no change is in the subtree with this [hash](subtree_key).
    fn may_affect(&self, subtree: u32) -> bool {
        if self.bytes.len() < BLOCK_BYTES {
            return true;
        }
        let subtrees = self.subtrees.get_or_init(|| {
            let paths = self.changes().map(|(encoded, _)| encoded.path);
            let keys = paths.flat_map(|path| ancestors(path).chain([path])).map(subtree_key);
            BTreeSet::from_iter(keys).into_iter().collect()
        });
        subtrees.binary_search(&subtree).is_ok()
    }

    fn add(&mut self, encoded: &[u8], hash: u128, position: Position, acls: [SizedAcl; 2]) {
        self.bytes.extend_from_slice(encoded);
        self.hash = self.hash.wrapping_add(hash);
        self.count += 1;
        self.last = position;
        for (acl, weight) in acls {
            match self.acls.iter_mut().find(|(id, _)| *id == acl) {
                Some((_, uses)) => *uses += 1,
                None => {
                    self.acls.push((acl, 1));
                    self.acl_weight += weight;
                }
            }
        }
    }
}

fn subtree_key(root: &str) -> u32 {
    hash_key(root) as u32
}

fn index_key(path: &str) -> Option<u64> {
    path.starts_with(layout::ROOT).then(|| hash_key(path))
}

/// The blocks of recent changes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct ChangeLog {
    blocks: VecDeque<Block>,
    /// The number of the first block; numbers grow by one and are never reused.
    first: u64,
    bytes: u64,
    acl_weight: u64,
    count: u64,
    /// The position of the newest change that has been evicted.
    pub floor: Position,
    /// The hash of each changed path in the registry, with the number of each block that has it. It is not stored.
    registry_index: BTreeSet<(u64, u64)>,
}

impl ChangeLog {
    /// Creates an empty log whose first block will get the number `first`. `floor` is the position of the
    /// newest change that has already been evicted.
    pub fn starting_at(first: u64, floor: Position) -> ChangeLog {
        ChangeLog { first, floor, ..ChangeLog::default() }
    }

    /// Returns the total size of all blocks in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of retained changes.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the range of block numbers in the log.
    pub fn numbers(&self) -> std::ops::Range<u64> {
        self.first..self.first + self.blocks.len() as u64
    }

    /// Returns the block with this number, if it is retained.
    pub fn block(&self, number: u64) -> Option<&Block> {
        self.blocks.get(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    /// Returns whether the next change will start a new block, because the last block is full or the log is
    /// empty.
    pub fn is_at_block_end(&self) -> bool {
        self.blocks.back().is_none_or(|block| block.bytes.len() >= BLOCK_BYTES)
    }

    /// Appends an encoded change to the last block, or to a new block if that one is full. `hash` and
    /// `position` are those of the change, and `acls` identifies the ACLs of the changed node and its parent.
    pub fn append(&mut self, encoded: &[u8], hash: u128, position: Position, acls: [SizedAcl; 2]) {
        if self.is_at_block_end() {
            if let Some(full) = self.blocks.back_mut() {
                full.bytes.shrink_to_fit();
            }
            self.blocks.push_back(Block { bytes: Vec::with_capacity(BLOCK_BYTES + 256), ..Block::default() });
        }
        let block = self.blocks.back_mut().expect("an empty log is at a block's end");
        // The last change must not double the buffer, because an allocator may ignore the later shrinking.
        block.bytes.reserve_exact(encoded.len());
        let known = block.acl_weight;
        block.add(encoded, hash, position, acls);
        self.acl_weight += block.acl_weight - known;
        self.bytes += encoded.len() as u64;
        self.count += 1;
    }

    /// Records that the last block has a change to `path`.
    pub fn index_last(&mut self, path: &str) {
        if let Some(key) = index_key(path)
            && let Some(block) = self.blocks.back_mut()
        {
            block.is_indexed = true;
            self.registry_index.insert((key, self.numbers().end - 1));
        }
    }

    /// Returns the changes to one node of the registry, newest first. Reads only the blocks that have some.
    pub fn registry_history<'a>(
        &'a self,
        path: &'a str,
        acls: &'a AclTable,
    ) -> impl Iterator<Item = Change> + 'a {
        let key = hash_key(path);
        let numbers = self.registry_index.range((key, 0)..=(key, u64::MAX)).rev();
        numbers.filter_map(|(_, number)| self.block(*number)).flat_map(move |block| {
            let own = Vec::from_iter(block.changes().filter(|(encoded, _)| encoded.path == path));
            own.into_iter().rev().map(|(encoded, _)| encoded.open(acls))
        })
    }

    /// Removes the oldest block if the log is larger than `bytes_max`, and returns the block with its number.
    /// If `with_acls` is true, the log's size includes the ACLs that its changes refer to.
    pub fn evict(&mut self, bytes_max: u64, with_acls: bool) -> Option<(u64, Block)> {
        if self.bytes + if with_acls { self.acl_weight } else { 0 } <= bytes_max {
            return None;
        }
        let block = self.blocks.pop_front()?;
        let number = self.first;
        self.first += 1;
        self.bytes -= block.bytes.len() as u64;
        self.acl_weight -= block.acl_weight;
        self.count -= u64::from(block.count);
        self.floor = block.last;
        if block.is_indexed {
            for key in block.changes().filter_map(|(encoded, _)| index_key(encoded.path)) {
                self.registry_index.remove(&(key, number));
            }
        }
        Some((number, block))
    }

    /// Returns the changes in the subtree at `root` after `position`, oldest first. The caller must first check
    /// that none of them has been evicted, that is, that `position` is not below [`ChangeLog::floor`].
    pub fn since<'a>(
        &'a self,
        position: Position,
        root: &'a str,
        acls: &'a AclTable,
    ) -> impl Iterator<Item = Change> + 'a {
        let subtree = subtree_key(root);
        let repeats = is_injected(InjectedBug::ReplayRepeats);
        let start = self.blocks.partition_point(|block| block.last <= position && !repeats);
        self.blocks
            .range(start..)
            .filter(move |block| root == "/" || block.may_affect(subtree))
            .flat_map(|block| block.changes().map(|(encoded, _)| encoded))
            .filter(move |encoded| encoded.position > position || (repeats && encoded.position == position))
            .filter(move |encoded| is_within(encoded.path, root))
            .skip(usize::from(is_injected(InjectedBug::ReplaySkips)))
            .map(|encoded| encoded.open(acls))
    }

    /// Reads the newest block that ends before `position`. Returns the position at which the block starts,
    /// and a list of its changes, oldest first. The list has only the changes whose paths satisfy
    /// `matches_path`.
    pub fn block_before(
        &self,
        position: Position,
        acls: &AclTable,
        matches_path: impl Fn(&str) -> bool,
    ) -> Option<(Position, Vec<Change>)> {
        let behind = self.blocks.partition_point(|block| block.last < position);
        let block = self.blocks.get(behind.checked_sub(1)?)?;
        let (first, _) = block.changes().next()?;
        let found = block.changes().filter(|(encoded, _)| matches_path(encoded.path));
        Some((first.position, found.map(|(encoded, _)| encoded.open(acls)).collect()))
    }

    /// Appends a stored block during loading. Fails unless the block directly follows the previous one.
    pub fn load(
        &mut self,
        number: u64,
        bytes: &[u8],
        mut hash: impl FnMut(&[u8]) -> u128,
        weigh: impl Fn(AclId) -> Option<u64>,
    ) -> Result<(), DecodeError> {
        let mut reader = Reader::new(bytes, "change block");
        if number != self.numbers().end || bytes.is_empty() {
            return Err(reader.error());
        }
        let mut block = Block::default();
        let mut last = self.blocks.back().map_or(self.floor, |block| block.last);
        while !reader.is_empty() {
            let before = reader.rest();
            let change = decode(&mut reader)?;
            if change.position <= last {
                return Err(reader.error());
            }
            last = change.position;
            if let Some(key) = index_key(change.path) {
                block.is_indexed = true;
                self.registry_index.insert((key, number));
            }
            let (Some(own), Some(parents)) = (weigh(change.acl), weigh(change.parent_acl)) else {
                return Err(reader.error());
            };
            let encoded = &before[..before.len() - reader.rest().len()];
            block.add(
                encoded,
                hash(encoded),
                change.position,
                [(change.acl, own), (change.parent_acl, parents)],
            );
        }
        if block.bytes.len() < BLOCK_BYTES {
            block.bytes.reserve(BLOCK_BYTES + 256 - block.bytes.len());
        }
        self.bytes += block.bytes.len() as u64;
        self.acl_weight += block.acl_weight;
        self.count += u64::from(block.count);
        self.blocks.push_back(block);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::AclEntry;
    use crate::id::{SessionId, Timestamp, Zxid};
    use crate::record::change::encode;
    use crate::tree::znode::Stat;
    use crate::watches::change::{ChangeKind, Value};

    fn change(zxid: u64, ordinal: u32) -> Change {
        let zxids = (Zxid(zxid), Zxid(zxid.saturating_sub(200)), Zxid(zxid + 1));
        let stat = Stat {
            czxid: zxids.1,
            mzxid: zxids.0,
            pzxid: zxids.2,
            ctime: Timestamp(-9),
            mtime: Timestamp(1 << 50),
            version: i32::MIN,
            cversion: -1,
            aversion: i32::MAX,
            ephemeral_owner: SessionId(u64::MAX),
            data_length: 3,
            num_children: 0,
        };
        let values = [Value::Kept(None), Value::NotKept, Value::Kept(Some("abc".into()))];
        Change {
            position: Position { zxid: Zxid(zxid), ordinal },
            kind: [ChangeKind::Created, ChangeKind::Deleted, ChangeKind::DataChanged][zxid as usize % 3],
            path: format!("/group-{}/node-{zxid}", zxid / 50).into(),
            stat,
            value: values[ordinal as usize % 3].clone(),
            acl: AclEntry::open().into(),
            parent_acl: AclEntry::open().into(),
        }
    }

    #[test]
    fn changes_round_trip_from_every_retained_position() {
        let mut acls = AclTable::default();
        let (acl, _) = acls.acquire(&AclEntry::open());
        let (mut log, mut model) = (ChangeLog::default(), Vec::new());
        for number in 1..2_000u64 {
            let change = change(number / 3 + 1, (number % 3) as u32);
            let mut encoded = Vec::new();
            encode(&change, [acl, acl], &mut encoded);
            log.append(&encoded, 0, change.position, [(acl, 0); 2]);
            model.push(change);
            while log.evict(40_000, true).is_some() {}
        }
        assert!(log.bytes() <= 40_000 && log.floor > Position::default());
        let kept = model.iter().filter(|change| change.position > log.floor).count();
        assert_eq!(log.count(), kept as u64);
        for (index, from) in model.iter().enumerate() {
            if from.position >= log.floor {
                assert!(log.since(from.position, "/", &acls).eq(model[index + 1..].iter().cloned()));
                for root in ancestors(&from.path).take(1).chain([&*from.path]) {
                    let within = model[index + 1..].iter().filter(|change| is_within(&change.path, root));
                    assert!(log.since(from.position, root, &acls).eq(within.cloned()));
                }
            }
        }
        assert_eq!(log.since(Position::after(Zxid(9_999)), "/", &acls).count(), 0);
        assert!(!log.blocks[0].may_affect(subtree_key("/other")));
    }
}
