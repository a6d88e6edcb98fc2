//! Large lists of children in name order: sorted chunks, searched by short keys.
//!
//! Comparing a child's name requires loading the node and then its name, which costs two cache misses. A
//! binary search among a million names needs twenty comparisons. To avoid most of these loads, each chunk
//! stores a *hint* for each name: the four bytes after the chunk's common prefix. The list also stores a
//! *head* for each chunk: eight bytes of the chunk's first name. Full names are loaded only when hints or
//! heads are equal.
//!
//! Invariants: no chunk is empty; all names in a chunk share their first `Chunk::prefix` bytes, and all names
//! in the list share their first `ManyChildren::prefix` bytes; hints and heads match the names.

use super::node::Slot;
use super::slab::Slab;

/// The maximum number of children per chunk.
const CHUNK: usize = 512;

/// A large list of children, stored as sorted chunks.
#[derive(Debug)]
pub(super) struct ManyChildren {
    total: u32,
    chunks: Vec<Chunk>,
    /// For each chunk, the eight bytes of its first name that follow the list's common prefix.
    heads: Vec<u64>,
    prefix: usize,
}

#[derive(Debug)]
struct Chunk {
    slots: Vec<Slot>,
    hints: Vec<u32>,
    prefix: usize,
}

/// Returns `N` bytes of `name` from `start`, padded with zeros. Names contain no NUL byte, so the padding
/// preserves their sort order.
fn key<const N: usize>(name: &[u8], start: usize) -> [u8; N] {
    let mut key = [0; N];
    let rest = &name[start.min(name.len())..];
    let length = rest.len().min(N);
    key[..length].copy_from_slice(&rest[..length]);
    key
}

fn hint(name: &[u8], prefix: usize) -> u32 {
    u32::from_be_bytes(key(name, prefix))
}

fn head(name: &[u8], prefix: usize) -> u64 {
    u64::from_be_bytes(key(name, prefix))
}

/// Returns the length of the common prefix of two names.
fn common(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

impl ManyChildren {
    /// Creates a list from `slots`, which must be non-empty and sorted by name.
    pub fn new(slab: &Slab, slots: Vec<Slot>) -> ManyChildren {
        let total = slots.len() as u32;
        let mut list = ManyChildren { total, chunks: Vec::new(), heads: Vec::new(), prefix: 0 };
        list.chunks.push(Chunk::new(slab, slots));
        list.rebuild_heads(slab);
        list
    }

    /// Returns the number of children.
    pub fn count(&self) -> u32 {
        self.total
    }

    /// Returns all children in name order.
    pub fn iter(&self) -> ManyWalk<'_> {
        ManyWalk { chunks: &self.chunks, slots: [].iter() }
    }

    /// Returns the children whose names sort after `after`.
    pub fn after(&self, slab: &Slab, after: Option<&str>) -> ManyWalk<'_> {
        let Some(after) = after.map(str::as_bytes) else { return self.iter() };
        let number = self.chunk_of(slab, after);
        let chunk = &self.chunks[number];
        let mut index = chunk.position_of(slab, after);
        if chunk.slots.get(index).is_some_and(|slot| slab[*slot].name_bytes() == after) {
            index += 1;
        }
        ManyWalk { chunks: &self.chunks[number + 1..], slots: chunk.slots[index..].iter() }
    }

    /// Adds a child that is not in the list yet.
    pub fn insert(&mut self, slab: &Slab, child: Slot) {
        let name = slab[child].name_bytes();
        self.total += 1;
        let last = self.chunks.len() - 1;
        let is_last = self.chunks[last].is_before(slab, name);
        let number = if is_last { last } else { self.chunk_of(slab, name) };
        let chunk = &mut self.chunks[number];
        let index = if is_last { chunk.slots.len() } else { chunk.position_of(slab, name) };
        if chunk.slots.len() < CHUNK {
            chunk.insert(slab, index, child);
        } else if index == CHUNK {
            // Start a new chunk instead of splitting, so that ascending names (sequential nodes, bulk loads)
            // fill chunks completely.
            self.heads.insert(number + 1, head(name, self.prefix));
            self.chunks.insert(number + 1, Chunk::new(slab, vec![child]));
        } else {
            let mut upper = chunk.split(slab);
            match index.checked_sub(CHUNK / 2) {
                Some(index) if index > 0 => upper.insert(slab, index, child),
                _ => chunk.insert(slab, index, child),
            }
            self.heads.insert(number + 1, head(slab[upper.slots[0]].name_bytes(), self.prefix));
            self.chunks.insert(number + 1, upper);
        }
        // Only a new first or last name can shorten the list's common prefix.
        let is_first = number == 0 && index == 0;
        if is_first {
            self.heads[0] = head(name, self.prefix);
        }
        if is_first || is_last {
            self.shorten_prefix(slab);
        }
    }

    /// Removes a child, which must be in the list and still have its name in the slab.
    pub fn remove(&mut self, slab: &Slab, child: Slot) {
        let name = slab[child].name_bytes();
        self.total -= 1;
        let number = self.chunk_of(slab, name);
        let chunk = &mut self.chunks[number];
        let index = chunk.position_of(slab, name);
        debug_assert_eq!(chunk.slots.get(index), Some(&child));
        chunk.slots.remove(index);
        chunk.hints.remove(index);
        let left = chunk.slots.len();
        // Merge with the next chunk once both are sparse, to keep the number of chunks low.
        let next = self.chunks.get(number + 1).map_or(CHUNK, |next| next.slots.len());
        if left == 0 && self.chunks.len() > 1 {
            self.chunks.remove(number);
            self.heads.remove(number);
        } else if left + next <= CHUNK / 2 {
            let mut slots = std::mem::take(&mut self.chunks[number].slots);
            slots.extend(self.chunks.remove(number + 1).slots);
            self.heads.remove(number + 1);
            self.chunks[number] = Chunk::new(slab, slots);
        }
        if index == 0
            && let Some(first) = self.chunks.get(number).and_then(|chunk| chunk.slots.first())
        {
            self.heads[number] = head(slab[*first].name_bytes(), self.prefix);
        }
    }

    /// Returns the index of the chunk that holds or would hold `name`: the last chunk whose first name does
    /// not sort after `name`.
    fn chunk_of(&self, slab: &Slab, name: &[u8]) -> usize {
        let Some(first) = self.chunks[0].slots.first() else { return 0 };
        let start = &slab[*first].name_bytes()[..self.prefix];
        if !name.starts_with(start) {
            return if name < start { 0 } else { self.chunks.len() - 1 };
        }
        let head = head(name, self.prefix);
        let above = self.heads.partition_point(|other| *other <= head);
        let equal = self.heads[..above].partition_point(|other| *other < head);
        let starts_at_or_before = |chunk: &Chunk| slab[chunk.slots[0]].name_bytes() <= name;
        let found = equal + self.chunks[equal..above].partition_point(starts_at_or_before);
        found.saturating_sub(1)
    }

    /// Rebuilds the list's search keys if the common prefix of all names has become shorter. Must be called
    /// after an insertion at either end of the list.
    fn shorten_prefix(&mut self, slab: &Slab) {
        if self.common_prefix_length(slab) < self.prefix {
            self.rebuild_heads(slab);
        }
    }

    /// Returns the length of the prefix that all names in the list share. The list is sorted, so it is enough
    /// to compare the first and last names.
    fn common_prefix_length(&self, slab: &Slab) -> usize {
        let first = self.chunks.first().and_then(|chunk| chunk.slots.first());
        let last = self.chunks.last().and_then(|chunk| chunk.slots.last());
        match (first, last) {
            (Some(first), Some(last)) => common(slab[*first].name_bytes(), slab[*last].name_bytes()),
            _ => 0,
        }
    }

    fn rebuild_heads(&mut self, slab: &Slab) {
        self.prefix = self.common_prefix_length(slab);
        let prefix = self.prefix;
        self.heads.clear();
        self.heads.extend(self.chunks.iter().map(|chunk| head(slab[chunk.slots[0]].name_bytes(), prefix)));
    }
}

