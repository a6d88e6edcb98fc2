//! Recomputes the state digest (a hash of the whole state) from scratch in small steps, so that commands can
//! be applied between the steps.
//!
//! The scan first sums the hashes of the nodes in slot order. When a command changes a node that was already
//! scanned, `journal.rs` adjusts the partial sum accordingly. The scan then hashes the full blocks of the
//! change log, which never change. The remaining records are bounded in size, and are hashed in the last
//! step. A scan is local to one member and does not affect how commands are applied.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Digest, State};
use crate::record::node::encode_node;
use crate::record::{RecordId, element_hash};
use crate::tree::node::Slot;

/// Hashing a block of the change log takes about as long as hashing this many nodes.
const NODES_PER_BLOCK: u32 = 128;

/// The progress of a scan that recomputes the state digest (a hash of the whole state) in small steps.
#[derive(Debug, Default)]
pub(super) struct DigestScan {
    next: Slot,
    /// The sum of the current hashes of the nodes scanned so far, which are those in slots below `next`.
    sum: u128,
    /// The numbers of the change log blocks that are still to be hashed. `None` until all nodes have been
    /// scanned.
    pending_blocks: Option<Range<u64>>,
    block_hashes: BTreeMap<u64, u128>,
}

impl DigestScan {
    /// Keeps the partial sum correct when a node changes during the scan: adds `change`, the difference in
    /// the node's hash, if `slot` has already been scanned.
    pub(super) fn correct(&mut self, slot: Slot, change: u128) {
        if slot < self.next {
            self.sum = self.sum.wrapping_add(change);
        }
    }
}

impl State {
    /// Discards the progress of [`State::scan_digest`].
    pub fn reset_digest_scan(&mut self) {
        self.journal.scan = DigestScan::default();
    }

    /// Runs one step of recomputing the state digest: hashes up to `nodes` nodes, or an equivalent amount of
    /// the change log. Returns `None` while work remains. The last step returns what
    /// [`State::recompute_digest`] would return now, and resets the scan.
    pub fn scan_digest(&mut self, nodes: u32) -> Option<Digest> {
        let DigestScan { next, mut sum, mut pending_blocks, mut block_hashes } =
            std::mem::take(&mut self.journal.scan);
        let end = next.saturating_add(nodes).min(self.tree.slots());
        let mut scratch = Vec::new();
        for slot in next..end {
            scratch.clear();
            RecordId::Node(slot).put_prefix(&mut scratch);
            if encode_node(&self.tree, slot, &mut scratch) {
                sum = sum.wrapping_add(element_hash(&scratch));
            }
        }
        if end == self.tree.slots() {
            // The newest block can still grow.
            let all = self.changes.numbers();
            let pending = pending_blocks.get_or_insert(all.start..all.end.saturating_sub(1));
            let step = pending.take(nodes.div_ceil(NODES_PER_BLOCK) as usize);
            block_hashes.extend(step.map(|number| (number, self.recompute_block_hash(number))));
        }
        if end < self.tree.slots() || pending_blocks.as_ref().is_some_and(|pending| !pending.is_empty()) {
            self.journal.scan = DigestScan { next: end, sum, pending_blocks, block_hashes };
            return None;
        }
        let block_hash =
            |number| block_hashes.get(&number).copied().unwrap_or_else(|| self.recompute_block_hash(number));
        Some(Digest(sum.wrapping_add(self.recompute_digest_with(std::iter::empty(), block_hash).0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::acl::AclEntry;
    use crate::operations::command::{Command, Create, EntryHeader, Operation, Origin};
    use crate::tree::znode::CreateMode;

    fn apply(state: &mut State, operation: Operation) {
        let command = Command { origin: Origin::Internal, identities: [].into(), operation };
        state.apply(&EntryHeader::default(), &command);
    }

    fn create(path: String) -> Operation {
        Operation::Create(Create { path, data: None, acl: AclEntry::open(), mode: CreateMode::Persistent })
    }

    #[test]
    fn a_scan_follows_concurrent_changes_and_finds_corruption() {
        let mut state = State::new();
        (0..100).for_each(|number| apply(&mut state, create(format!("/{number}"))));
        for step in 0.. {
            if let Some(digest) = state.scan_digest(7) {
                assert!(step > 10, "the scan took only {step} steps");
                assert_eq!(digest, state.digest());
                break;
            }
            apply(&mut state, Operation::Delete { path: format!("/{step}"), version: -1 });
            apply(&mut state, create(format!("/{}/child", 99 - step)));
        }
        state.tree.node_mut(50).version += 1;
        assert_ne!(state.scan_digest(u32::MAX), Some(state.digest()));
    }

    #[test]
    fn the_change_log_is_scanned_in_steps_while_it_grows() {
        let mut state = State::new();
        let change = |state: &mut State| {
            apply(state, create("/n".into()));
            apply(state, Operation::Delete { path: "/n".into(), version: -1 });
        };
        while state.changes.numbers().count() < 10 {
            change(&mut state);
        }
        let mut steps = 1;
        let digest = loop {
            let Some(digest) = state.scan_digest(NODES_PER_BLOCK) else {
                (0..100).for_each(|_| change(&mut state));
                steps += 1;
                continue;
            };
            break digest;
        };
        assert_eq!((digest, steps), (state.digest(), 9));
    }
}
