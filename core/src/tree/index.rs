//! Finds a child by its parent and name: a hash table that grows one bucket at a time.
//!
//! The table uses linear hashing: each insertion splits at most one bucket, so no insertion has to rehash the
//! whole table. The nodes of a bucket are chained through [`super::node::Node::next`]. Their order depends on
//! past insertions and can differ between members. That is harmless, because chains are only searched for an
//! exact name.

use std::hint::black_box;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::node::{NO_SLOT, Slot};
use super::slab::Slab;

/// The number of bucket heads per allocation: the table grows by 16 KiB at a time.
const BLOCK: usize = 4096;
const MASK_FIRST: u32 = 15;
/// The number of buckets that are prefetched into the CPU cache in one batch, just before linear hashing
/// splits them. The batch size equals the table's initial bucket count. Each round of splits therefore
/// consists of whole batches.
const PREFETCH_BUCKETS: usize = MASK_FIRST as usize + 1;

/// A hash table from (parent, name) to slot.
#[derive(Debug)]
pub(crate) struct NameIndex {
    heads: Vec<Box<[Slot]>>,
    /// The next bucket to split. All lower buckets have already been split in the current round of linear
    /// hashing.
    split: u32,
    /// The hash mask for buckets that have not been split yet: the bucket count at the start of the current
    /// round, minus one.
    mask: u32,
    count: u32,
    seed: u64,
}

impl NameIndex {
    /// Returns the seed that was passed to [`NameIndex::new`].
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Creates an empty table. The seed does not affect results; it only makes hash collisions hard to
    /// provoke.
    pub fn new(seed: u64) -> NameIndex {
        let heads = vec![vec![NO_SLOT; BLOCK].into_boxed_slice()];
        NameIndex { heads, split: 0, mask: MASK_FIRST, count: 0, seed }
    }

    /// Creates an empty table that holds `count` nodes without growing.
    pub fn with_capacity(seed: u64, count: u32) -> NameIndex {
        let buckets = count.max(MASK_FIRST + 1);
        let first = 1 << buckets.ilog2();
        let heads = vec![vec![NO_SLOT; BLOCK].into_boxed_slice(); (buckets as usize).div_ceil(BLOCK)];
        NameIndex { heads, split: buckets - first, mask: first - 1, count: 0, seed }
    }

    /// Returns the child of `parent` with this name.
    pub fn find(&self, slab: &Slab, parent: Slot, name: &[u8]) -> Option<Slot> {
        self.find_hashed(slab, self.hash(parent, name), parent, name)
    }

    /// Adds a node unless its parent already has a child with that name. Returns whether it was added. The
    /// node's parent and name must be set.
    pub fn insert_if_new(&mut self, slab: &mut Slab, slot: Slot) -> bool {
        let node = &slab[slot];
        let hash = self.hash(node.parent, node.name_bytes());
        let is_new = self.find_hashed(slab, hash, node.parent, node.name_bytes()).is_none();
        if is_new {
            self.insert_hashed(slab, hash, slot);
        }
        is_new
    }

    /// Finds the hash bucket for (`parent`, `name`). Returns the slot of the bucket's first node, and the
    /// key's tag, which is the top byte of its hash. Each node stores its own tag, so a lookup can skip nodes
    /// whose tag differs.
    pub fn bucket_of(&self, parent: Slot, name: &[u8]) -> (Slot, u8) {
        let hash = self.hash(parent, name);
        (*self.head(self.bucket(hash)), tag(hash))
    }

    fn find_hashed(&self, slab: &Slab, hash: u64, parent: Slot, name: &[u8]) -> Option<Slot> {
        let tag = tag(hash);
        let mut slot = *self.head(self.bucket(hash));
        while slot != NO_SLOT {
            let node = &slab[slot];
            if node.tag == tag && node.parent == parent && node.name_bytes() == name {
                return Some(slot);
            }
            slot = node.next;
        }
        None
    }

    /// Adds a node that is not in the index yet. Its parent and name must be set.
    pub fn insert(&mut self, slab: &mut Slab, slot: Slot) {
        self.insert_hashed(slab, self.hash(slab[slot].parent, slab[slot].name_bytes()), slot);
    }

    fn insert_hashed(&mut self, slab: &mut Slab, hash: u64, slot: Slot) {
        slab[slot].tag = tag(hash);
        self.push(slab, self.bucket(hash), slot);
        self.count += 1;
        if self.count > self.mask + self.split {
            self.split_one(slab);
        }
    }

