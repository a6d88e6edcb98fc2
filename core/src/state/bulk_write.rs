//! Applies a [bulk write](crate::operations::bulk). All operations are validated before the first one changes anything,
//! so there is no undo log.

use super::State;
use super::kv::is_indexed;
use super::quota::is_stats_node;
use super::transaction::Transaction;
use crate::access::acl::Identity;
use crate::access::roles::{self, Role};
use crate::error::{Error, ErrorKind};
use crate::id::Zxid;
use crate::operations::bulk::{BulkOperation, BulkWrite, IMPORTS_MAX, NodeImage, ZXID_MAX};
use crate::operations::reply::WriteResult;
use crate::tree::NewNode;
use crate::tree::node::{Kind, Slot};
use crate::tree::path;
use crate::watches::backdated::Extent;
use crate::watches::change::ChangeKind;

/// How a bulk write treats a node that already exists: it merges the new node into it, or replaces it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Existing {
    Merge,
    Replace,
}

impl State {
    /// Checks that the caller may make a bulk write, a transaction that stores nodes with their metadata and
    /// ignores ACLs. This normally requires the `admin` role. If the cluster has no admins and restricts no
    /// paths, every caller passes, and the API frontend decides whether to accept the request.
    ///
    /// # Errors
    /// Returns `Unimplemented` if the cluster version is below 3, and `NoAuth` if the caller lacks the role.
    pub fn authorize_bulk_write(&self, identities: &[Identity]) -> Result<(), Error> {
        if !self.cluster_version().supports_bulk_write() {
            let detail = "a bulk write needs cluster version 3: run `quorate cluster upgrade`";
            return Err(Error::new(ErrorKind::Unimplemented, detail));
        }
        let admins = self.tree.lookup(&Role::Admin.path()).and_then(|slot| self.tree.data_ref(slot));
        let has_admins = admins.is_some_and(|data| roles::lines(data).next().is_some());
        if (has_admins || !self.access.is_open()) && !self.has_role(identities, Role::Admin) {
            return Err(Error::new(ErrorKind::NoAuth, "a bulk write needs the role admin"));
        }
        Ok(())
    }

    /// Validates a bulk write, then applies its operations in order, skipping those that conflict with the
    /// current state. [`crate::operations::bulk::skipped`] extracts the skipped operations from the result.
    pub(super) fn bulk_write(
        &mut self,
        transaction: &mut Transaction<'_>,
        write: &BulkWrite,
    ) -> Result<WriteResult, Error> {
        self.authorize_bulk_write(transaction.identities)?;
        let floor = self.validate_bulk_write(transaction.identities, write)?;
        transaction.zxid = transaction.zxid.max(Zxid(floor.0 + 1));
        let is_unstamped = |operation: &BulkOperation| {
            let path = operation.path();
            is_indexed(path) && (matches!(operation, BulkOperation::Replace { .. }) || !self.is_stamped(path))
        };
        if write.operations.iter().any(is_unstamped) {
            self.raise_index(|indexes| indexes.restored = transaction.zxid);
        }
        let backdated = self.cluster.backdated.clone();
        let mut applied = Vec::with_capacity(write.operations.len());
        for operation in &write.operations {
            let is_applied = match operation {
                BulkOperation::Put { node, updates_parent } => {
                    self.put(transaction, node, *updates_parent, Existing::Merge)
                }
                BulkOperation::Replace { node } => {
                    self.is_importing(&node.path) && self.put(transaction, node, false, Existing::Replace)
                }
                BulkOperation::PutSession { session, password, timeout_ms } => {
                    self.put_session(*session, *password, *timeout_ms)
                }
                BulkOperation::DeleteSession { session } => self.delete_session(*session),
                BulkOperation::Check { .. } => true,
                BulkOperation::Delete { path, updates_parent } => {
                    self.bulk_delete(transaction, path, *updates_parent)
                }
                BulkOperation::BeginImport { path } => {
                    if self.cluster.imports.insert(path.clone()) {
                        self.tree.reindex_expirable();
                    }
                    self.rehash_cluster();
                    true
                }
                BulkOperation::EndImport { path } => {
                    if self.cluster.imports.remove(path) {
                        self.tree.reindex_expirable();
                    }
                    self.rehash_cluster();
                    true
                }
            };
            applied.push(is_applied);
        }
        if self.cluster.backdated != backdated {
            self.rehash_cluster();
        }
        Ok(WriteResult::Bulk { applied })
    }

