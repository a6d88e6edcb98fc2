//! A copy-on-write, point-in-time view of the state, called the *frozen view*. It lets a checkpoint write
//! consistent data to disk while new commands are applied. The view contains only the storage records that
//! changed since the previous checkpoint started.
//!
//! Creating the view (*freezing*) takes over the lists of dirty records and encodes a few small metadata
//! records. The checkpoint then reads the records from the live state, one by one. If a record is about to
//! change before it has been read, `journal.rs` first saves its old value in the view. Freezing is therefore
//! cheap, and the view holds copies only of the records that change while it exists.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::journal::Dirty;
use super::{Digest, State};
use crate::access::acl::AclEntry;
use crate::access::acl_table::AclId;
use crate::id::SessionId;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::operations::command::RequestId;
use crate::record::meta::encode_acl;
use crate::record::node::encode_node;
use crate::record::{RecordId, RecordWrite};
use crate::sessions::Session;
use crate::sessions::request_table::CachedRequest;
use crate::tree::node::{Mark, Slot};
use crate::tree::slab::SlotSet;
use crate::watches::change_log::Block;

/// A copy-on-write, point-in-time view of the changed records that a checkpoint has to write. It also tracks
/// how far the checkpoint has read.
#[derive(Debug)]
pub(super) struct Frozen {
    digest: u128,
    /// Whether the old values of nodes and change log blocks are saved. A compaction has its own view of them.
    pub keeps_values: bool,
    meta: Option<Bytes>,
    settings: Option<Bytes>,
    cluster: Option<Bytes>,
    pub acls: Records<AclId, Arc<[AclEntry]>>,
    pub nodes: Nodes,
    pub data: Records<Slot, Bytes>,
    pub sessions: Records<SessionId, Box<[u8]>>,
    pub requests: Records<RequestId, Box<[u8]>>,
    /// The numbers of the change log blocks that the checkpoint has yet to delete from storage, because they
    /// were evicted from the log before the checkpoint started.
    blocks_deleted: Range<u64>,
    /// The numbers of the change log blocks that the checkpoint has yet to write.
    blocks: Range<u64>,
    /// The length in bytes of the change log's last block when the checkpoint started. The block may have
    /// grown since, but the checkpoint writes only this many bytes.
    tail_length: usize,
    blocks_saved: BTreeMap<u64, Block>,
    /// A copy of the change log's dirty tracking from when the checkpoint started: the number of the first
    /// dirty block, and the numbers of the blocks in storage. If the checkpoint fails, both values are
    /// restored so that the next checkpoint covers the same blocks.
    blocks_dirty: (u64, Range<u64>),
    /// The key-value writes for the current record that `frozen_chunk` has not returned yet. A large record
    /// is split across several keys, so it needs several writes.
    pending: VecDeque<RecordWrite>,
}

/// The value that a storage record had when the current checkpoint started, or `None` if the record did not
/// exist then.
type Saved<Value> = Option<Value>;
type SavedNode = Saved<Bytes>;

/// The records of one kind that the current checkpoint has to write, with the old values of those that have
/// changed since it started. A dirty flag ([`Mark`]) on each live session or cached reply shows whether the
/// checkpoint has yet to read it.
#[derive(Debug)]
pub(super) struct Records<Id, Value> {
    /// The ids of the records to write, each with the number of storage keys that the record may currently
    /// occupy. A large record is split across several keys, and if it shrinks, the extra keys must be
    /// deleted.
    ids: Vec<(Id, u16)>,
    emitted: usize,
    saved: BTreeMap<Id, Saved<Value>>,
}

impl<Id: Ord + Clone, Value> Records<Id, Value> {
    fn new(ids: Vec<(Id, u16)>) -> Records<Id, Value> {
        Records { ids, emitted: 0, saved: BTreeMap::new() }
    }

    /// Saves the old value of a record that is about to change, so that the current checkpoint can still
    /// write it. Call this only if the record's dirty flag ([`Mark`]) shows that the checkpoint has yet to
    /// read it.
    pub fn save(&mut self, id: Id, value: impl FnOnce() -> Saved<Value>) {
        self.saved.entry(id).or_insert_with(value);
    }

