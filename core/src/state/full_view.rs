//! A copy-on-write, point-in-time view of *all* records, from which a compaction writes a new checkpoint.
//!
//! A cursor visits the live state in key order. If a record ahead of the cursor is about to change, `journal.rs`
//! first saves its old value here. Creating the view therefore takes constant time.
//!
//! The saved values must not wait for the cursor, because a heavy load changes most of the state in that time. When
//! they exceed a limit, the cursor pauses, and a *sweep* returns them early. The cursor later skips those records.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Unbounded};
use std::ops::Range;

use bytes::Bytes;

use super::State;
use crate::access::acl_table::AclId;
use crate::id::SessionId;
use crate::record::{Record, RecordId};
use crate::tree::node::Slot;
use crate::tree::slab::SlotSet;

/// Visiting an id counts as this many bytes of a chunk, so that skipping vacant slots takes bounded time too.
const VISIT_BYTES: usize = 8;
/// The memory that a saved value takes besides its bytes.
const ENTRY_BYTES: usize = 128;
/// A sweep begins when the saved values exceed the size of all records divided by this number. Each sweep breaks the
/// key order, which costs the checkpoint one more file.
const SWEEP_DIVISOR: u64 = 16;
/// The saved values must also exceed this many chunks, so that a small state needs no sweep.
const SWEEP_CHUNKS_MIN: usize = 64;

/// The position of the cursor, and the old values ahead of it.
#[derive(Debug)]
pub(super) struct FullView {
    /// The last id that the cursor has visited.
    cursor: Option<RecordId>,
    /// The values at the time of the freeze. `None` means that the record did not exist, or was already returned.
    saved: BTreeMap<RecordId, Option<Bytes>>,
    saved_bytes: usize,
    /// The nodes whose entry in `saved` would be `None`. They can be too many for a map.
    skipped: SlotSet,
    /// Where the sweep in progress continues.
    sweep: Option<Bound<RecordId>>,
    acls: Range<AclId>,
    slots: Range<Slot>,
    blocks: Range<u64>,
    record_bytes: u64,
}

impl FullView {
    /// Saves the old value of a record, unless the record was already read or saved.
    pub fn save(&mut self, id: RecordId, value: impl FnOnce() -> Option<Bytes>) {
        if !self.is_skipped(&id) && self.cursor.as_ref() < Some(&id) && !self.saved.contains_key(&id) {
            self.insert(id, value());
        }
    }

    fn is_skipped(&self, id: &RecordId) -> bool {
        match id {
            RecordId::Node(slot) => !self.slots.contains(slot) || self.skipped.contains(*slot),
            RecordId::Changes(number) => !self.blocks.contains(number),
            _ => false,
        }
    }

    fn insert(&mut self, id: RecordId, value: Option<Bytes>) {
        if let (RecordId::Node(slot), None) = (&id, &value) {
            self.skipped.insert(*slot);
        } else {
            self.saved_bytes += memory_bytes(&value);
            self.saved.insert(id, value);
        }
    }

    fn remove(&mut self, id: &RecordId) -> Option<Option<Bytes>> {
        self.saved.remove(id).inspect(|value| self.saved_bytes -= memory_bytes(value))
    }

    /// Returns the next record of the sweep. Begins a sweep if the saved values take more than `limit` bytes.
    fn next_swept(&mut self, limit: usize) -> Option<(RecordId, Option<Bytes>)> {
        let from = self.sweep.take().or((self.saved_bytes > limit).then_some(Unbounded))?;
        let id = self.saved.range((from, Unbounded)).next()?.0.clone();
        let value = self.remove(&id)?;
        self.insert(id.clone(), None);
        self.sweep = Some(Excluded(id.clone()));
        Some((id, value))
    }
}

fn memory_bytes(saved: &Option<Bytes>) -> usize {
    saved.as_ref().map_or(0, |value| ENTRY_BYTES + value.len())
}