    /// Removes a node that is in the index. Its parent and name must still be set.
    pub fn remove(&mut self, slab: &mut Slab, slot: Slot) {
        let bucket = self.bucket(self.hash(slab[slot].parent, slab[slot].name_bytes()));
        let next = slab[slot].next;
        let mut current = *self.head(bucket);
        if current == slot {
            *self.head_mut(bucket) = next;
        } else {
            while slab[current].next != slot {
                current = slab[current].next;
            }
            slab[current].next = next;
        }
        self.count -= 1;
    }

    fn split_one(&mut self, slab: &mut Slab) {
        let bucket = self.split;
        if (bucket as usize).is_multiple_of(PREFETCH_BUCKETS) {
            self.prefetch_from(slab, bucket);
        }
        let added = self.mask + 1 + self.split;
        if added as usize == self.heads.len() * BLOCK {
            self.heads.push(vec![NO_SLOT; BLOCK].into_boxed_slice());
        }
        if self.split == self.mask {
            self.mask = self.mask * 2 + 1;
            self.split = 0;
        } else {
            self.split += 1;
        }
        let mut slot = std::mem::replace(self.head_mut(bucket), NO_SLOT);
        while slot != NO_SLOT {
            let next = slab[slot].next;
            let target = self.bucket(self.hash(slab[slot].parent, slab[slot].name_bytes()));
            debug_assert!(target == bucket || target == added);
            self.push(slab, target, slot);
            slot = next;
        }
    }

    /// Loads the nodes and names in `PREFETCH_BUCKETS` buckets, starting at bucket `first`, into the CPU
    /// cache. Like [`super::prefetch`], it walks all their chains in lockstep, so that the cache misses
    /// overlap.
    fn prefetch_from(&self, slab: &Slab, first: u32) {
        let mut chains: [Slot; PREFETCH_BUCKETS] =
            std::array::from_fn(|ahead| *self.head(first + ahead as u32));
        let mut seen = 0;
        while chains != [NO_SLOT; PREFETCH_BUCKETS] {
            for slot in chains.iter_mut().filter(|slot| **slot != NO_SLOT) {
                let node = &slab[*slot];
                seen ^= node.text().first().copied().unwrap_or_default();
                *slot = node.next;
            }
        }
        black_box(seen);
    }

    fn push(&mut self, slab: &mut Slab, bucket: u32, slot: Slot) {
        slab[slot].next = std::mem::replace(self.head_mut(bucket), slot);
    }

    fn hash(&self, parent: Slot, name: &[u8]) -> u64 {
        let seed = self.seed ^ u64::from(parent).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        xxh3_64_with_seed(name, seed)
    }

    fn bucket(&self, hash: u64) -> u32 {
        let low = hash as u32;
        let bucket = low & self.mask;
        if bucket < self.split { low & (self.mask * 2 + 1) } else { bucket }
    }

    fn head(&self, bucket: u32) -> &Slot {
        &self.heads[bucket as usize / BLOCK][bucket as usize % BLOCK]
    }

    fn head_mut(&mut self, bucket: u32) -> &mut Slot {
        &mut self.heads[bucket as usize / BLOCK][bucket as usize % BLOCK]
    }
}

/// Returns the top byte of `hash`, which plays no part in selecting the bucket. Each node stores this byte,
/// so that a lookup can skip most other nodes in a bucket without comparing names.
fn tag(hash: u64) -> u8 {
    (hash >> 56) as u8
}

#[cfg(test)]
mod tests {
    use super::super::node::Kind;
    use super::*;

    #[test]
    fn every_name_is_found_through_growth_and_removal() {
        // The second table is preallocated for about half of the names, so it has to grow too.
        grow_and_shrink(NameIndex::new(5));
        grow_and_shrink(NameIndex::with_capacity(5, 9_001));
    }

    fn grow_and_shrink(mut index: NameIndex) {
        let mut slab = Slab::default();
        let name = |number: u32| format!("name-{number}");
        for number in 0..20_000u32 {
            let slot = slab.take_lowest();
            slab[slot].occupy(&name(number), Kind::Persistent);
            slab[slot].parent = number % 7;
            assert!(index.insert_if_new(&mut slab, slot));
            assert!(!index.insert_if_new(&mut slab, slot));
        }
        for number in (0..20_000u32).step_by(3) {
            index.remove(&mut slab, number);
        }
        for number in 0..20_000u32 {
            let found = index.find(&slab, number % 7, name(number).as_bytes());
            assert_eq!(found, (number % 3 != 0).then_some(number));
            assert_eq!(index.find(&slab, 7, name(number).as_bytes()), None);
        }
    }
}
