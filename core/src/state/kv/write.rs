//! Writes and deletes keys, with their parents and their metadata nodes.

use std::sync::Arc;

use bytes::Bytes;

use super::Results;
use crate::access::acl::AclEntry;
use crate::error::{Error, ErrorKind};
use crate::kv::layout::{self, DELAY, LOCK, META, Meta, ROOT};
use crate::kv::{Action, LockChange, Put};
use crate::operations::command::Create;
use crate::state::node_ops::at;
use crate::state::transaction::Transaction;
use crate::state::{EPHEMERALS_MAX, State};
use crate::tree::node::{Kind, Slot};
use crate::tree::path;
use crate::tree::znode::CreateMode;

impl State {
    /// Writes a key. The caller has checked permissions and the lock, and rolls back after an error.
    pub(super) fn put_key(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        put: &Put,
    ) -> Result<(), Error> {
        let (node, key) = (self.tree.lookup(path), self.key_slot(path));
        let stored = node.map(|slot| self.key_meta(slot)).unwrap_or_default();
        let mut meta = match (node, key) {
            (Some(_), None) => Meta { flags: put.flags, lock_index: 0, created: transaction.zxid },
            _ => Meta { flags: put.flags, ..stored },
        };
        let held_by = node.and_then(|slot| self.key_holder(slot));
        let holder;
        (holder, meta.lock_index) = match put.lock {
            LockChange::Keep => (held_by, 0),
            LockChange::Acquire(id) => (Some(id), meta.lock_index.saturating_add(held_by.is_none().into())),
            LockChange::Release(_) => (None, meta.lock_index),
        };
        if (meta, holder) == (stored, held_by)
            && key.and_then(|slot| self.tree.data_ref(slot)) == Some(&put.value[..])
        {
            return Ok(());
        }

        if node.is_none() && self.tree.lookup(path::parent(path)).is_none() {
            for parent in path.match_indices('/').map(|(end, _)| &path[..end]) {
                if self.tree.lookup(parent).is_none() {
                    self.add_node(transaction, parent, None, CreateMode::Persistent)?;
                }
            }
        }
        // Removals come first, so that they make room in a quota.
        if holder != held_by {
            self.remove_leaf(transaction, &path::join(path, LOCK));
            self.remove_leaf(transaction, &path::join(path, DELAY));
        }
        self.put_node(transaction, path, &put.value)?;
        if meta != stored {
            let path = path::join(path, META);
            if meta != Meta::default() || !self.remove_leaf(transaction, &path) {
                let json = serde_json::to_vec(&meta).expect("metadata is always serializable");
                self.put_node(transaction, &path, &json.into())?;
            }
        }
        if let (Some(id), None) = (holder, held_by) {
            if self
                .sessions
                .get(&id.session)
                .is_some_and(|session| session.ephemerals.len() >= EPHEMERALS_MAX)
            {
                return Err(Error::new(
                    ErrorKind::TooLarge,
                    format!("a session may hold at most {EPHEMERALS_MAX} keys"),
                ));
            }
            transaction.session = Some(id.session);
            // A copy of the subtree reads this, so that the key does not outlive its session.
            let is_marked = self.cluster_version().marks_deleting_locks()
                && self.kv_session(id).is_some_and(|session| session.options.deletes_keys);
            let data = is_marked.then_some(Bytes::from_static(layout::DELETES_KEY));
            self.add_node(transaction, &path::join(path, LOCK), data, CreateMode::Ephemeral)?;
        }
        Ok(())
    }

    /// Deletes a key if it exists. Its node stays, with null data, while it has children.
    pub(super) fn delete_key(&mut self, transaction: &mut Transaction<'_>, path: &str) {
        let Some(slot) = self.key_slot(path) else { return };
        for name in [LOCK, META] {
            self.remove_leaf(transaction, &path::join(path, name));
        }
        if self.remove_leaf(transaction, path) {
            self.prune_kv_parents(transaction, path);
        } else {
            self.replace_data(transaction, slot, path, None);
        }
    }

    pub(super) fn delete_keys(
        &mut self,
        transaction: &mut Transaction<'_>,
        prefix: &[u8],
        results: &mut Results,
    ) -> Result<(), Error> {
        let mut paths = Vec::new();
        for slot in self.prefixed(prefix) {
            results.charge(self.tree.path_length(slot))?;
            if self.tree.data_ref(slot).is_some() {
                let path = self.tree.path(slot);
                self.authorize_kv(&path, &Action::Delete, transaction.identities)?;
                paths.push(path);
            }
        }
        paths.iter().rev().for_each(|path| self.delete_key(transaction, path));
        Ok(())
    }

    /// Removes the ancestors of a deleted node that were only its parents. One with an ACL of its own stays, to
    /// protect later keys.
    pub(in crate::state) fn prune_kv_parents(&mut self, transaction: &mut Transaction<'_>, deleted: &str) {
        let mut parent = path::parent(deleted);
        if !self.cluster_version().supports_kv() || layout::key_of(parent).is_none() {
            return;
        }
        while parent != ROOT
            && let Some(slot) = self.tree.lookup(parent)
        {
            let node = self.tree.node(slot);
            let is_implicit = self.tree.data_ref(slot).is_none()
                && node.kind() == Kind::Persistent
                && node.aversion == 0
                && node.acl == self.tree.node(node.parent).acl;
            if !is_implicit || !self.remove_leaf(transaction, parent) {
                return;
            }
            parent = path::parent(parent);
        }
    }

    /// Removes the node at `path` if it exists and has no children. Returns whether it did.
    pub(super) fn remove_leaf(&mut self, transaction: &mut Transaction<'_>, path: &str) -> bool {
        let leaf = self.tree.lookup(path).filter(|slot| self.tree.children_count(*slot) == 0);
        leaf.inspect(|slot| self.remove_node(transaction, *slot, path)).is_some()
    }

    fn put_node(&mut self, transaction: &mut Transaction<'_>, path: &str, data: &Bytes) -> Result<(), Error> {
        let Some(slot) = self.tree.lookup(path) else {
            return self.add_node(transaction, path, Some(data.clone()), CreateMode::Persistent);
        };
        self.check_quota(transaction, path, 0, data.len() as i64 - self.tree.data_length(slot) as i64)?;
        self.replace_data(transaction, slot, path, Some(data));
        Ok(())
    }

    /// Creates a node within the quotas. Consul's clients cannot set ACLs, so it gets its parent's.
    fn add_node(
        &mut self,
        transaction: &mut Transaction<'_>,
        path: &str,
        data: Option<Bytes>,
        mode: CreateMode,
    ) -> Result<(), Error> {
        let parent = self.find(path::parent(path), path)?;
        if self.tree.node(parent).kind().is_ephemeral() {
            return Err(at(ErrorKind::NoChildrenForEphemerals, path));
        }
        if self.tree.child(parent, path::last_name(path)).is_some() {
            return Err(at(ErrorKind::NodeExists, path));
        }
        let acl = if path.len() > ROOT.len() { self.acl_of(parent) } else { AclEntry::open().into() };
        self.check_quota(
            transaction,
            path,
            1,
            data.as_ref().map_or(0, Bytes::len) as i64 + self.acl_quota_bytes(&acl),
        )?;
        let create = Create { path: String::new(), data, acl: Vec::new(), mode };
        self.check_sessions(path, &create, transaction.session)?;
        self.insert_node(transaction, parent, path, &acl, &create);
        Ok(())
    }

    pub(super) fn acl_of(&self, slot: Slot) -> Arc<[AclEntry]> {
        self.acls.list(self.tree.node(slot).acl).clone()
    }
}
