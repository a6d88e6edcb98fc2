//! Rebuilds and validates a state from its records.
//!
//! Records arrive in key order. A large record is split across consecutive keys, and ACLs precede the nodes that
//! use them. A node's key is its index in the tree's slab, not its path, so a child can arrive before its parent.
//! Nodes are therefore linked to their parents only after all records are loaded.

use bytes::Bytes;

use super::{CONFIG, QUOTA, State, ZOOKEEPER};
use crate::access::acl_table::ID_LOADED_MAX;
use crate::cluster::ClusterRecord;
use crate::codec::primitives::DecodeError;
use crate::codec::reply;
use crate::id::SessionId;
use crate::record::meta::{Meta, decode_acl, decode_settings};
use crate::record::{ELEMENT_CHANGE, PART_BYTES, RecordId, element_hash};
use crate::sessions::Session;
use crate::sessions::request_table::RequestTable;
use crate::tree::ROOT;
use crate::tree::node::{Kind, Slot};
use crate::tree::path::CONFIG_PATH;
use crate::watches::change_log::ChangeLog;

/// Why records could not be loaded as a state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// A key or value is malformed.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The records are inconsistent with each other.
    #[error("the stored state is inconsistent: {0}")]
    Inconsistent(&'static str),
}

/// Builds a [`State`] from records that are pushed in key order.
#[derive(Debug)]
pub struct StateLoader {
    state: State,
    has_meta: bool,
    has_settings: bool,
    /// The record that is being reassembled. A large record is split across consecutive keys, so it is
    /// decoded only when the next record begins or the input ends.
    partial: Option<PartialRecord>,
    /// One past the number of the change log's last block, as stated in the stored state's metadata.
    blocks_end: u64,
}

#[derive(Debug)]
struct PartialRecord {
    id: RecordId,
    key: Vec<u8>,
    part: u16,
    value: Vec<u8>,
}

impl Default for StateLoader {
    fn default() -> StateLoader {
        StateLoader::new()
    }
}

impl StateLoader {
    /// Creates an empty loader.
    pub fn new() -> StateLoader {
        StateLoader::with_index_seed(0)
    }

    /// Creates an empty loader. `seed` is the hash seed of the in-memory index that looks up nodes by name;
    /// see [`State::with_index_seed`].
    pub fn with_index_seed(seed: u64) -> StateLoader {
        StateLoader {
            state: State::empty(seed),
            has_meta: false,
            has_settings: false,
            partial: None,
            blocks_end: 0,
        }
    }

