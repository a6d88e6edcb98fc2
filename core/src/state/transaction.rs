//! A transaction in progress: its inputs, its changes, and its undo log.
//!
//! A single operation runs all its checks before it changes anything, so only a multi keeps an undo log.

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;

use super::State;
use super::node_ops::AclCache;
use super::tenant_quota::is_quota;
use crate::access::acl::Identity;
use crate::access::acl_table::AclId;
use crate::access::roles;
use crate::id::{Position, SessionId, Timestamp, Zxid};
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::operations::bulk::next_version;
use crate::operations::command::Create;
use crate::tree::node::{Kind, Slot};
use crate::tree::znode::Stat;
use crate::tree::{NewNode, Removed};
use crate::watches::change::{Change, ChangeKind, Value};
use crate::watches::change_log::VALUE_BYTES_MAX;

/// A transaction in progress.
pub(super) struct Transaction<'a> {
    pub zxid: Zxid,
    pub time: Timestamp,
    pub identities: &'a [Identity],
    /// Cached results of ACL checks for `identities`.
    pub acl_cache: RefCell<AclCache>,
    /// The session that submitted the write, if any.
    pub session: Option<SessionId>,
    pub changes: Vec<Change>,
    /// For each change, the ACL ids of the node and of its parent.
    pub change_acls: Vec<[AclId; 2]>,
    /// The ids of ACLs that the transaction removed from nodes. Their reference counts are decremented only
    /// at commit, after the changes are logged, because the change log may still need these ACLs.
    pub released_acls: Vec<AclId>,
    /// The undo log. Only a multi and a KV transaction have one.
    pub undo: Option<Vec<Undo>>,
    pub ended_session: Option<SessionId>,
    /// The number of nodes that the transaction has traversed so far, which is used to bound its work. Nodes
    /// are traversed to compute a new quota's initial usage, and to check which client holds a distributed
    /// lock.
    pub counted: u64,
}

/// An entry of the undo log.
pub(super) enum Undo {
    Created { slot: Slot, parent_pzxid: Zxid, parent_creates: i32 },
    Removed { removed: Removed, parent: Slot, parent_pzxid: Zxid },
    Data { slot: Slot, data: Option<Bytes>, mzxid: Zxid, mtime: Timestamp, version: i32 },
    Usage { team: Arc<str>, usage: super::TeamUsage },
}

impl Transaction<'_> {
    pub(super) fn push_undo(&mut self, undo: impl FnOnce() -> Undo) {
        if let Some(list) = &mut self.undo {
            list.push(undo());
        }
    }
}

impl State {
    /// Creates a node; all checks have passed. `path` is the node's final path.
    pub(super) fn insert_node(
        &mut self,
        transaction: &mut Transaction<'_>,
        parent: Slot,
        path: &str,
        acl: &[crate::access::acl::AclEntry],
        create: &Create,
    ) -> Slot {
        let kind = match (create.mode.ttl_ms(), transaction.session) {
            (Some(ttl_ms), _) => Kind::Ttl(ttl_ms),
            (None, Some(session)) if create.mode.is_ephemeral() => Kind::Ephemeral(session),
            (None, _) if create.mode == crate::tree::znode::CreateMode::Container => Kind::Container,
            (None, _) => Kind::Persistent,
        };
        self.touch_node(parent);
        let slot = self.tree.take_slot();
        self.touch_node(slot);
        let data = create.data.as_deref();
        self.touch_data(slot, data);
        let acl = self.acquire_acl(acl);
        let name = crate::tree::path::last_name(path);
        let (zxid, time) = (transaction.zxid, transaction.time);
        self.tree.insert(slot, &NewNode { parent, name, kind, acl, data, zxid, time });
        let (parent_creates, creates) = (self.tree.node(parent).creates, self.incremented_creates(parent));
        let node = self.tree.node_mut(parent);
        let parent_pzxid = std::mem::replace(&mut node.pzxid, zxid);
        if !is_injected(InjectedBug::CountersNotIncremented) {
            node.creates = creates;
        }
        transaction.push_undo(|| Undo::Created { slot, parent_pzxid, parent_creates });
        self.finish_insert(transaction, slot, path, create.data.as_ref());
        slot
    }

