//! Applies the transactions of the [KV store](crate::kv). `read` finds keys, `write` changes their nodes, and
//! `sessions` has the rules of sessions and locks.
//!
//! Roles are checked on a key's path. Its parents and its metadata nodes need no rule of their own.

mod read;
mod sessions;
#[cfg(test)]
mod tests;
mod write;

use bytes::Bytes;

pub use self::read::KvListing;
use super::State;
use super::node_ops::at;
use super::read::RESPONSE_BYTES_MAX;
use super::transaction::Transaction;
use crate::access::acl::{Identity, Permissions};
use crate::error::{Error, ErrorKind};
use crate::id::Zxid;
use crate::kv::{Action, Condition, Conflict, KvEntry, KvOperation, KvOutcome, KvTransaction, layout};
use crate::operations::reply::WriteResult;
use crate::registry;
use crate::tree::node::Slot;
use crate::tree::path;

/// What each visited node counts towards a transaction's limit, besides its key and value.
const NODE_BYTES: usize = 64;

/// The results of a transaction's operations so far.
#[derive(Default)]
struct Results {
    entries: Vec<KvEntry>,
    conflicts: Vec<(usize, Conflict)>,
    bytes: usize,
}

impl Results {
    /// Counts a visited node, which bounds the time and memory of one transaction.
    fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes += NODE_BYTES + bytes;
        if self.bytes > RESPONSE_BYTES_MAX {
            let detail =
                format!("the keys to read or delete exceed {RESPONSE_BYTES_MAX} bytes; use longer prefixes");
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        Ok(())
    }

    fn into_outcome(self) -> KvOutcome {
        if self.conflicts.is_empty() { Ok(self.entries) } else { Err(self.conflicts) }
    }
}

impl State {
    /// Checks that the cluster version has the KV store.
    ///
    /// # Errors
    /// `Unimplemented`, with the command that upgrades the cluster.
    pub fn require_kv(&self) -> Result<(), Error> {
        let detail = "Consul's KV store and sessions need cluster version 4: run `quorate cluster upgrade`";
        if self.cluster_version().supports_kv() {
            Ok(())
        } else {
            Err(Error::new(ErrorKind::Unimplemented, detail))
        }
    }

    /// Runs a transaction that has no writes.
    ///
    /// # Errors
    /// `NoAuth`, or `TooLarge` if it reads too much.
    pub fn kv_query(&self, operations: &[KvOperation], identities: &[Identity]) -> Result<KvOutcome, Error> {
        let mut results = Results::default();
        for (index, operation) in operations.iter().enumerate() {
            match self.kv_conflict(operation, identities)? {
                Some(conflict) => results.conflicts.push((index, conflict)),
                None => self.kv_collect(operation, identities, &mut results)?,
            }
        }
        Ok(results.into_outcome())
    }

    pub(super) fn kv_transact(
        &mut self,
        transaction: &mut Transaction<'_>,
        write: &KvTransaction,
    ) -> Result<WriteResult, Error> {
        self.require_kv()?;
        transaction.undo = Some(Vec::new());
        let result = self.kv_apply(transaction, write);
        if !matches!(result, Ok(Ok(_))) {
            self.roll_back(transaction);
        }
        result.map(WriteResult::Kv)
    }

    /// Applies the operations. As in Consul, it continues after a conflict, to report all of them.
    fn kv_apply(
        &mut self,
        transaction: &mut Transaction<'_>,
        write: &KvTransaction,
    ) -> Result<KvOutcome, Error> {
        let (mut results, identities) = (Results::default(), transaction.identities);
        for (index, operation) in write.operations.iter().enumerate() {
            if let Some(conflict) = self.kv_conflict(operation, identities)? {
                results.conflicts.push((index, conflict));
                continue;
            }
            match &operation.action {
                Action::Put(put) => self.put_key(transaction, &operation.path, put)?,
                Action::Delete => self.delete_key(transaction, &operation.path),
                Action::DeleteTree => {
                    self.delete_keys(transaction, &key_at(&operation.path)?, &mut results)?
                }
                Action::Check | Action::Get | Action::GetTree => {}
            }
            if write.returns_entries {
                self.kv_collect(operation, identities, &mut results)?;
            }
        }
        Ok(results.into_outcome())
    }

