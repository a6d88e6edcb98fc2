//! Tracks every change to the state's records (its nodes, sessions and so on, in their stored form), for
//! checkpoints and for the state digest. The digest is a checksum: the sum of the hashes of all records.
//!
//! Before a record changes, a `touch` hook does three things. It subtracts the record's old hash from the
//! digest, once per transaction. It saves the old value if a running checkpoint still needs it. And it marks
//! the record dirty for the next checkpoint. [`State::finish_command`] adds the new hashes at the end of the
//! command.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use bytes::Bytes;

use super::digest_scan::DigestScan;
use super::frozen::{Frozen, encode_session};
use super::full_view::FullView;
use super::{Digest, State};
use crate::access::acl::AclEntry;
use crate::access::acl_table::AclId;
use crate::id::SessionId;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::operations::command::RequestId;
use crate::record::meta::acl_parts;
use crate::record::node::encode_node;
use crate::record::{ELEMENT_CHANGE, RecordId, element_hash, part_count};
use crate::sessions::Session;
use crate::sessions::request_table::{CachedRequest, request_element};
use crate::tree::node::{DataStorage, INLINE_DATA_MAX, Mark, Slot};
use crate::tree::slab::SlotSet;
use crate::watches::change::Change;

/// Tracks changes to the state, in order to keep the state's checksum (`digest`) current and to know what the
/// next checkpoint must write. The journal itself is kept only in memory.
#[derive(Debug)]
pub(super) struct Journal {
    /// The digest without the meta record. Every command changes that record, so it is hashed only on demand.
    digest: u128,
    /// The current "dirty" value: modifying a node, session or cached reply sets that record's dirty flag to
    /// this value. The value alternates between `Even` and `Odd` each time a checkpoint starts. This
    /// distinguishes new changes from those that the running checkpoint has yet to write.
    pub mark: Mark,
    pub dirty: Dirty,
    pub frozen: Option<Box<Frozen>>,
    pub full_view: Option<Box<FullView>>,
    /// The total size of all sessions' cached replies.
    pub reply_bytes: u64,
    pub scan: DigestScan,
    /// The nodes modified by the current command. Their hashes are added back to the digest when it ends.
    touched: Vec<Slot>,
    settings_hash: u128,
    cluster_hash: u128,
    /// The highest number of storage keys that the encoded cluster metadata has been split across since it
    /// was loaded. If the metadata has shrunk, a checkpoint uses this number to delete the leftover keys.
    pub cluster_parts: u16,
    pub scratch: Vec<u8>,
    /// A buffer that holds, for each change in a transaction, the ACL ids of the changed node and of its
    /// parent. It is reused to avoid an allocation per transaction.
    pub change_acls: Vec<[AclId; 2]>,
}

/// The records that the next checkpoint must write. A large record is split across several storage keys, so
/// most ids are paired with the number of keys that the record occupies now. If the record has shrunk, the
/// checkpoint deletes the extra keys.
#[derive(Debug, Default)]
pub(super) struct Dirty {
    pub nodes: SlotSet,
    pub data: BTreeMap<Slot, u16>,
    pub acls: BTreeMap<AclId, u16>,
    pub sessions: Vec<(SessionId, u16)>,
    pub requests: Vec<(RequestId, u16)>,
    /// The number of the first block of the change log that the next checkpoint must write. It also writes
    /// all later blocks.
    pub blocks_from: u64,
    /// The numbers of the change log blocks that are in storage as of the last checkpoint. The next
    /// checkpoint deletes those that have since been evicted from the log.
    pub blocks_stored: Range<u64>,
    /// The size of the stored versions of the dirty nodes and their data.
    pub superseded_bytes: u64,
}

impl Default for Journal {
    fn default() -> Journal {
        Journal {
            digest: 0,
            mark: Mark::Even,
            dirty: Dirty::default(),
            frozen: None,
            full_view: None,
            reply_bytes: 0,
            scan: DigestScan::default(),
            touched: Vec::new(),
            settings_hash: 0,
            cluster_hash: 0,
            cluster_parts: 0,
            scratch: Vec::with_capacity(4096),
            change_acls: Vec::new(),
        }
    }
}

impl Mark {
    /// Returns `Odd` for `Even`, and `Even` otherwise. Modified records are flagged with one of these two
    /// values, which alternate from one checkpoint to the next.
    pub(super) fn other(self) -> Mark {
        if self == Mark::Even { Mark::Odd } else { Mark::Even }
    }
}

