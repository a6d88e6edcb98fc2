//! Recomputes the digest in steps, between which commands may be applied.
//!
//! The scan sums the hashes of the nodes in slot order. When a command changes a node that the scan has
//! passed, the journal corrects the sum in the same way as it corrects the digest. The other records are
//! bounded in size, and are hashed in the last step. A scan is local to a member and does not affect apply.

use super::records::encode_node;
use super::{Digest, State};
use crate::record::{RecordId, element_hash};
use crate::tree::node::Slot;

/// The progress of a scan.
#[derive(Debug, Default)]
pub(super) struct DigestScan {
    next: Slot,
    /// The sum of the current hashes of the nodes below `next`.
    sum: u128,
}

impl DigestScan {
    /// Adds `change` to the sum if the scan has passed `slot`.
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

    /// Hashes up to `nodes` more nodes. After the last node, returns what [`State::recompute_digest`] would
    /// return now, and resets the scan.
    pub fn scan_digest(&mut self, nodes: u32) -> Option<Digest> {
        let DigestScan { next, mut sum } = std::mem::take(&mut self.journal.scan);
        let end = next.saturating_add(nodes).min(self.tree.slots());
        let mut scratch = Vec::new();
        for slot in next..end {
            scratch.clear();
            RecordId::Node(slot).put_prefix(&mut scratch);
            if encode_node(&self.tree, slot, &mut scratch) {
                sum = sum.wrapping_add(element_hash(&scratch));
            }
        }
        if end < self.tree.slots() {
            self.journal.scan = DigestScan { next: end, sum };
            return None;
        }
        Some(Digest(sum.wrapping_add(self.recompute_digest_with(std::iter::empty()).0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::AclEntry;
    use crate::command::{Command, Create, EntryHeader, Operation, Origin};
    use crate::znode::CreateMode;

    fn apply(state: &mut State, operation: Operation) {
        let command = Command { origin: Origin::Internal, identities: Vec::new(), operation };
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
}