    /// Completes the creation of a node that is already in the tree: adds it to its owning session, updates
    /// quota usage, and records the change.
    pub(super) fn finish_insert(
        &mut self,
        transaction: &mut Transaction<'_>,
        slot: Slot,
        path: &str,
        data: Option<&Bytes>,
    ) {
        let kind = self.tree.node(slot).kind();
        self.own(kind, slot);
        self.count_session(path, kind, true);
        self.count_quota(transaction, path, 1, self.quota_bytes(slot));
        // A quota stats node gets computed data instead of the data that the client supplied.
        let value = match self.fill_quota_stats(transaction, path, slot) {
            true => self.value_to_keep(self.tree.data(slot).as_ref()),
            false => self.value_to_keep(data),
        };
        self.record_change(transaction, ChangeKind::Created, slot, path, value);
    }

    /// Removes a childless node; all checks have passed.
    pub(super) fn remove_node(&mut self, transaction: &mut Transaction<'_>, slot: Slot, path: &str) {
        let parent = self.tree.node(slot).parent;
        self.touch_node(parent);
        self.touch_node(slot);
        self.touch_data(slot, None);
        self.record_change(transaction, ChangeKind::Deleted, slot, path, Value::Kept(None));
        let bytes = self.quota_bytes(slot);
        let removed = self.tree.remove(slot);
        self.disown(removed.node.kind(), slot);
        self.count_session(path, removed.node.kind(), false);
        let node = self.tree.node_mut(parent);
        let parent_pzxid = std::mem::replace(&mut node.pzxid, transaction.zxid);
        transaction.released_acls.push(removed.node.acl);
        transaction.push_undo(|| Undo::Removed { removed, parent, parent_pzxid });
        self.count_quota(transaction, path, -1, -bytes);
    }

    /// Sets a node's data; all checks have passed.
    pub(super) fn replace_data(
        &mut self,
        transaction: &mut Transaction<'_>,
        slot: Slot,
        path: &str,
        data: Option<&Bytes>,
    ) -> Stat {
        let growth = data.map_or(0, |data| data.len()) as i64 - self.tree.data_length(slot) as i64;
        self.write_data(transaction, slot, data.map(|data| &data[..]));
        let node = self.tree.node_mut(slot);
        (node.mzxid, node.mtime) = (transaction.zxid, transaction.time);
        node.version = next_version(node.version);
        self.count_quota(transaction, path, 0, growth);
        let value = self.value_to_keep(data);
        self.record_change(transaction, ChangeKind::DataChanged, slot, path, value)
    }

    /// Replaces a node's data without updating its Stat or recording a change.
    pub(super) fn write_data(&mut self, transaction: &mut Transaction<'_>, slot: Slot, data: Option<&[u8]>) {
        self.touch_node(slot);
        self.touch_data(slot, data);
        let (tree, node) = (&self.tree, self.tree.node(slot));
        let (mzxid, mtime, version) = (node.mzxid, node.mtime, node.version);
        transaction.push_undo(|| Undo::Data { slot, data: tree.data(slot), mzxid, mtime, version });
        self.tree.set_data(slot, data);
    }

    /// Rolls back all changes of a failed multi.
    pub(super) fn roll_back(&mut self, transaction: &mut Transaction<'_>) {
        if is_injected(InjectedBug::MultiNotRolledBack) {
            return;
        }
        for undo in transaction.undo.take().into_iter().flatten().rev() {
            match undo {
                Undo::Created { slot, parent_pzxid, parent_creates } => {
                    let parent = self.tree.node(slot).parent;
                    self.recount_session(slot, false);
                    let removed = self.tree.remove(slot);
                    self.disown(removed.node.kind(), slot);
                    self.release_acl(removed.node.acl);
                    let node = self.tree.node_mut(parent);
                    node.pzxid = parent_pzxid;
                    node.creates = parent_creates;
                }
                Undo::Removed { removed, parent, parent_pzxid } => {
                    // Deleting the node only scheduled the release of its ACL for commit time, so cancel that
                    // release.
                    transaction.released_acls.pop();
                    let (kind, slot) = (removed.node.kind(), removed.slot);
                    self.tree.restore(removed);
                    self.own(kind, slot);
                    self.recount_session(slot, true);
                    self.tree.node_mut(parent).pzxid = parent_pzxid;
                }
                Undo::Usage { team, usage } => {
                    // Undoing a node corrects the count of sessions by itself.
                    let sessions = self.team_usage(&team).sessions;
                    self.ledger.insert(team, super::TeamUsage { sessions, ..usage });
                }
                Undo::Data { slot, data, mzxid, mtime, version } => {
                    self.tree.set_data(slot, data.as_deref());
                    let node = self.tree.node_mut(slot);
                    (node.mzxid, node.mtime, node.version) = (mzxid, mtime, version);
                }
            }
        }
        transaction.changes.clear();
        transaction.change_acls.clear();
    }