impl Chunk {
    fn new(slab: &Slab, slots: Vec<Slot>) -> Chunk {
        let mut chunk = Chunk { slots, hints: Vec::with_capacity(CHUNK), prefix: 0 };
        chunk.slots.reserve_exact(CHUNK - chunk.slots.len());
        chunk.rebuild_hints(slab);
        chunk
    }

    /// Returns whether all names in this chunk sort before `name`.
    fn is_before(&self, slab: &Slab, name: &[u8]) -> bool {
        self.slots.last().is_none_or(|last| slab[*last].name_bytes() < name)
    }

    /// Returns the index of `name` in this chunk, or the index at which to insert it.
    fn position_of(&self, slab: &Slab, name: &[u8]) -> usize {
        let Some(first) = self.slots.first() else { return 0 };
        let start = &slab[*first].name_bytes()[..self.prefix];
        if !name.starts_with(start) {
            return if name < start { 0 } else { self.slots.len() };
        }
        let hint = hint(name, self.prefix);
        let above = self.hints.partition_point(|other| *other <= hint);
        let equal = self.hints[..above].partition_point(|other| *other < hint);
        equal + self.slots[equal..above].partition_point(|slot| slab[*slot].name_bytes() < name)
    }

    fn insert(&mut self, slab: &Slab, index: usize, child: Slot) {
        let name = slab[child].name_bytes();
        let any = self.slots.first().map_or(name, |slot| slab[*slot].name_bytes());
        let is_prefixed = name.len() >= self.prefix && name[..self.prefix] == any[..self.prefix];
        self.slots.insert(index, child);
        if is_prefixed {
            self.hints.insert(index, hint(name, self.prefix));
        } else {
            self.rebuild_hints(slab);
        }
    }

    /// Moves the upper half into a new chunk.
    fn split(&mut self, slab: &Slab) -> Chunk {
        let upper = Chunk::new(slab, self.slots.split_off(CHUNK / 2));
        self.slots.reserve_exact(CHUNK - self.slots.len());
        self.rebuild_hints(slab);
        upper
    }

    fn rebuild_hints(&mut self, slab: &Slab) {
        let (Some(first), Some(last)) = (self.slots.first(), self.slots.last()) else {
            self.hints.clear();
            return;
        };
        self.prefix = common(slab[*first].name_bytes(), slab[*last].name_bytes());
        let prefix = self.prefix;
        self.hints.clear();
        self.hints.extend(self.slots.iter().map(|slot| hint(slab[*slot].name_bytes(), prefix)));
    }
}

/// An iterator over a large list in name order.
#[derive(Clone, Debug)]
pub(crate) struct ManyWalk<'a> {
    /// The chunks that have not been visited yet.
    chunks: &'a [Chunk],
    slots: std::slice::Iter<'a, Slot>,
}

impl Iterator for ManyWalk<'_> {
    type Item = Slot;

    fn next(&mut self) -> Option<Slot> {
        loop {
            if let Some(slot) = self.slots.next() {
                return Some(*slot);
            }
            let (chunk, rest) = self.chunks.split_first()?;
            (self.slots, self.chunks) = (chunk.slots.iter(), rest);
        }
    }
}