    /// Saves the old value of an ACL or a large node value that is about to change, if the current checkpoint
    /// has yet to read it. These records are rare and carry no dirty flag, so this searches their sorted ids.
    pub fn save_if_unread(&mut self, id: Id, value: impl FnOnce() -> Saved<Value>) {
        if self.ids[self.emitted..].binary_search_by(|(unread, _)| unread.cmp(&id)).is_ok() {
            self.save(id, value);
        }
    }

    /// Returns the next record for the checkpoint to write: its id, the number of storage keys that it may
    /// currently occupy, and its old value if the record has changed since the checkpoint started.
    fn next(&mut self) -> Option<(Id, u16, Option<Saved<Value>>)> {
        let (id, parts) = self.ids.get(self.emitted)?.clone();
        self.emitted += 1;
        let saved = self.saved.remove(&id);
        Some((id, parts, saved))
    }
}

/// The nodes that the current checkpoint has to write, with the old values of those that have changed since
/// the checkpoint started. A node's record always fits under one storage key, so this type needs none of the
/// key counts that [`Records`] keeps for larger records.
#[derive(Debug)]
pub(super) struct Nodes {
    ids: SlotSet,
    next: Slot,
    saved: BTreeMap<Slot, SavedNode>,
}

impl Nodes {
    /// Saves the old value of a node that is about to change, like [`Records::save`].
    pub fn save(&mut self, slot: Slot, value: impl FnOnce() -> SavedNode) {
        self.saved.entry(slot).or_insert_with(value);
    }

    /// Returns the next node for the checkpoint to write: its slot, and its old value if the node has changed
    /// since the checkpoint started.
    fn next(&mut self) -> Option<(Slot, Option<SavedNode>)> {
        let slot = self.ids.next(self.next)?;
        self.next = slot + 1;
        Some((slot, self.saved.remove(&slot)))
    }
}

impl State {
    /// Freezes a point-in-time view of all records that changed since the previous freeze. An earlier view
    /// that was not fully read is abandoned, and its records are included in the new one.
    pub fn freeze(&mut self) {
        self.abandon_frozen();
        let numbers = self.changes.numbers();
        let next = Dirty {
            blocks_from: numbers.end.saturating_sub(1),
            blocks_stored: numbers.clone(),
            ..Dirty::default()
        };
        let mut dirty = std::mem::replace(&mut self.journal.dirty, next);
        // A session that was deleted and imported again is listed twice.
        merge(&mut dirty.sessions, Vec::new());
        let stored = dirty.blocks_stored.clone();
        let last = self.changes.block(numbers.end.saturating_sub(1));
        self.journal.frozen = Some(Box::new(Frozen {
            digest: self.digest().0,
            keeps_values: true,
            meta: self.record(&RecordId::Meta),
            settings: self.record(&RecordId::Settings),
            cluster: self.record(&RecordId::Cluster),
            acls: Records::new(Vec::from_iter(dirty.acls)),
            nodes: Nodes { ids: dirty.nodes, next: 0, saved: BTreeMap::new() },
            data: Records::new(Vec::from_iter(dirty.data)),
            sessions: Records::new(dirty.sessions),
            requests: Records::new(dirty.requests),
            blocks_deleted: stored.start..numbers.start.clamp(stored.start, stored.end.max(stored.start)),
            blocks: dirty.blocks_from.max(numbers.start)..numbers.end,
            tail_length: last.map_or(0, |block| block.bytes().len()),
            blocks_saved: BTreeMap::new(),
            blocks_dirty: (dirty.blocks_from, stored),
            pending: VecDeque::new(),
        }));
        self.journal.mark = self.journal.mark.other();
    }

    /// Returns the digest that the state had when the view was frozen, or `None` if there is no frozen view.
    pub fn frozen_digest(&self) -> Option<Digest> {
        self.journal.frozen.as_ref().map(|frozen| Digest(frozen.digest))
    }