    /// Adds the next key-value pair from storage. It holds either a whole record, or one piece of a large
    /// record that is split across consecutive keys.
    ///
    /// # Errors
    /// Returns [`LoadError`] if the record is malformed, out of order, or inconsistent with earlier records.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let (id, part) = RecordId::parse(key)?;
        match &mut self.partial {
            Some(partial) if partial.id == id => {
                if partial.part.checked_add(1) != Some(part)
                    || partial.value.len() != PART_BYTES * usize::from(part)
                {
                    return Err(LoadError::Inconsistent("a part of a record is missing"));
                }
                partial.part = part;
                partial.value.extend_from_slice(value);
                return Ok(());
            }
            Some(partial) if *partial.key >= *key => {
                return Err(LoadError::Inconsistent("the record keys are not in ascending order"));
            }
            _ => {}
        }
        if part != 0 {
            return Err(LoadError::Inconsistent("the first part of a multi-part record is missing"));
        }
        self.accept_partial()?;
        self.partial = Some(PartialRecord { id, key: key.into(), part, value: value.into() });
        Ok(())
    }

    /// Returns the state after all records have been pushed.
    ///
    /// # Errors
    /// [`LoadError`] if a record is missing or they contradict each other.
    pub fn finish(mut self) -> Result<State, LoadError> {
        self.accept_partial()?;
        if !self.has_meta || !self.has_settings {
            return Err(LoadError::Inconsistent("the meta or settings record is missing"));
        }
        let mut state = self.state;
        // An imported session can have any id.
        let highest_session = state.sessions.keys().next_back().map_or(0, |id| id.0);
        if highest_session > state.session_last && !state.cluster_version().supports_session_import() {
            return Err(LoadError::Inconsistent("a session id is higher than the last allocated id"));
        }
        if state.changes.numbers().is_empty() {
            state.changes = ChangeLog::starting_at(self.blocks_end, state.changes.floor);
        }
        if state.changes.numbers().end != self.blocks_end {
            return Err(LoadError::Inconsistent("blocks of the change log are missing"));
        }
        state.tree.link_all().map_err(LoadError::Inconsistent)?;
        let reserved = [(ROOT, "/"), (ZOOKEEPER, "/zookeeper"), (QUOTA, "/zookeeper/quota")];
        for (slot, path) in reserved.into_iter().chain([(CONFIG, CONFIG_PATH)]) {
            if state.tree.lookup(path) != Some(slot) {
                return Err(LoadError::Inconsistent("a reserved node is missing"));
            }
        }
        let blocks = state.changes.numbers();
        for block in blocks.filter_map(|number| state.changes.block(number)) {
            for (acl, uses) in block.acls() {
                for _ in 0..*uses {
                    state.acls.retain(*acl);
                }
            }
        }
        if state.acls.find_unused().is_some() {
            return Err(LoadError::Inconsistent("an ACL is not referenced by any node or change log entry"));
        }
        let ephemerals: Vec<(Slot, SessionId)> = state
            .tree
            .occupied()
            .filter_map(|slot| match state.tree.node(slot).kind() {
                Kind::Ephemeral(owner) => Some((slot, owner)),
                _ => None,
            })
            .collect();
        state.ephemerals = ephemerals.len() as u64;
        for (slot, owner) in ephemerals {
            let session = state.sessions.get_mut(&owner);
            let session = session.ok_or(LoadError::Inconsistent(
                "an ephemeral node belongs to a session that does not exist",
            ))?;
            session.ephemerals.insert(slot);
        }
        state.recount_budgets();
        state.reload_roles();
        state.forget_past_access();
        state.reload_tenants();
        state.start_clean();
        Ok(state)
    }

    fn accept_partial(&mut self) -> Result<(), LoadError> {
        let Some(PartialRecord { id, value, .. }) = self.partial.take() else { return Ok(()) };
        // The meta record must come first, because later records are validated against it.
        if !self.has_meta && id != RecordId::Meta {
            return Err(LoadError::Inconsistent("the first record is not the meta record"));
        }
        match id {
            RecordId::Meta => self.accept_meta(&value),
            RecordId::Settings => {
                self.has_settings = true;
                self.state.settings = decode_settings(&value)?;
                Ok(())
            }
            RecordId::Acl(acl) => {
                let list = decode_acl(&value)?;
                if acl > ID_LOADED_MAX || !self.state.acls.load(acl, list) {
                    return Err(LoadError::Inconsistent("an ACL is stored twice, or its id is out of range"));
                }
                Ok(())
            }
            RecordId::Node(slot) => self.accept_node(slot, &value),
            RecordId::Data(slot) => {
                // Copy the data, because the buffer's capacity can be twice its length.
                let accepted = self.state.tree.load_data(slot, Bytes::copy_from_slice(&value));
                accepted.map_err(LoadError::Inconsistent)
            }
            RecordId::Session(id) => {
                let session = Session::decode(id, &value)?;
                for (_, reply) in session.replies_after(crate::id::WriteNumber(0)) {
                    reply::check(reply)?;
                }
                self.state.sessions.insert(id, session);
                Ok(())
            }
            RecordId::Request(id) => Ok(self.state.requests.load(id, &value)?),
            RecordId::Changes(number) => self.accept_changes(number, &value),
            RecordId::Cluster => {
                self.state.cluster = ClusterRecord::decode(&value)?;
                Ok(())
            }
        }
    }

    fn accept_meta(&mut self, value: &[u8]) -> Result<(), LoadError> {
        let meta =
            Meta::decode(value)?.ok_or(LoadError::Inconsistent("unsupported record format version"))?;
        let state = &mut self.state;
        (state.zxid, state.time, state.session_last) = (meta.zxid, meta.time, meta.session_last);
        state.requests = RequestTable::with_floor(meta.requests_floor);
        state.changes = ChangeLog::starting_at(meta.blocks_end, meta.changes_floor);
        self.blocks_end = meta.blocks_end;
        self.has_meta = true;
        Ok(())
    }

    fn accept_node(&mut self, slot: Slot, value: &[u8]) -> Result<(), LoadError> {
        let acl = self.state.tree.load_node(slot, value)?;
        if !self.state.acls.contains(acl) {
            return Err(LoadError::Inconsistent("a node's ACL is missing"));
        }
        self.state.acls.retain(acl);
        Ok(())
    }

    fn accept_changes(&mut self, number: u64, value: &[u8]) -> Result<(), LoadError> {
        if number >= self.blocks_end {
            return Err(LoadError::Inconsistent(
                "there are more change blocks than the meta record declares",
            ));
        }
        let changes = &mut self.state.changes;
        if changes.numbers().is_empty() {
            *changes = ChangeLog::starting_at(number, changes.floor);
        }
        let mut element = Vec::new();
        let hash = |encoded: &[u8]| {
            element.clear();
            element.push(ELEMENT_CHANGE);
            element.extend_from_slice(encoded);
            element_hash(&element)
        };
        changes.load(number, value, hash, |acl| {
            let acls = &self.state.acls;
            acls.contains(acl).then(|| acls.weight(acl))
        })?;
        Ok(())
    }
}