impl State {
    /// Like [`State::freeze`], but freezes a view of all records, which [`State::full_view_chunk`] returns.
    ///
    /// The view of the changed records then keeps no old values, so it must not be read. Once the full view is durable,
    /// call [`State::mark_frozen_clean`]. Otherwise, call [`State::abandon_frozen`].
    pub fn freeze_full_view(&mut self) {
        self.freeze();
        if let Some(frozen) = &mut self.journal.frozen {
            frozen.keeps_values = false;
        }
        let blocks = self.changes.numbers();
        let mut view = FullView {
            cursor: None,
            saved: BTreeMap::new(),
            saved_bytes: 0,
            skipped: SlotSet::default(),
            sweep: None,
            acls: 0..self.acls.id_end(),
            slots: 0..self.tree.slots(),
            blocks: blocks.clone(),
            record_bytes: self.record_bytes(),
        };
        // The journal does not report changes to these records beforehand.
        let unreported = [RecordId::Meta, RecordId::Settings, RecordId::Cluster].into_iter();
        for id in unreported.chain(blocks.last().map(RecordId::Changes)) {
            view.insert(id.clone(), self.record(&id));
        }
        self.journal.full_view = Some(Box::new(view));
    }

    /// Returns [`State::record_bytes`] as of the full view, or `None` if there is no such view.
    pub fn full_view_bytes(&self) -> Option<u64> {
        self.journal.full_view.as_ref().map(|view| view.record_bytes)
    }

    /// Returns the next records of the full view, up to about `bytes_max` bytes. A chunk may be empty. Returns `None`
    /// once each record has been returned once. The keys ascend, except after a sweep.
    pub fn full_view_chunk(&mut self, bytes_max: usize) -> Option<Vec<Record>> {
        let mut view = self.journal.full_view.take()?;
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        let limit =
            bytes_max.saturating_mul(SWEEP_CHUNKS_MIN).max((view.record_bytes / SWEEP_DIVISOR) as usize);
        while let Some((id, value)) = view.next_swept(limit).or_else(|| self.advance_cursor(&mut view)) {
            bytes += VISIT_BYTES + value.as_ref().map_or(0, Bytes::len);
            chunk.extend(value.into_iter().flat_map(|value| id.parts(value)));
            if bytes > bytes_max {
                self.journal.full_view = Some(view);
                break;
            }
        }
        Some(chunk)
    }

    /// Returns the next id after the cursor, with its value if that has yet to be returned.
    fn advance_cursor(&self, view: &mut FullView) -> Option<(RecordId, Option<Bytes>)> {
        // The cluster record has the highest key and is always saved, so the view ends with the saved values.
        let id = view.saved.keys().next()?.clone().min(self.id_after_cursor(view));
        let value =
            if view.is_skipped(&id) { None } else { view.remove(&id).unwrap_or_else(|| self.record(&id)) };
        view.cursor = Some(id.clone());
        Some((id, value))
    }

    /// Saves a record for the full view, if there is one. Must be called before the record changes.
    #[inline]
    pub(super) fn preserve(&mut self, id: RecordId) {
        if let Some(mut view) = self.journal.full_view.take() {
            view.save(id.clone(), || self.record(&id));
            self.journal.full_view = Some(view);
        }
    }

    /// Returns the lowest id after the cursor under which the live state may have a record of the view.
    fn id_after_cursor(&self, view: &FullView) -> RecordId {
        use RecordId::{Acl, Changes, Cluster, Data, Meta, Node, Request, Session, Settings};
        // Each of these searches one kind of record, and continues with the next kind.
        let block = |number| if view.blocks.contains(&number) { Changes(number) } else { Cluster };
        let request =
            |from| self.requests.first_id(from).cloned().map_or_else(|| block(view.blocks.start), Request);
        let session = |from: Bound<SessionId>| match self.sessions.range((from, Unbounded)).next() {
            Some((id, _)) => Session(*id),
            None => request(Unbounded),
        };
        let data = |from| self.tree.first_large_slot(from).map_or_else(|| session(Unbounded), Data);
        let node = |slot| if view.slots.contains(&slot) { Node(slot) } else { data(0) };
        let acl = |id| if view.acls.contains(&id) { Acl(id) } else { node(0) };
        match &view.cursor {
            None => Meta,
            Some(Meta) => Settings,
            Some(Settings) => acl(0),
            Some(Acl(id)) => acl(id + 1),
            Some(Node(slot)) => node(slot + 1),
            Some(Data(slot)) => data(slot + 1),
            Some(Session(id)) => session(Excluded(*id)),
            Some(Request(id)) => request(Excluded(id)),
            Some(Changes(number)) => block(number + 1),
            Some(Cluster) => Cluster,
        }
    }
}