    /// Returns the next records of the frozen view: at least one record, and about `max_bytes` bytes in
    /// total. An empty result means that the view has been fully read, and has been dropped.
    pub fn frozen_chunk(&mut self, max_bytes: usize) -> Vec<RecordWrite> {
        let Some(mut frozen) = self.journal.frozen.take() else { return Vec::new() };
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while bytes < max_bytes || chunk.is_empty() {
            if frozen.pending.is_empty() && !self.emit_next(&mut frozen) {
                break;
            }
            if let Some(write) = frozen.pending.pop_front() {
                bytes += write.key.len() + write.value.as_ref().map_or(0, Bytes::len);
                chunk.push(write);
            }
        }
        if !chunk.is_empty() {
            self.journal.frozen = Some(frozen);
        }
        chunk
    }

    /// Marks up to `count` records of the frozen view as clean, without reading them, because a compaction has stored
    /// them. Returns false once none is left, and the view has been dropped.
    pub fn mark_frozen_clean(&mut self, count: usize) -> bool {
        let Some(mut frozen) = self.journal.frozen.take() else { return false };
        for _ in 0..count {
            if let Some((slot, _)) = frozen.nodes.next() {
                self.clean_node(slot);
            } else if let Some((id, ..)) = frozen.sessions.next() {
                self.clean_session(id);
            } else if let Some((id, ..)) = frozen.requests.next() {
                self.clean_request(&id);
            } else {
                return false;
            }
        }
        self.journal.frozen = Some(frozen);
        true
    }

    /// Discards the point-in-time views that were frozen for a checkpoint. The changed records become dirty
    /// again, even those already read, so that the next checkpoint writes them. Call this when a checkpoint
    /// fails to become durable.
    pub fn abandon_frozen(&mut self) {
        self.journal.full_view = None;
        let Some(frozen) = self.journal.frozen.take() else { return };
        let mark = self.journal.mark;
        for slot in frozen.nodes.ids.iter() {
            let node = self.tree.node_mut(slot);
            if node.mark() != mark {
                node.set_mark(mark);
                self.journal.dirty.nodes.insert(slot);
            }
        }
        let dirty = &mut self.journal.dirty;
        for (slot, parts) in frozen.data.ids {
            let entry = dirty.data.entry(slot).or_insert(parts);
            *entry = parts.max(*entry);
        }
        for (acl, parts) in frozen.acls.ids {
            let entry = dirty.acls.entry(acl).or_insert(parts);
            *entry = parts.max(*entry);
        }
        for (id, _) in &frozen.sessions.ids {
            if let Some(session) = self.sessions.get_mut(id) {
                session.mark = mark;
            }
        }
        for (id, _) in &frozen.requests.ids {
            if let Some(entry) = self.requests.get_mut(id) {
                entry.mark = mark;
            }
        }
        merge(&mut dirty.sessions, frozen.sessions.ids);
        merge(&mut dirty.requests, frozen.requests.ids);
        let (from, stored) = frozen.blocks_dirty;
        dirty.blocks_from = dirty.blocks_from.min(from);
        dirty.blocks_stored.start = dirty.blocks_stored.start.min(stored.start);
    }

