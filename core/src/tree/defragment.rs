//! Moves names and values to new allocations, so that the allocator can free the pages that they leave.

use bytes::Bytes;

use super::Tree;

/// A step visits at most this many slots, and ends once it has moved [`STEP_BYTES`]. Either takes well below a
/// millisecond.
const STEP_SLOTS: u32 = 2048;
const STEP_BYTES: usize = 256 << 10;

/// What one step of [`crate::state::State::defragment`] has done.
#[derive(Clone, Copy, Debug)]
pub struct Defragmented {
    /// Where the next step begins, or `None` at the end of the tree.
    pub next: Option<u32>,
    /// The number of bytes that were copied.
    pub moved_bytes: usize,
}

impl Tree {
    /// Runs one step from the slot `first` on.
    pub fn defragment(&mut self, first: u32, should_move: impl Fn(&[u8]) -> bool) -> Defragmented {
        let mut moved_bytes = 0;
        for slot in first..self.slots() {
            if slot - first == STEP_SLOTS || moved_bytes >= STEP_BYTES {
                return Defragmented { next: Some(slot), moved_bytes };
            }
            let Some(node) = self.slab.get(slot) else { continue };
            if should_move(node.text()) {
                moved_bytes += node.text().len();
                self.slab[slot].reallocate();
            }
            // Copying a value that a reader or a checkpoint shares would free nothing.
            if let Some(large) = self.large.get_mut(&slot)
                && large.data.is_unique()
                && should_move(&large.data)
            {
                moved_bytes += large.data.len();
                large.data = Bytes::copy_from_slice(&large.data);
            }
        }
        Defragmented { next: None, moved_bytes }
    }
}
