//! A copy-on-write, point-in-time view of *all* records, from which a compaction writes a new checkpoint.
//!
//! A cursor visits the live state in key order. If a record ahead of the cursor is about to change, `journal.rs`
//! first saves its old value here. Creating the view therefore takes constant time.
//!
//! The view uses no dirty flags, and is independent of the view of the changed records in `frozen.rs`. If a
//! compaction fails, the member can still write those records as an ordinary checkpoint.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Unbounded};
use std::ops::Range;

use bytes::Bytes;

use super::State;
use crate::access::acl_table::AclId;
use crate::id::SessionId;
use crate::record::{Record, RecordId};
use crate::tree::node::Slot;

/// Visiting an id counts as this many bytes of a chunk, so that skipping vacant slots takes bounded time too.
const VISIT_BYTES: usize = 8;

/// The position of the cursor, and the old values ahead of it.
#[derive(Debug)]
pub(super) struct FullView {
    /// The last id that was read.
    cursor: Option<RecordId>,
    /// The values at the time of the freeze. `None` means that the record did not exist.
    saved: BTreeMap<RecordId, Option<Bytes>>,
    acls: Range<AclId>,
    slots: Range<Slot>,
    blocks: Range<u64>,
    record_bytes: u64,
}

impl FullView {
    /// Saves the old value of a record, unless the record was already read or saved.
    pub fn save(&mut self, id: RecordId, value: impl FnOnce() -> Option<Bytes>) {
        let is_newer = match &id {
            RecordId::Node(slot) => !self.slots.contains(slot),
            RecordId::Changes(number) => !self.blocks.contains(number),
            _ => false,
        };
        if !is_newer && self.cursor.as_ref() < Some(&id) {
            self.saved.entry(id).or_insert_with(value);
        }
    }
}

impl State {
    /// Freezes a point-in-time view of all records, replacing any earlier one.
    pub fn freeze_full_view(&mut self) {
        let blocks = self.changes.numbers();
        // The journal does not report changes to these records beforehand.
        let unreported = [RecordId::Meta, RecordId::Settings, RecordId::Cluster].into_iter();
        let unreported = unreported.chain(blocks.clone().next_back().map(RecordId::Changes));
        self.journal.full_view = Some(Box::new(FullView {
            cursor: None,
            saved: unreported.map(|id| (id.clone(), self.record(&id))).collect(),
            acls: 0..self.acls.id_end(),
            slots: 0..self.tree.slots(),
            blocks,
            record_bytes: self.record_bytes(),
        }));
    }

    /// Returns [`State::record_bytes`] as of the full view, or `None` if there is no such view.
    pub fn full_view_bytes(&self) -> Option<u64> {
        self.journal.full_view.as_ref().map(|view| view.record_bytes)
    }

    /// Returns the next records of the full view in key order, up to about `bytes_max` bytes. A chunk may be
    /// empty. Returns `None` once all records have been read.
    pub fn full_view_chunk(&mut self, bytes_max: usize) -> Option<Vec<Record>> {
        let mut view = self.journal.full_view.take()?;
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        // The cluster record has the highest key and is always saved, so the view ends with the saved values.
        while let Some((saved, _)) = view.saved.first_key_value() {
            if bytes > bytes_max {
                self.journal.full_view = Some(view);
                break;
            }
            let id = self.id_after_cursor(&view).min(saved.clone());
            let value = view.saved.remove(&id).unwrap_or_else(|| self.record(&id));
            bytes += VISIT_BYTES + value.as_ref().map_or(0, Bytes::len);
            chunk.extend(value.into_iter().flat_map(|value| id.parts(value)));
            view.cursor = Some(id);
        }
        Some(chunk)
    }

    /// Discards the full view, which may be partly read.
    pub fn discard_full_view(&mut self) {
        self.journal.full_view = None;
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