    /// Encodes the next record that the checkpoint has to write or delete, and queues the resulting key-value
    /// writes in `frozen.pending`. Returns false if no record is left.
    fn emit_next(&mut self, frozen: &mut Frozen) -> bool {
        if let Some(meta) = frozen.meta.take() {
            frozen.emit(RecordId::Meta, 0, Some(meta));
        } else if let Some(settings) = frozen.settings.take() {
            frozen.emit(RecordId::Settings, 0, Some(settings));
        } else if let Some((id, parts, saved)) = frozen.acls.next() {
            let live = || self.acls.contains(id).then(|| self.acls.list(id).clone());
            let list = saved.unwrap_or_else(live);
            frozen.emit(RecordId::Acl(id), parts, list.map(|list| encode_acl(&list).into()));
        } else if let Some((slot, saved)) = frozen.nodes.next() {
            let value = match saved {
                Some(saved) => saved,
                None => {
                    self.clean_node(slot);
                    let mut value = Vec::with_capacity(128);
                    encode_node(&self.tree, slot, &mut value).then(|| value.into())
                }
            };
            frozen.emit(RecordId::Node(slot), 1, value);
        } else if let Some((slot, parts, saved)) = frozen.data.next() {
            let live = || self.tree.large(slot).map(|large| large.data.clone());
            frozen.emit(RecordId::Data(slot), parts, saved.unwrap_or_else(live));
        } else if let Some((id, parts, saved)) = frozen.sessions.next() {
            let value = saved.unwrap_or_else(|| self.clean_session(id).map(encode_session));
            frozen.emit(RecordId::Session(id), parts, value.map(Bytes::from));
        } else if let Some((id, parts, saved)) = frozen.requests.next() {
            let value = saved.unwrap_or_else(|| self.clean_request(&id).map(|entry| entry.reply.clone()));
            frozen.emit(RecordId::Request(id), parts, value.map(Bytes::from));
        } else if let Some(number) = frozen.blocks_deleted.next() {
            frozen.emit(RecordId::Changes(number), 1, None);
        } else if let Some(number) = frozen.blocks.next() {
            let saved = frozen.blocks_saved.remove(&number);
            let is_tail = frozen.blocks.is_empty();
            let value = saved.as_ref().or_else(|| self.changes.block(number)).map(|block| {
                let length = if is_tail { frozen.tail_length } else { block.bytes().len() };
                Bytes::copy_from_slice(&block.bytes()[..length])
            });
            frozen.emit(RecordId::Changes(number), 0, value);
        } else if let Some(cluster) = frozen.cluster.take() {
            frozen.emit(RecordId::Cluster, self.journal.cluster_parts, Some(cluster));
        } else {
            return false;
        }
        true
    }

    /// Marks a node as clean because the current checkpoint is reading its live value. Later changes to the
    /// node then do not have to save its old value for that checkpoint.
    fn clean_node(&mut self, slot: Slot) {
        let generation = self.journal.mark;
        let node = self.tree.node_mut(slot);
        if node.mark() != generation {
            node.set_mark(Mark::Clean);
        }
    }

    fn clean_session(&mut self, id: SessionId) -> Option<&Session> {
        let generation = self.journal.mark;
        let session = self.sessions.get_mut(&id)?;
        if session.mark != generation {
            session.mark = Mark::Clean;
        }
        Some(session)
    }

    fn clean_request(&mut self, id: &RequestId) -> Option<&CachedRequest> {
        let generation = self.journal.mark;
        let entry = self.requests.get_mut(id)?;
        if entry.mark != generation {
            entry.mark = Mark::Clean;
        }
        Some(entry)
    }
}

pub(super) fn encode_session(session: &Session) -> Box<[u8]> {
    let mut value = Vec::with_capacity(session.encoded_length_max());
    session.encode(&mut value);
    value.into()
}

/// Adds the record ids in `again`, which an abandoned checkpoint did not store, to the list `dirty`. Removes
/// duplicates, because a checkpoint must write each record only once.
fn merge<Id: Ord>(dirty: &mut Vec<(Id, u16)>, again: Vec<(Id, u16)>) {
    let mut merged = BTreeMap::new();
    for (id, parts) in dirty.drain(..).chain(again) {
        let entry = merged.entry(id).or_insert(parts);
        *entry = parts.max(*entry);
    }
    dirty.extend(merged);
}

impl Frozen {
    /// Keeps a block that is being evicted from the change log, if the current checkpoint has yet to write
    /// it.
    pub fn save_block(&mut self, number: u64, block: Block) {
        if self.keeps_values && self.blocks.contains(&number) {
            self.blocks_saved.insert(number, block);
        }
    }

    fn emit(&mut self, id: RecordId, parts_stored: u16, value: Option<Bytes>) {
        if value.is_none() && is_injected(InjectedBug::DeletedRecordsKept) {
            return;
        }
        let mut emitted = 0;
        for record in value.into_iter().flat_map(|value| id.parts(value)) {
            self.pending.push_back(RecordWrite { key: record.key, value: Some(record.value) });
            emitted += 1;
        }
        // Delete the stored parts beyond the record's new length. For a deleted record, always delete at
        // least the first part.
        let stored = if emitted == 0 { parts_stored.max(1) } else { parts_stored };
        for part in emitted..stored {
            self.pending.push_back(RecordWrite { key: id.key(part), value: None });
        }
    }
}