impl Journal {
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
        Digest(self.journal.digest.wrapping_add(self.meta_element()))
    }

    /// Estimates how many bytes of stored records the next checkpoint will replace or delete.
    pub fn superseded_bytes(&self) -> u64 {
        self.journal.dirty.superseded_bytes
    }

    /// Prepares for a change to a node: subtracts its hash from the state's checksum, marks it dirty, and
    /// saves its old value if a running checkpoint still needs it. Must be called before the node is created,
    /// modified or deleted.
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
        let old = || exists.then(|| Bytes::copy_from_slice(&scratch[prefix..]));
        if let Some(view) = &mut self.journal.full_view {
            view.save(RecordId::Node(slot), old);
        }
        if !is_dirty {
            self.journal.dirty.nodes.insert(slot);
            self.journal.dirty.superseded_bytes += if exists { scratch.len() as u64 } else { 0 };
            if mark != Mark::Clean
                && let Some(frozen) = &mut self.journal.frozen
                && frozen.keeps_values
                && !is_injected(InjectedBug::FrozenViewMoves)
            {
                frozen.nodes.save(slot, old);
            }
        }
        self.journal.scratch = scratch;
        let mark = self.journal.mark;
        let node = self.tree.node_mut(slot);
        node.set_touched(true);
        node.set_mark(mark);
    }

    /// Prepares for setting a node's data to `data`, and must be called before that change. Large data is
    /// stored in a record of its own, apart from the node. If the old or the new data is large, this method
    /// marks that record dirty for the next checkpoint.
    pub(super) fn touch_data(&mut self, slot: Slot, data: Option<&[u8]>) {
        let node = self.tree.node(slot);
        let was_large = !node.is_vacant() && node.data_storage() == DataStorage::Large;
        if !was_large && data.is_none_or(|data| data.len() <= INLINE_DATA_MAX) {
            return;
        }
        self.preserve(RecordId::Data(slot));
        let old = self.tree.large(slot);
        let parts = old.map_or(0, |old| part_count(old.data.len()));
        if let Entry::Vacant(entry) = self.journal.dirty.data.entry(slot) {
            entry.insert(parts);
            self.journal.dirty.superseded_bytes += old.map_or(0, |old| old.data.len() as u64);
        }
        if let Some(frozen) = &mut self.journal.frozen
            && frozen.keeps_values
        {
            frozen.data.save_if_unread(slot, || old.map(|old| old.data.clone()));
        }
    }

    /// Interns an ACL and increments its reference count. Returns its id.
    pub(super) fn acquire_acl(&mut self, list: &[AclEntry]) -> AclId {
        let (id, is_new) = self.acls.acquire(list);
        if is_new {
            if let Some(view) = &mut self.journal.full_view {
                view.save(RecordId::Acl(id), || None);
            }
            self.journal.dirty.acls.entry(id).or_insert(0);
            if let Some(frozen) = &mut self.journal.frozen {
                frozen.acls.save_if_unread(id, || None);
            }
            let hash = self.element(RecordId::Acl(id));
            self.journal.add(hash);
        }
        id
    }

    /// Decrements an ACL's reference count, and removes the ACL when the count reaches zero.
    pub(super) fn release_acl(&mut self, id: AclId) {
        if !self.acls.release(id) {
            return;
        }
        self.preserve(RecordId::Acl(id));
        let hash = self.element(RecordId::Acl(id));
        self.journal.subtract(hash);
        let list = self.acls.list(id);
        let parts = acl_parts(list);
        self.journal.dirty.acls.entry(id).or_insert(parts);
        if let Some(frozen) = &mut self.journal.frozen {
            frozen.acls.save_if_unread(id, || Some(list.clone()));
        }
        self.acls.remove(id);
    }

    /// Adds a newly opened session.
    pub(super) fn add_session(&mut self, id: SessionId, mut session: Session) {
        self.preserve(RecordId::Session(id));
        self.journal.reply_bytes += session.cached_bytes();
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
            self.journal.reply_bytes -= session.cached_bytes();
            edit(session, &mut self.journal.scratch);
            self.journal.reply_bytes += session.cached_bytes();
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
            if let Some(usage) = session.counted_team().and_then(|team| self.ledger.get_mut(team)) {
                usage.sessions -= 1;
            }
            self.journal.reply_bytes -= session.cached_bytes();
            self.journal.subtract(session.hash());
        }
    }

    /// Caches the reply for a new request id in the deduplication table, so that a retry gets the same reply.
    pub(super) fn cache_request(&mut self, id: &RequestId, entry: CachedRequest) {
        self.journal.dirty.requests.push((id.clone(), 0));
        self.insert_request(id, entry);
    }

    /// Replaces the reply that the deduplication table has cached for a request id.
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
        self.preserve(RecordId::Request(id.clone()));
        let hash = request_element(id, &entry.reply, &mut self.journal.scratch);
        self.journal.add(hash);
        self.requests.insert(id.clone(), entry);
    }

    /// Removes a request id's entry from the deduplication table, and marks its record dirty for the next
    /// checkpoint.
    fn remove_request(&mut self, id: &RequestId) {
        self.preserve(RecordId::Request(id.clone()));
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

    /// Appends a change to the change log, the history from which watches resume.
    ///
    /// Before it starts a new block of the log, this method evicts old blocks if the log exceeds its size
    /// limit. This bounds memory use during a large transaction. The log ends up the same as if blocks were
    /// evicted only at the end of the transaction.
    pub(super) fn log_change(&mut self, change: &Change, acls: [AclId; 2]) {
        if self.changes.is_at_block_end() {
            self.trim_change_log();
        }
        let scratch = &mut self.journal.scratch;
        scratch.clear();
        scratch.push(ELEMENT_CHANGE);
        crate::record::change::encode(change, acls, scratch);
        let hash = element_hash(scratch);
        let weighed = acls.map(|acl| (acl, self.acls.weight(acl)));
        self.changes.append(&scratch[1..], hash, change.position, weighed);
        self.changes.index_last(&change.path);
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
            if let Some(view) = &mut self.journal.full_view {
                view.save(RecordId::Changes(number), || Some(block.bytes().to_vec().into()));
            }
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
            self.tree.reindex(slot);
        }
        self.journal.touched = touched;
        self.journal.scratch = scratch;
    }

    /// Updates the settings' hash in the digest. Must be called after the settings change.
    pub(super) fn rehash_settings(&mut self) {
        let hash = self.element(RecordId::Settings);
        let old = std::mem::replace(&mut self.journal.settings_hash, hash);
        self.journal.subtract(old);
        self.journal.add(hash);
    }

    /// Updates the state's checksum after a change to the cluster metadata (`self.cluster`). Must be called
    /// after every such change.
    pub(super) fn rehash_cluster(&mut self) {
        let value = self.cluster.encode();
        let parts = part_count(value.as_ref().map_or(0, Vec::len));
        self.journal.cluster_parts = self.journal.cluster_parts.max(parts);
        let hash = value.map_or(0, |value| RecordId::Cluster.element(&value));
        let old = std::mem::replace(&mut self.journal.cluster_hash, hash);
        self.journal.subtract(old);
        self.journal.add(hash);
    }

    /// Initialises the digest after loading. No record is dirty, because the state matches what is stored.
    pub(super) fn start_clean(&mut self) {
        let numbers = self.changes.numbers();
        self.journal.dirty.blocks_from = numbers.end.saturating_sub(1);
        self.journal.dirty.blocks_stored = numbers;
        self.journal.reply_bytes = self.sessions.values().map(Session::cached_bytes).sum();
        self.rehash_settings();
        self.rehash_cluster();
        self.finish_command();
        self.journal.digest = self.recompute_digest().0.wrapping_sub(self.meta_element());
    }

    fn touch_session(&mut self, id: SessionId) {
        self.preserve(RecordId::Session(id));
        let Some(session) = self.sessions.get_mut(&id) else { return };
        if session.mark == self.journal.mark {
            return;
        }
        let parts = match session.encoded_length_max() {
            length if part_count(length) == 1 => 1,
            _ => part_count(encode_session(session).len()),
        };
        self.journal.dirty.sessions.push((id, parts));
        if session.mark != Mark::Clean
            && let Some(frozen) = &mut self.journal.frozen
        {
            frozen.sessions.save(id, || Some(encode_session(session)));
        }
        session.mark = self.journal.mark;
    }
}