    /// Records a change that leaves an older zxid in its node, so that the watches of reconnecting clients fire.
    fn record_backdated(&mut self, path: &str, extent: Extent, zxid: Zxid) {
        // Without a session, no client has a watch to register again. The sessions that a migration brings along
        // have seen the source's zxids, so for them the nodes' zxids are right.
        let is_watched = !self.sessions.is_empty() && !self.is_importing_all();
        if self.cluster_version().records_backdated_changes() && is_watched {
            self.cluster.backdated.record(path, extent, zxid);
        }
    }

    /// Returns whether a change at `path` gets the zxid of the bulk write. Consul's API reports that zxid as an
    /// index, which must rise with every change. An import of the whole tree keeps its zxids, and raises all
    /// indexes instead.
    fn is_stamped(&self, path: &str) -> bool {
        is_indexed(path) && self.cluster_version().stamps_bulk_writes() && !self.is_importing_all()
    }

    /// Validates all operations of a bulk write. Returns the highest zxid among `write.zxid_floor` and the
    /// metadata of the nodes to be stored. The caller must give the transaction a higher zxid than that.
    fn validate_bulk_write(&self, identities: &[Identity], write: &BulkWrite) -> Result<Zxid, Error> {
        if write.zxid_floor > ZXID_MAX {
            return Err(Error::bad_arguments("zxid_floor must be at most 2^62"));
        }
        let (mut floor, mut imports) = (write.zxid_floor, self.cluster.imports.len());
        for (index, operation) in (0..).zip(&write.operations) {
            self.validate_bulk_operation(identities, operation).map_err(|error| error.at_operation(index))?;
            match operation {
                BulkOperation::Put { node, .. } | BulkOperation::Replace { node } => {
                    floor = floor.max(node.last_zxid());
                }
                BulkOperation::BeginImport { path } if !self.cluster.imports.contains(path) => imports += 1,
                _ => {}
            }
        }
        if imports > IMPORTS_MAX {
            let detail =
                format!("cannot import {imports} subtrees at the same time: the limit is {IMPORTS_MAX}");
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        Ok(floor)
    }

    fn validate_bulk_operation(
        &self,
        identities: &[Identity],
        operation: &BulkOperation,
    ) -> Result<(), Error> {
        let path = operation.path();
        path::validate(path)?;
        // Roles and links are restricted to admins even where administration is open to all callers.
        if roles::is_admin_only(path) {
            self.require_role(Role::Admin, identities, path)?;
        }
        match operation {
            BulkOperation::Check { version, .. }
                if self.tree.lookup(path).map(|slot| self.tree.node(slot).version) != *version =>
            {
                Err(Error::new(ErrorKind::BadVersion, path::excerpt(path)))
            }
            BulkOperation::Put { node, .. } | BulkOperation::Replace { node } => {
                node.validate(self.cluster_version())?;
                self.check_role(path, node.data.as_ref())?;
                self.check_limits(path, node.data.as_ref())
            }
            BulkOperation::Delete { .. } if path::is_reserved(path) => {
                Err(Error::bad_arguments(format!("{path} is reserved")))
            }
            _ => Ok(()),
        }
    }

    /// Creates or updates a node from `image`, a copy of its data and metadata. Returns false, without
    /// changing anything, if the current tree does not allow this, for example because the parent is missing
    /// or ephemeral.
    fn put(
        &mut self,
        transaction: &mut Transaction<'_>,
        image: &NodeImage,
        updates_parent: bool,
        existing: Existing,
    ) -> bool {
        let is_imported = self.is_importing(&image.path);
        if let Kind::Ephemeral(owner) = image.kind
            && !(is_imported && self.sessions.contains_key(&owner))
        {
            return false;
        }
        let is_stamped = existing == Existing::Merge && self.is_stamped(&image.path);
        let Some(slot) = self.tree.lookup(&image.path) else {
            let stamped = is_stamped.then(|| NodeImage { mzxid: transaction.zxid, ..image.clone() });
            let image = stamped.as_ref().unwrap_or(image);
            return self.put_missing(transaction, image, updates_parent);
        };
        let live = self.image(slot, image.path.clone());
        if (live.kind.is_ephemeral() && !is_imported)
            || (image.kind.is_ephemeral() && self.tree.children_count(slot) > 0)
        {
            return false;
        }
        let mut image = image.clone();
        if is_stats_node(&image.path) {
            image.data.clone_from(&live.data);
        }
        // Within an import, another czxid means that the source deleted the node and created it again.
        let is_replaced = is_imported && image.czxid != live.czxid;
        if existing == Existing::Merge && (!is_replaced || path::is_reserved(&image.path)) {
            let highest = image.sequence.cast_unsigned().max(live.sequence.cast_unsigned());
            image = image.merged_into(&live, transaction.zxid, transaction.time);
            if self.cluster_version().limits_sequence_numbers() {
                // The counter does not wrap, so an exhausted one is later than any other.
                image.sequence = highest.cast_signed();
            }
        }
        if is_stamped && (image.mzxid, &image.data, &image.acl) != (live.mzxid, &live.data, &live.acl) {
            image.mzxid = transaction.zxid;
        }
        if image != live {
            self.overwrite(transaction, slot, &live, &image);
        }
        true
    }

    fn put_missing(
        &mut self,
        transaction: &mut Transaction<'_>,
        image: &NodeImage,
        updates_parent: bool,
    ) -> bool {
        let Ok((parent_path, name)) = path::split_last(&image.path) else { return false };
        let parent = self.tree.lookup(parent_path);
        let Some(parent) = parent.filter(|parent| !self.tree.node(*parent).kind().is_ephemeral()) else {
            return false;
        };
        let (kind, data) = (image.kind, image.data.as_deref());
        self.touch_node(parent);
        let slot = self.tree.take_slot();
        self.touch_node(slot);
        self.touch_data(slot, data);
        // The node may have existed before, with the same zxids but another ACL.
        self.acl_changes += 1;
        let acl = self.acquire_acl(&image.acl);
        self.tree
            .insert(slot, &NewNode { parent, name, kind, acl, data, zxid: image.czxid, time: image.ctime });
        self.set_metadata(slot, image);
        if updates_parent {
            let creates = self.incremented_creates(parent);
            let parent = self.tree.node_mut(parent);
            (parent.pzxid, parent.creates) = (transaction.zxid, creates);
        } else {
            self.record_backdated(path::parent(&image.path), Extent::Children, transaction.zxid);
        }
        // A client may still watch an earlier node of this name, or one of its descendants.
        self.record_backdated(&image.path, Extent::Subtree, transaction.zxid);
        self.finish_insert(transaction, slot, &image.path, image.data.as_ref());
        true
    }

    /// Overwrites the node in `slot`, whose current contents are `live`, with `image`. Data watches fire only
    /// if the node's data, mzxid or version changes.
    fn overwrite(
        &mut self,
        transaction: &mut Transaction<'_>,
        slot: Slot,
        live: &NodeImage,
        image: &NodeImage,
    ) {
        let (path, bytes_before) = (image.path.as_str(), self.quota_bytes(slot));
        self.touch_node(slot);
        if image.data != live.data {
            self.write_data(transaction, slot, image.data.as_deref());
        }
        if image.acl != live.acl {
            self.acl_changes += 1;
            let acl = self.acquire_acl(&image.acl);
            transaction.released_acls.push(std::mem::replace(&mut self.tree.node_mut(slot).acl, acl));
        }
        if image.kind != live.kind {
            self.disown(live.kind, slot);
            self.count_session(path, live.kind, false);
            self.tree.set_kind(slot, image.kind);
            self.own(image.kind, slot);
            self.count_session(path, image.kind, true);
        }
        self.set_metadata(slot, image);
        self.count_quota(transaction, path, 0, self.quota_bytes(slot) - bytes_before);
        if (&image.data, image.mzxid, image.version) != (&live.data, live.mzxid, live.version) {
            let value = self.value_to_keep(image.data.as_ref());
            self.record_change(transaction, ChangeKind::DataChanged, slot, path, value);
            if image.mzxid != transaction.zxid {
                self.record_backdated(path, Extent::Data, transaction.zxid);
            }
        }
    }

    fn set_metadata(&mut self, slot: Slot, image: &NodeImage) {
        let node = self.tree.node_mut(slot);
        (node.czxid, node.mzxid, node.pzxid) = (image.czxid, image.mzxid, image.pzxid);
        (node.ctime, node.mtime) = (image.ctime, image.mtime);
        (node.version, node.aversion, node.creates) = (image.version, image.aversion, image.sequence);
    }

    /// Deletes a node if it exists. Returns false, without changing anything, if the node has children or is
    /// ephemeral. As an exception, an ephemeral node may be deleted while a restore or a migration is
    /// importing its subtree. The parent's `pzxid` advances only if `updates_parent` is set.
    fn bulk_delete(&mut self, transaction: &mut Transaction<'_>, path: &str, updates_parent: bool) -> bool {
        let Some(slot) = self.tree.lookup(path) else { return true };
        let node = self.tree.node(slot);
        if self.tree.children_count(slot) > 0 || (node.kind().is_ephemeral() && !self.is_importing(path)) {
            return false;
        }
        let parent = node.parent;
        let pzxid = self.tree.node(parent).pzxid;
        self.remove_node(transaction, slot, path);
        if !updates_parent && !self.is_stamped(path) {
            self.tree.node_mut(parent).pzxid = pzxid;
            self.record_backdated(path::parent(path), Extent::Children, transaction.zxid);
        }
        true
    }
}