    /// Authorizes an operation, and returns what keeps it from being applied.
    fn kv_conflict(
        &self,
        operation: &KvOperation,
        identities: &[Identity],
    ) -> Result<Option<Conflict>, Error> {
        let KvOperation { path, condition, action } = operation;
        key_at(path)?;
        self.authorize_kv(path, action, identities)?;
        let conflict = match (*condition, self.key_slot(path)) {
            (Condition::None, _) | (Condition::Exists, Some(_)) | (Condition::Absent, None) => None,
            (Condition::Absent, Some(_)) => Some(Conflict::Exists),
            (_, None) => (*action != Action::Delete).then_some(Conflict::Missing),
            (Condition::Modified(expected), Some(slot)) => {
                Some(self.tree.node(slot).mzxid).filter(|actual| *actual != expected).map(Conflict::Modified)
            }
            (Condition::HeldBy(expected), Some(slot)) => {
                Some(self.key_holder(slot)).filter(|actual| *actual != expected).map(Conflict::HeldBy)
            }
        };
        match action {
            Action::Put(put) if conflict.is_none() => self.lock_conflict(path, put.lock, identities),
            _ => Ok(conflict),
        }
    }

    /// Adds the entries that an operation returns.
    fn kv_collect(
        &self,
        operation: &KvOperation,
        identities: &[Identity],
        results: &mut Results,
    ) -> Result<(), Error> {
        let key = key_at(&operation.path)?;
        match (&operation.action, self.key_slot(&operation.path)) {
            (Action::GetTree, _) => {
                let mut listing = self.kv_list(&key, None, identities, |bytes| results.charge(bytes))?;
                results.entries.append(&mut listing.entries);
            }
            (Action::Get, None) => results.entries.push(KvEntry { key, ..KvEntry::default() }),
            (Action::Get, Some(slot)) => {
                results.charge(self.tree.data_length(slot))?;
                results.entries.push(self.kv_entry(slot, key));
            }
            (_, Some(slot)) => {
                results.entries.push(KvEntry { value: Bytes::new(), ..self.kv_entry(slot, key) })
            }
            (_, None) => {}
        }
        Ok(())
    }

    /// Checks the roles and ACLs for an action. The keys with a prefix are checked later, one by one.
    pub(super) fn authorize_kv(
        &self,
        path: &str,
        action: &Action,
        identities: &[Identity],
    ) -> Result<(), Error> {
        self.check_imported_path(path, identities)?;
        let slot = self.tree.lookup(path);
        let (permission, subject) = match (action, slot) {
            (Action::GetTree, _) => return Ok(()),
            (Action::Check | Action::Get, _) => (Permissions::READ, slot),
            (Action::Put(_), Some(_)) => (Permissions::WRITE, slot),
            (Action::Put(_), None) => (Permissions::CREATE, Some(self.nearest(path))),
            (Action::Delete, _) => (Permissions::DELETE, self.tree.lookup(path::parent(path))),
            (Action::DeleteTree, _) => (Permissions::DELETE, None),
        };
        if subject.is_some_and(|subject| !self.acl_grants(subject, permission, identities)) {
            return Err(at(ErrorKind::NoAuth, path));
        }
        self.check_role_permissions(path, permission, identities)
    }

    /// Returns the node at `path`, or else its deepest ancestor that exists.
    fn nearest(&self, path: &str) -> Slot {
        let descend = |parent, name| self.tree.child(parent, name).ok_or(parent);
        let (Ok(slot) | Err(slot)) = path.split('/').skip(1).try_fold(crate::tree::ROOT, descend);
        slot
    }

    /// Returns a zxid since which no child of `path` has been created or deleted. `path` need not exist.
    pub fn children_changed(&self, path: &str) -> Zxid {
        self.tree.node(self.nearest(path)).pzxid
    }

    /// Updates the [indexes](crate::cluster::Indexes), if the cluster version has them.
    pub(super) fn raise_index(&mut self, raise: impl FnOnce(&mut crate::cluster::Indexes)) {
        if self.cluster_version().supports_kv() {
            raise(&mut self.cluster.indexes);
            self.rehash_cluster();
        }
    }
}

/// Returns whether Consul's API reports an index for the node at `path`.
pub(super) fn is_indexed(path: &str) -> bool {
    path::is_within(path, layout::ROOT) || path::is_within(path, registry::layout::ROOT)
}

fn key_at(path: &str) -> Result<Vec<u8>, Error> {
    path::validate(path)?;
    layout::key_of(path).ok_or_else(|| at(ErrorKind::BadArguments, path))
}
