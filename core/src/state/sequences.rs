//! The end of a node's create counter, which numbers its sequential children.
//!
//! The counter has 32 bits. Names with negative or repeated numbers would give a lock to several clients and
//! reorder a queue. So from cluster version 5, a negative counter is *exhausted*: it numbers no child, and it
//! stays negative.

use super::State;
use crate::error::Error;
use crate::tree::node::Slot;
use crate::tree::path;

impl State {
    /// Returns the path and the remaining sequence numbers of up to `limit` nodes that have used at least half
    /// of theirs, starting with the node that has the fewest.
    pub fn low_sequences(&self, limit: usize) -> impl Iterator<Item = (String, u32)> {
        let remaining = |slot| (1_u32 << 31).saturating_sub(self.tree.node(slot).creates.cast_unsigned());
        let mut nodes: Vec<_> = self.tree.high_counters().map(|slot| (remaining(slot), slot)).collect();
        nodes.sort_unstable();
        nodes.into_iter().take(limit).map(|(remaining, slot)| (self.tree.path(slot), remaining))
    }

    /// Returns the number for a sequential child of `parent`, or `BadArguments` if the counter is exhausted.
    pub(super) fn sequence_number(&self, parent: Slot) -> Result<i32, Error> {
        let number = self.tree.node(parent).creates;
        if number < 0 && self.cluster_version().limits_sequence_numbers() {
            return Err(Error::bad_arguments(format!(
                "{} has no sequence numbers left; once it has no children, delete it and create it again, or \
                 use another parent",
                path::excerpt(&self.tree.path(parent))
            )));
        }
        Ok(number)
    }

    /// Returns the counter that `parent` has after one more create.
    pub(super) fn incremented_creates(&self, parent: Slot) -> i32 {
        match self.tree.node(parent).creates {
            // `cversion` doubles the counter, so it advances exactly as if the counter had wrapped to 0.
            -1 if self.cluster_version().limits_sequence_numbers() => i32::MIN,
            creates => creates.wrapping_add(1),
        }
    }
}
