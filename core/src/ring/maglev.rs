//! Maglev hashing (Eisenbud et al. 2016): a lookup table that the members fill by taking turns to claim a
//! slot.
//!
//! A lookup costs one memory access. A membership change moves slightly more keys than necessary. Members
//! claim slots in proportion to their weights.

use std::sync::Arc;

use xxhash_rust::xxh64::xxh64;

use super::{Member, Placement, sorted, walk_from};

/// The table size for up to about 650 members. Maglev requires the size to be prime.
const SLOTS_SMALL: u64 = 65_537;
/// The size of the lookup table for more than about 650 members. It is a prime that is large enough for 100
/// slots per member with up to about 6,500 members.
const SLOTS_LARGE: u64 = 655_373;

/// A Maglev table. Immutable: share it behind an `Arc`.
#[derive(Clone, Debug)]
pub struct Maglev {
    members: Arc<[Member]>,
    slots: Vec<u32>,
}

impl Maglev {
    /// Builds a table; the order of the members does not matter.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Maglev {
        let members = sorted(members);
        if members.is_empty() {
            return Maglev { members, slots: Vec::new() };
        }
        let count = if members.len() * 100 < SLOTS_SMALL as usize { SLOTS_SMALL } else { SLOTS_LARGE };
        let mut slots = vec![u32::MAX; count as usize];
        let mut cursors: Vec<Cursor> = members.iter().map(|member| Cursor::new(member, count)).collect();
        let heaviest = members.iter().map(|member| u64::from(member.weight)).max().unwrap_or(1);
        let mut left = count;
        'rounds: loop {
            for (index, (member, cursor)) in members.iter().zip(&mut cursors).enumerate() {
                cursor.credit += u64::from(member.weight);
                if cursor.credit < heaviest {
                    continue;
                }
                cursor.credit -= heaviest;
                cursor.take(&mut slots, index as u32);
                left -= 1;
                if left == 0 {
                    break 'rounds;
                }
            }
        }
        Maglev { members, slots }
    }

    fn slot(&self, hash: u64) -> usize {
        (hash % self.slots.len() as u64) as usize
    }
}

/// A member's cursor into its permutation of the slots.
struct Cursor {
    next: u64,
    skip: u64,
    credit: u64,
}

impl Cursor {
    fn new(member: &Member, slots: u64) -> Cursor {
        let next = xxh64(member.key.as_bytes(), 0) % slots;
        let skip = xxh64(member.key.as_bytes(), 1) % (slots - 1) + 1;
        Cursor { next, skip, credit: 0 }
    }

    /// Claims the next free slot in the permutation for `member`. The table must not be full.
    fn take(&mut self, slots: &mut [u32], member: u32) {
        loop {
            let slot = self.next as usize;
            self.next = (self.next + self.skip) % slots.len() as u64;
            if slots[slot] == u32::MAX {
                slots[slot] = member;
                return;
            }
        }
    }
}

impl Placement for Maglev {
    fn members(&self) -> &[Member] {
        &self.members
    }

    fn owner(&self, hash: u64) -> Option<usize> {
        if self.slots.is_empty() {
            return None;
        }
        Some(self.slots[self.slot(hash)] as usize)
    }

    fn walk(&self, hash: u64) -> Box<dyn Iterator<Item = usize> + '_> {
        if self.slots.is_empty() {
            return Box::new(std::iter::empty());
        }
        walk_from(&self.slots, self.slot(hash), self.members.len())
    }
}
