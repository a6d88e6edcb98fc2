//! Stores all znodes in a slab, which consists of chunks that never move. A new node gets the lowest free
//! slot (index).
//!
//! A node's slot is also its key on disk and in snapshots, so all members must choose the same slot for a new
//! node. The choice depends only on which slots are occupied, so a member that has restarted still chooses
//! the same slot as the others.

use std::ops::{Index, IndexMut};

use super::node::{NO_SLOT, Node, Slot};

/// The number of nodes per chunk. Growing the slab allocates 48 KiB and never copies existing nodes.
const CHUNK: usize = 512;

/// The storage for all node slots, occupied or vacant.
#[derive(Debug)]
pub(crate) struct Slab {
    /// The chunks of nodes. An entry is `None` until one of its slots is allocated, because the slots of a
    /// loaded state can have large gaps.
    chunks: Vec<Option<Box<[Node]>>>,
    /// The entry returned for slots in an unallocated chunk.
    vacant: Node,
    /// One past the highest slot that has ever been allocated.
    length: u32,
    free: FreeSlots,
}

impl Default for Slab {
    fn default() -> Slab {
        Slab { chunks: Vec::new(), vacant: Node::vacant(), length: 0, free: FreeSlots::default() }
    }
}

impl Slab {
    /// Allocates the lowest vacant slot. The caller must then occupy it.
    pub fn take_lowest(&mut self) -> Slot {
        let slot = self.free.lowest().unwrap_or_else(|| {
            let slot = self.length;
            assert!(slot < NO_SLOT, "cannot create a node: the tree has reached its limit of 2^32 - 1 nodes");
            self.grow_to(slot + 1);
            slot
        });
        self.entry_mut(slot);
        self.free.remove(slot);
        slot
    }

    /// Allocates a specific slot, for loading or undo. Returns false if the slot is occupied.
    pub fn take(&mut self, slot: Slot) -> bool {
        if slot >= self.length {
            self.grow_to(slot + 1);
        }
        if !self[slot].is_vacant() {
            return false;
        }
        self.entry_mut(slot);
        self.free.remove(slot);
        true
    }

    /// Frees a slot that the caller has vacated.
    pub fn free(&mut self, slot: Slot) {
        debug_assert!(self[slot].is_vacant());
        self.free.insert(slot);
    }

    /// Returns the node in `slot`, or `None` if the slot is vacant.
    pub fn get(&self, slot: Slot) -> Option<&Node> {
        if slot >= self.length {
            return None;
        }
        let node = &self[slot];
        (!node.is_vacant()).then_some(node)
    }

    /// Returns the occupied slots in ascending order.
    pub fn occupied(&self) -> impl Iterator<Item = Slot> + '_ {
        (0..self.length).filter(|slot| !self[*slot].is_vacant())
    }

    /// Returns the number of slots, occupied or vacant.
    pub fn length(&self) -> u32 {
        self.length
    }

    /// Extends the slab to `length` slots, and marks the new ones as free.
    fn grow_to(&mut self, length: u32) {
        self.chunks.resize_with((length as usize).div_ceil(CHUNK), || None);
        if length > self.length {
            self.free.insert_all(self.length, length - 1);
        }
        self.length = length;
    }

    /// Returns the entry for `slot`, allocating its chunk if necessary.
    fn entry_mut(&mut self, slot: Slot) -> &mut Node {
        let chunk = &mut self.chunks[slot as usize / CHUNK];
        let chunk = chunk.get_or_insert_with(|| (0..CHUNK).map(|_| Node::vacant()).collect());
        &mut chunk[slot as usize % CHUNK]
    }
}

impl Index<Slot> for Slab {
    type Output = Node;

    fn index(&self, slot: Slot) -> &Node {
        match &self.chunks[slot as usize / CHUNK] {
            Some(chunk) => &chunk[slot as usize % CHUNK],
            None => &self.vacant,
        }
    }
}

impl IndexMut<Slot> for Slab {
    fn index_mut(&mut self, slot: Slot) -> &mut Node {
        self.entry_mut(slot)
    }
}

/// A set of free slots, stored as a hierarchical bitmap. Finding the lowest free slot reads one word per
/// level.
///
/// Level 0 has one bit per slot. A bit in level n + 1 is set if the corresponding word in level n is not
/// zero.
#[derive(Debug, Default)]
pub(crate) struct FreeSlots {
    levels: Vec<Vec<u64>>,
}

impl FreeSlots {
    /// Returns the lowest free slot, if any.
    pub fn lowest(&self) -> Option<Slot> {
        let mut word = 0usize;
        for level in self.levels.iter().rev() {
            let bits = *level.get(word)?;
            if bits == 0 {
                return None;
            }
            word = word * 64 + bits.trailing_zeros() as usize;
        }
        (!self.levels.is_empty()).then_some(word as Slot)
    }

