//! Applies the [bulk operations](crate::operations::bulk) that import client sessions from another system, such as
//! ZooKeeper, during a migration.
//!
//! An imported session keeps its id and password, so its client resumes it like any other session. The
//! cluster allocates its own session ids in increasing order and never reuses them. An imported id, in
//! contrast, can have any nonzero value, and can be imported again after its session is deleted.

use super::State;
use crate::id::{MemberId, SessionId, Zxid};
use crate::operations::bulk::EPOCH_GAP;
use crate::sessions::Session;

/// The placeholder member id of an imported session that its client has not resumed yet. No real member has
/// this id.
const NO_MEMBER: MemberId = MemberId(0);

impl State {
    /// Returns whether the client of an imported session, which has never connected to this cluster, has `seen` a
    /// later epoch than the imported data has. Another cluster has then served the session, as in a move that was
    /// abandoned, and the client may rely on locks that this cluster lacks.
    pub fn was_served_elsewhere(&self, id: SessionId, seen: Zxid) -> bool {
        let Some(imported_epoch) = (self.zxid.0 >> 32).checked_sub(EPOCH_GAP) else { return false };
        seen.0 >> 32 > imported_epoch
            && self.sessions.get(&id).is_some_and(|session| session.member == NO_MEMBER)
    }

    /// Creates a session that is imported from another system, or updates its password and timeout. Returns
    /// false, without changing anything, if `may_import_session` forbids it, for example because a client has
    /// already connected to the session.
    pub(super) fn put_session(&mut self, id: SessionId, password: [u8; 16], timeout_ms: u32) -> bool {
        if !self.may_import_session(id) {
            return false;
        }
        if self.sessions.contains_key(&id) {
            self.edit_session(id, |session, _| {
                (session.password, session.timeout_ms) = (password, timeout_ms)
            });
            return true;
        }
        self.add_session(id, Session::new(password, NO_MEMBER, timeout_ms));
        true
    }

    /// Deletes a session that was imported from another system, if it exists. Returns false, without changing
    /// anything, if the session owns ephemeral nodes or `may_import_session` forbids the deletion.
    pub(super) fn delete_session(&mut self, id: SessionId) -> bool {
        let owns_nodes = self.sessions.get(&id).is_some_and(|session| !session.ephemerals.is_empty());
        if owns_nodes || !self.may_import_session(id) {
            return false;
        }
        self.remove_session(id);
        true
    }

    /// Returns whether an import of data from another system may create, replace or delete session `id`. The
    /// cluster version must support this, and an import of the whole tree must be in progress. The id must
    /// not be 0, and no client may have connected to the session on this cluster.
    fn may_import_session(&self, id: SessionId) -> bool {
        self.cluster_version().supports_session_import()
            && self.is_importing_all()
            && id != SessionId(0)
            && self.sessions.get(&id).is_none_or(|session| session.member == NO_MEMBER)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::access::acl::AclEntry;
    use crate::operations::bulk::{BulkOperation, BulkWrite, NodeImage};
    use crate::operations::command::{Command, EntryHeader, Operation, Origin};

    fn apply(state: &mut State, operation: Operation) {
        state.apply(
            &EntryHeader::default(),
            &Command { origin: Origin::Internal, identities: [].into(), operation },
        );
    }

    fn bulk(state: &mut State, operation: BulkOperation) {
        apply(state, Operation::Bulk(BulkWrite { operations: vec![operation], ..BulkWrite::default() }));
    }

    /// Returns a state in which an import of the whole tree has begun, as in a migration from another system.
    /// Sessions can be imported only during such an import.
    fn importing() -> State {
        let mut state = State::new();
        apply(&mut state, Operation::Upgrade { cluster_version: 3, release: String::new(), cluster: 7 });
        bulk(&mut state, BulkOperation::BeginImport { path: "/".into() });
        state
    }

    /// Simulates a checkpoint that writes the state's records to the map `stored`. Runs `change` after the
    /// checkpoint has started, but before it writes any record. Returns whether `stored` ends up equal to the
    /// state as it was before `change`.
    fn is_checkpoint_exact(
        state: &mut State,
        stored: &mut BTreeMap<Bytes, Bytes>,
        change: impl FnOnce(&mut State),
    ) -> bool {
        state.freeze();
        let expected: BTreeMap<_, _> = state.all_records().map(|record| (record.key, record.value)).collect();
        change(state);
        for write in state.frozen_chunk(usize::MAX) {
            match write.value {
                Some(value) => stored.insert(write.key, value),
                None => stored.remove(&write.key),
            };
        }
        *stored == expected
    }

    #[test]
    fn a_node_that_a_bulk_write_creates_invalidates_cached_permissions() {
        let mut state = importing();
        let before = state.acl_changes();
        let node = NodeImage { path: "/a".into(), acl: AclEntry::open(), ..NodeImage::default() };
        bulk(&mut state, BulkOperation::Put { node, updates_parent: false });
        assert!(state.acl_changes() > before);
    }

    #[test]
    fn checkpoints_stay_exact_when_a_new_session_gets_a_deleted_imported_id() {
        let (session, mut state, mut stored) = (SessionId(1), importing(), BTreeMap::new());
        bulk(&mut state, BulkOperation::PutSession { session, password: [1; 16], timeout_ms: 4000 });
        assert!(is_checkpoint_exact(&mut state, &mut stored, |_| {}));
        bulk(&mut state, BulkOperation::DeleteSession { session });
        bulk(&mut state, BulkOperation::EndImport { path: "/".into() });

        let open = |state: &mut State| {
            let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
            let operation = Operation::OpenSession { timeout_ms: 4000, member: MemberId(1) };
            state.apply(&EntryHeader::default(), &Command { origin, identities: [].into(), operation });
            assert!(state.sessions.contains_key(&session), "the new session has the same id");
        };
        assert!(is_checkpoint_exact(&mut state, &mut stored, open), "the session is newer than the freeze");
        assert!(is_checkpoint_exact(&mut state, &mut stored, |_| {}), "the next checkpoint has the session");
    }

    #[test]
    fn checkpoints_stay_exact_when_an_id_is_imported_again() {
        let session = SessionId(u64::MAX);
        // Each bit decides whether one step deletes the session or writes it.
        for steps in 0..1_u32 << 8 {
            let (mut state, mut stored) = (importing(), BTreeMap::new());
            let step = |state: &mut State, number: u32| match steps >> number & 1 {
                0 => bulk(state, BulkOperation::DeleteSession { session }),
                _ => {
                    bulk(state, BulkOperation::PutSession { session, password: [1; 16], timeout_ms: number })
                }
            };
            for first in [0, 4] {
                (first..first + 3).for_each(|number| step(&mut state, number));
                let is_exact = is_checkpoint_exact(&mut state, &mut stored, |state| step(state, first + 3));
                assert!(is_exact, "steps {steps:b}");
            }
        }
    }
}
