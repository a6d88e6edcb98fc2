//! Tracks every change to the state, to maintain the digest, the dirty records and the frozen view.
//!
//! Before a record changes, a `touch` hook does three things. It subtracts the record's old hash from the
//! state digest, once per transaction. It saves the old value if the frozen view (the point-in-time view that
//! a checkpoint reads) still needs it. And it marks the record dirty for the next checkpoint.
//! [`State::finish_command`] adds the new hashes at the end of the command.

use std::collections::BTreeMap;
use std::ops::Range;

use super::digest_scan::DigestScan;
use super::frozen::Frozen;
use super::records::{cluster_element, encode_node, encode_settings};
use super::{Digest, State};
use crate::acl::AclEntry;
use crate::acl_table::AclId;
use crate::change::Change;
use crate::change_log;
use crate::command::RequestId;
use crate::id::SessionId;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::record::{ELEMENT_CHANGE, RecordId, element_hash, part_count};
use crate::request_table::{CachedRequest, request_element};
use crate::sessions::Session;
use crate::tree::node::{DataStorage, INLINE_DATA_MAX, Mark, Slot};
use crate::tree::slab::SlotSet;

/// Change tracking for the digest and for checkpoints. None of it is stored in records.
#[derive(Debug)]
pub(super) struct Journal {
    pub digest: u128,
    /// The dirty mark given to nodes, sessions and request ids that are modified now. It alternates between
    /// `Even` and `Odd` each time a checkpoint freezes the state, so records that the running checkpoint has
    /// yet to write carry the other value.
    pub mark: Mark,
    pub dirty: Dirty,
    pub frozen: Option<Box<Frozen>>,
    pub scan: DigestScan,
    /// The nodes modified by the current command. Their hashes are added back to the digest when it ends.
    touched: Vec<Slot>,
    meta_hash: u128,
    settings_hash: u128,
    cluster_hash: u128,
    /// The highest number of parts that the cluster record has been split into since it was loaded. Storage
    /// may still hold that many, so a checkpoint must delete those that are no longer used.
    pub cluster_parts: u16,
    pub scratch: Vec<u8>,
    /// A buffer for the ACL ids of a transaction's changes. It is reused to avoid an allocation per
    /// transaction.
    pub change_acls: Vec<[AclId; 2]>,
}

/// The records to write at the next checkpoint. Each `u16` is the number of parts that storage already holds
/// for the record. The checkpoint deletes the parts that are no longer needed.
#[derive(Debug, Default)]
pub(super) struct Dirty {
    pub nodes: SlotSet,
    pub data: BTreeMap<Slot, u16>,
    pub acls: BTreeMap<AclId, u16>,
    pub sessions: Vec<(SessionId, u16)>,
    pub requests: Vec<(RequestId, u16)>,
    /// The number of the first dirty change block.
    pub blocks_from: u64,
    /// Change blocks that the last checkpoint stored.
    pub blocks_stored: Range<u64>,
}

impl Default for Journal {
    fn default() -> Journal {
        Journal {
            digest: 0,
            mark: Mark::Even,
            dirty: Dirty::default(),
            frozen: None,
            scan: DigestScan::default(),
            touched: Vec::new(),
            meta_hash: 0,
            settings_hash: 0,
            cluster_hash: 0,
            cluster_parts: 0,
            scratch: Vec::with_capacity(4096),
            change_acls: Vec::new(),
        }
    }
}

impl Mark {
    /// Returns the opposite dirty mark: `Odd` for `Even`, and `Even` otherwise.
    pub(super) fn other(self) -> Mark {
        if self == Mark::Even { Mark::Odd } else { Mark::Even }
    }
}

impl Journal {
    /// Resets the digest to that of a state without records.
    pub fn start(&mut self) {
        self.settings_hash = 0;
        self.cluster_hash = 0;
        self.meta_hash = 0;
        self.digest = 0;
    }

    fn add(&mut self, hash: u128) {
        self.digest = self.digest.wrapping_add(hash);
    }

    fn subtract(&mut self, hash: u128) {
        self.digest = self.digest.wrapping_sub(hash);
    }
}

impl State {
    /// Returns the digest of the state, which is updated incrementally with every change.
    pub fn digest(&self) -> Digest {
        Digest(self.journal.digest)
    }

    /// Updates the digest, the dirty set and the frozen view for a node. Must be called before the node is
    /// created, modified or deleted.
    pub(super) fn touch_node(&mut self, slot: Slot) {
        let node = self.tree.node(slot);
        let mark = node.mark();
        let is_dirty = mark == self.journal.mark;
        if node.is_touched() && is_dirty {
            return;
        }
        let mut scratch = std::mem::take(&mut self.journal.scratch);
        scratch.clear();
        RecordId::Node(slot).put_prefix(&mut scratch);
        let prefix = scratch.len();
        let exists = encode_node(&self.tree, slot, &mut scratch);
        if !node.is_touched() {
            self.journal.touched.push(slot);
            if exists {
                let hash = element_hash(&scratch);
                self.journal.subtract(hash);
                self.journal.scan.correct(slot, hash.wrapping_neg());
            }
        }
        if !is_dirty {
            self.journal.dirty.nodes.insert(slot);
            if mark != Mark::Clean
                && let Some(frozen) = &mut self.journal.frozen
                && !is_injected(InjectedBug::FrozenViewMoves)
            {
                frozen.nodes.save(slot, || exists.then(|| scratch[prefix..].into()));
            }
        }
        self.journal.scratch = scratch;
        let mark = self.journal.mark;
        let node = self.tree.node_mut(slot);
        node.set_touched(true);
        node.set_mark(mark);
    }

