//! An in-memory index from log index to disk location. It takes 12 bytes per entry.

use std::collections::VecDeque;

/// The location of one entry's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The segment's number.
    pub segment: u32,
    /// The record's byte offset in the segment.
    pub offset: u32,
    /// The record's length in bytes.
    pub length: u32,
}

/// The locations of a contiguous range of entries.
#[derive(Clone, Debug, Default)]
pub struct Locations {
    first: u64,
    locations: VecDeque<Location>,
}

impl Locations {
    /// Returns the index after the last entry. The result is meaningless if there are no entries.
    pub fn end(&self) -> u64 {
        self.first + self.locations.len() as u64
    }

    /// Adds the location of entry `index`, which must follow the last entry if there is one.
    pub fn push(&mut self, index: u64, location: Location) {
        if self.locations.is_empty() {
            self.first = index;
        }
        debug_assert_eq!(index, self.end(), "log indexes must be consecutive");
        self.locations.push_back(location);
    }

    /// Removes the entries at and above `index`.
    pub fn truncate_from(&mut self, index: u64) {
        self.locations.truncate(usize::try_from(index.saturating_sub(self.first)).unwrap_or(usize::MAX));
    }

    /// Removes the entries below `index`.
    pub fn forget_below(&mut self, index: u64) {
        while self.first < index && self.locations.pop_front().is_some() {
            self.first += 1;
        }
        if self.locations.is_empty() {
            // Release the capacity left over from a burst of writes.
            self.locations.shrink_to(1024);
        }
    }

    /// Returns the location of entry `index`.
    pub fn get(&self, index: u64) -> Option<Location> {
        let position = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.locations.get(position).copied()
    }

    /// Returns the lowest index, or `None` if there are no entries.
    pub fn first(&self) -> Option<u64> {
        (!self.locations.is_empty()).then_some(self.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(offset: u32) -> Location {
        Location { segment: 1, offset, length: 1 }
    }

    #[test]
    fn locations_grow_at_the_end_and_shrink_at_both_ends() {
        let mut locations = Locations::default();
        for index in 5..10 {
            locations.push(index, location(index as u32));
        }
        locations.forget_below(6);
        locations.truncate_from(8);
        assert_eq!((locations.first(), locations.end()), (Some(6), 8));
        assert_eq!(locations.get(7), Some(location(7)));
        assert_eq!((locations.get(5), locations.get(8)), (None, None));
        locations.forget_below(100);
        assert_eq!(locations.first(), None);
        locations.push(200, location(1));
        assert_eq!(locations.first(), Some(200));
    }
}