    /// Corrects the per-subtree session counts when a rollback undoes a create or delete. `is_back` is true
    /// if a deleted node is being restored, and false if a created node is being removed.
    fn recount_session(&mut self, slot: Slot, is_back: bool) {
        if self.counts_sessions() {
            self.count_session(&self.tree.path(slot), self.tree.node(slot).kind(), is_back);
        }
    }

    /// Commits the transaction: advances the zxid and appends its changes to the change log.
    pub(super) fn commit(&mut self, transaction: Transaction<'_>) -> Vec<Change> {
        let Transaction { zxid, changes, mut change_acls, released_acls, .. } = transaction;
        self.zxid = zxid;
        for (change, acls) in changes.iter().zip(&change_acls) {
            self.log_change(change, *acls);
        }
        change_acls.clear();
        self.journal.change_acls = change_acls;
        self.trim_change_log();
        if changes.iter().any(|change| roles::is_admin_only(&change.path)) {
            self.reload_roles();
            if changes.iter().any(|change| roles::is_in_roles_subtree(&change.path)) {
                self.raise_index(|indexes| indexes.access = zxid);
            }
        }
        if changes.iter().any(|change| is_quota(&change.path)) {
            self.reload_tenants();
        }
        for acl in released_acls {
            self.release_acl(acl);
        }
        changes
    }

    /// Records a change to a node that is currently in the tree. Returns the Stat recorded with the change.
    pub(super) fn record_change(
        &mut self,
        transaction: &mut Transaction<'_>,
        kind: ChangeKind,
        slot: Slot,
        path: &str,
        value: Value,
    ) -> Stat {
        let stat = self.tree.stat(slot);
        let node = self.tree.node(slot);
        // The root has no parent, so its own ACL is used as the parent's ACL.
        let parent = self.tree.get(node.parent).unwrap_or(node);
        let acls = [node.acl, parent.acl];
        let position = Position { zxid: transaction.zxid, ordinal: transaction.changes.len() as u32 };
        transaction.changes.push(Change {
            position,
            kind,
            path: path.into(),
            stat,
            value,
            acl: Arc::clone(self.acls.list(acls[0])),
            parent_acl: Arc::clone(self.acls.list(acls[1])),
        });
        transaction.change_acls.push(acls);
        stat
    }

    pub(super) fn value_to_keep(&self, data: Option<&Bytes>) -> Value {
        let bytes_max = VALUE_BYTES_MAX.min(self.settings.change_value_bytes as usize);
        match data {
            Some(data) if data.len() > bytes_max => Value::NotKept,
            data => Value::Kept(data.cloned()),
        }
    }

    /// Registers the node in `slot` with the session that owns it, if `kind` says that the node is ephemeral.
    /// Does nothing for other nodes.
    pub(super) fn own(&mut self, kind: Kind, slot: Slot) {
        if let Kind::Ephemeral(owner) = kind {
            self.ephemerals += 1;
            self.edit_ephemerals(owner, |slots| slots.insert(slot));
        }
    }

    pub(super) fn disown(&mut self, kind: Kind, slot: Slot) {
        if let Kind::Ephemeral(owner) = kind {
            self.ephemerals -= 1;
            self.edit_ephemerals(owner, |slots| slots.remove(&slot));
        }
    }
}