    /// Marks a node's separate data record as dirty if its old or new data is too large to be stored inline.
    /// Must be called before the node's data is set to `data`.
    pub(super) fn touch_data(&mut self, slot: Slot, data: Option<&[u8]>) {
        let node = self.tree.node(slot);
        let was_large = !node.is_vacant() && node.data_storage() == DataStorage::Large;
        if !was_large && data.is_none_or(|data| data.len() <= INLINE_DATA_MAX) {
            return;
        }
        let old = self.tree.large(slot);
        let parts = old.map_or(0, |old| part_count(old.data.len()));
        self.journal.dirty.data.entry(slot).or_insert(parts);
        if let Some(frozen) = &mut self.journal.frozen {
            frozen.data.save(slot, || old.map(|old| old.data.clone()));
        }
    }

    /// Interns an ACL and increments its reference count. Returns its id.
    pub(super) fn acquire_acl(&mut self, list: &[AclEntry]) -> AclId {
        let (id, is_new) = self.acls.acquire(list);
        if is_new {
            self.journal.dirty.acls.entry(id).or_insert(0);
            if let Some(frozen) = &mut self.journal.frozen {
                frozen.acls.save(id, || None);
            }
            let hash = self.acl_element(id);
            self.journal.add(hash);
        }
        id
    }

    /// Decrements an ACL's reference count, and removes the ACL when the count reaches zero.
    pub(super) fn release_acl(&mut self, id: AclId) {
        if !self.acls.release(id) {
            return;
        }
        let hash = self.acl_element(id);
        self.journal.subtract(hash);
        let list = self.acls.list(id);
        let parts = super::records::acl_parts(list);
        self.journal.dirty.acls.entry(id).or_insert(parts);
        if let Some(frozen) = &mut self.journal.frozen {
            frozen.acls.save(id, || Some(list.clone()));
        }
        self.acls.remove(id);
    }

    /// Adds a newly opened session.
    pub(super) fn add_session(&mut self, id: SessionId, mut session: Session) {
        // The frozen view may have yet to emit the deletion of an imported session with this id.
        if let Some(frozen) = &mut self.journal.frozen {
            frozen.sessions.save(id, || None);
        }
        session.rehash(id, &mut self.journal.scratch);
        session.mark = self.journal.mark;
        self.journal.dirty.sessions.push((id, 0));
        self.journal.add(session.hash());
        self.sessions.insert(id, session);
    }

    /// Applies `edit` to a session, if it exists, and updates the digest.
    pub(super) fn edit_session(&mut self, id: SessionId, edit: impl FnOnce(&mut Session, &mut Vec<u8>)) {
        self.touch_session(id);
        if let Some(session) = self.sessions.get_mut(&id) {
            let old = session.hash();
            edit(session, &mut self.journal.scratch);
            session.rehash(id, &mut self.journal.scratch);
            let new = session.hash();
            self.journal.subtract(old);
            self.journal.add(new);
        }
    }

    /// Removes a session whose ephemeral nodes have already been deleted.
    pub(super) fn remove_session(&mut self, id: SessionId) {
        self.touch_session(id);
        if let Some(session) = self.sessions.remove(&id) {
            debug_assert!(session.ephemerals.is_empty());
            self.journal.subtract(session.hash());
        }
    }

    /// Adds the entry for a new request id.
    pub(super) fn cache_request(&mut self, id: &RequestId, entry: CachedRequest) {
        self.journal.dirty.requests.push((id.clone(), 0));
        self.insert_request(id, entry);
    }

    /// Replaces the entry for a request id.
    pub(super) fn replace_request(&mut self, id: &RequestId, entry: CachedRequest) {
        self.remove_request(id);
        self.insert_request(id, entry);
    }

    /// Evicts the oldest request id if it is older than the deduplication window. Returns whether an id was
    /// evicted.
    pub(super) fn evict_oldest_request(&mut self) -> bool {
        let Some(id) = self.requests.expired() else { return false };
        self.remove_request(&id);
        true
    }

    fn insert_request(&mut self, id: &RequestId, entry: CachedRequest) {
        let hash = request_element(id, &entry.reply, &mut self.journal.scratch);
        self.journal.add(hash);
        self.requests.insert(id.clone(), entry);
    }