    /// Marks a slot as free.
    pub fn insert(&mut self, slot: Slot) {
        self.insert_all(slot, slot);
    }

    /// Marks the slots from `first` to `last`, inclusive, as free.
    pub fn insert_all(&mut self, first: Slot, last: Slot) {
        let (mut first, mut last) = (first as usize, last as usize);
        let mut level = 0;
        loop {
            if self.levels.len() == level {
                self.add_level();
            }
            let words = &mut self.levels[level];
            if words.len() <= last / 64 {
                words.resize(last / 64 + 1, 0);
            }
            let touched = words[first / 64..=last / 64].iter_mut().zip(first / 64..);
            for (word, index) in touched {
                let from = if index == first / 64 { first % 64 } else { 0 };
                let to = if index == last / 64 { last % 64 } else { 63 };
                *word |= (u64::MAX << from) & (u64::MAX >> (63 - to));
            }
            (first, last) = (first / 64, last / 64);
            level += 1;
            if level == self.levels.len() && last == 0 {
                return;
            }
        }
    }

    /// Marks a slot as in use.
    pub fn remove(&mut self, slot: Slot) {
        let mut index = slot as usize;
        for level in &mut self.levels {
            let Some(word) = level.get_mut(index / 64) else { return };
            *word &= !(1 << (index % 64));
            if *word != 0 {
                return;
            }
            index /= 64;
        }
    }

    /// Adds a new top level to the bitmap, with one bit for each word of the previous top level.
    fn add_level(&mut self) {
        let summary = match self.levels.last() {
            None => 0,
            Some(below) => below
                .iter()
                .take(64)
                .enumerate()
                .fold(0, |bits, (index, word)| if *word == 0 { bits } else { bits | 1 << index }),
        };
        self.levels.push(vec![summary]);
    }
}

/// A bit set of slots.
#[derive(Debug, Default)]
pub(crate) struct SlotSet {
    words: Vec<u64>,
}

impl SlotSet {
    /// Adds a slot to the set.
    pub fn insert(&mut self, slot: Slot) {
        let word = slot as usize / 64;
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= 1 << (slot % 64);
    }

    /// Returns whether the set contains a slot.
    pub fn contains(&self, slot: Slot) -> bool {
        self.words.get(slot as usize / 64).is_some_and(|word| word & (1 << (slot % 64)) != 0)
    }

    /// Returns the lowest slot in the set that is at least `from`.
    pub fn next(&self, from: Slot) -> Option<Slot> {
        let mut word = from as usize / 64;
        let mut bits = self.words.get(word)? & (u64::MAX << (from % 64));
        while bits == 0 {
            word += 1;
            bits = *self.words.get(word)?;
        }
        Some((word * 64) as Slot + bits.trailing_zeros())
    }

    /// Returns all slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        let mut from = 0;
        std::iter::from_fn(move || {
            let slot = self.next(from)?;
            from = slot + 1;
            Some(slot)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_lowest_free_slot_matches_a_sorted_set() {
        let (mut fast, mut model) = (FreeSlots::default(), BTreeSet::new());
        let mut random = 1u64;
        for step in 0..200_000u32 {
            random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            let bound = if step % 1000 == 0 { 300_000 } else { 5_000 };
            let slot = ((random >> 33) % bound) as Slot;
            if random & 1 << 20 == 0 {
                fast.insert(slot);
                model.insert(slot);
            } else {
                fast.remove(slot);
                model.remove(&slot);
            }
            assert_eq!(fast.lowest(), model.first().copied());
        }
    }

    #[test]
    fn a_slot_set_iterates_in_order() {
        let mut set = SlotSet::default();
        assert_eq!(set.next(0), None);
        for slot in [700, 0, 63, 64, 700, 5] {
            set.insert(slot);
        }
        assert_eq!(set.iter().collect::<Vec<_>>(), [0, 5, 63, 64, 700]);
        assert_eq!((set.next(6), set.next(701)), (Some(63), None));
    }

    #[test]
    fn a_high_slot_allocates_no_chunks_for_the_gap() {
        let mut slab = Slab::default();
        assert!(slab.take(0) && slab.take(1 << 28));
        assert_eq!(slab.chunks.iter().flatten().count(), 2);
        assert_eq!((slab.take_lowest(), slab.get(12_345).is_none()), (1, true));
    }

    #[test]
    fn an_occupied_slot_is_not_allocated_again() {
        let mut slab = Slab::default();
        assert!(slab.take(3));
        slab[3].occupy("three", super::super::node::Kind::Persistent);
        assert!(!slab.take(3));
        let mut taken = Vec::new();
        for _ in 0..4 {
            let slot = slab.take_lowest();
            slab[slot].occupy("x", super::super::node::Kind::Persistent);
            taken.push(slot);
        }
        assert_eq!(taken, [0, 1, 2, 4]);
    }
}