    /// Removes a request id's entry from the deduplication table, and marks its record dirty for the next
    /// checkpoint.
    fn remove_request(&mut self, id: &RequestId) {
        let Some(entry) = self.requests.remove(id) else { return };
        let hash = request_element(id, &entry.reply, &mut self.journal.scratch);
        self.journal.subtract(hash);
        if entry.mark != self.journal.mark {
            self.journal.dirty.requests.push((id.clone(), part_count(entry.reply.len())));
            if entry.mark != Mark::Clean
                && let Some(frozen) = &mut self.journal.frozen
            {
                frozen.requests.save(id.clone(), || Some(entry.reply));
            }
        }
    }

    /// Appends a change to the change log. To bound memory during a large transaction, the log is trimmed
    /// whenever a block is full. This leaves the same blocks as trimming once at the end of the transaction.
    pub(super) fn log_change(&mut self, change: &Change, acls: [AclId; 2]) {
        if self.changes.is_at_block_end() {
            self.trim_change_log();
        }
        let scratch = &mut self.journal.scratch;
        scratch.clear();
        scratch.push(ELEMENT_CHANGE);
        change_log::encode(change, acls, scratch);
        let hash = element_hash(scratch);
        let weighed = acls.map(|acl| (acl, self.acls.weight(acl)));
        self.changes.append(&scratch[1..], hash, change.position, weighed);
        self.journal.add(hash);
        for acl in acls {
            self.acls.retain(acl);
        }
    }

    /// Evicts the oldest blocks while the change log exceeds its size limit.
    pub(super) fn trim_change_log(&mut self) {
        let with_acls = self.cluster_version().counts_acls_in_change_log();
        while let Some((number, block)) = self.changes.evict(self.settings.change_log_bytes, with_acls) {
            self.journal.subtract(block.hash);
            for (acl, uses) in block.acls() {
                for _ in 0..*uses {
                    self.release_acl(*acl);
                }
            }
            if let Some(frozen) = &mut self.journal.frozen {
                frozen.save_block(number, block);
            }
        }
    }

    /// Finishes a command by adding the new hashes of all modified records to the digest.
    pub(super) fn finish_command(&mut self) {
        let mut scratch = std::mem::take(&mut self.journal.scratch);
        let mut touched = std::mem::take(&mut self.journal.touched);
        for slot in touched.drain(..) {
            scratch.clear();
            RecordId::Node(slot).put_prefix(&mut scratch);
            if encode_node(&self.tree, slot, &mut scratch) {
                let hash = element_hash(&scratch);
                self.journal.add(hash);
                self.journal.scan.correct(slot, hash);
            }
            self.tree.node_mut(slot).set_touched(false);
        }
        self.journal.touched = touched;
        scratch.clear();
        RecordId::Meta.put_prefix(&mut scratch);
        self.encode_meta(&mut scratch);
        let hash = element_hash(&scratch);
        let old = std::mem::replace(&mut self.journal.meta_hash, hash);
        self.journal.subtract(old);
        self.journal.add(hash);
        self.journal.scratch = scratch;
        if self.journal.settings_hash == 0 {
            self.rehash_settings();
            self.rehash_cluster();
        }
    }

    /// Updates the settings' hash in the digest. Must be called after the settings change.
    pub(super) fn rehash_settings(&mut self) {
        let scratch = &mut self.journal.scratch;
        scratch.clear();
        RecordId::Settings.put_prefix(scratch);
        encode_settings(&self.settings, scratch);
        let hash = element_hash(scratch);
        let old = std::mem::replace(&mut self.journal.settings_hash, hash);
        self.journal.subtract(old);
        self.journal.add(hash);
    }

    /// Updates the cluster record's hash in the digest. Must be called after the cluster record changes.
    pub(super) fn rehash_cluster(&mut self) {
        let value = self.cluster.encode();
        let parts = part_count(value.as_ref().map_or(0, Vec::len));
        self.journal.cluster_parts = self.journal.cluster_parts.max(parts);
        let hash = value.map_or(0, |value| cluster_element(&value));
        let old = std::mem::replace(&mut self.journal.cluster_hash, hash);
        self.journal.subtract(old);
        self.journal.add(hash);
    }

    /// Initialises the digest after loading. No record is dirty, because the state matches what is stored.
    pub(super) fn start_clean(&mut self) {
        let numbers = self.changes.numbers();
        self.journal.dirty.blocks_from = numbers.end.saturating_sub(1);
        self.journal.dirty.blocks_stored = numbers;
        self.journal.start();
        self.finish_command();
        self.journal.digest = self.recompute_digest().0;
    }

    fn touch_session(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        if session.mark == self.journal.mark {
            return;
        }
        let encode = |session: &Session| {
            let mut value = Vec::with_capacity(session.encoded_length_max());
            session.encode(&mut value);
            value
        };
        let parts = match session.encoded_length_max() {
            length if part_count(length) == 1 => 1,
            _ => part_count(encode(session).len()),
        };
        self.journal.dirty.sessions.push((id, parts));
        if session.mark != Mark::Clean
            && let Some(frozen) = &mut self.journal.frozen
        {
            frozen.sessions.save(id, || Some(encode(session).into()));
        }
        session.mark = self.journal.mark;
    }
}
