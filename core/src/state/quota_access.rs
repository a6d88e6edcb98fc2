//! Checks in advance whether a client may write or watch a path, so that an unauthorized request is rejected
//! before it uses up a quota. The result is only a prediction: the state machine makes its own checks when it
//! applies the write.

use super::State;
use super::node_ops::at;
use crate::access::acl::{Identity, Permissions};
use crate::access::roles::{self, Role};
use crate::access::tenants::deepest;
use crate::error::{Error, ErrorKind};
use crate::operations::command::Operation;
use crate::operations::step::{Extent, Rights, Step};
use crate::tree::path::{self, ancestors};

impl State {
    /// Checks whether the current ACLs and roles allow a caller with `identities` to perform `operation`.
    ///
    /// If the target node does not exist, a write that is still in flight may be about to create it. A
    /// missing node therefore counts as writable if the caller may create nodes below the nearest existing
    /// ancestor.
    ///
    /// # Errors
    /// Returns the error that the write would get if it were applied now, which is usually `NoAuth`.
    pub fn authorize_write(&self, operation: &Operation, identities: &[Identity]) -> Result<(), Error> {
        operation.steps().check(|step| self.authorize_step(step, identities))
    }

    pub(super) fn authorize_step(&self, step: Step<'_>, identities: &[Identity]) -> Result<(), Error> {
        match step.rights {
            // Rules apply to the name with its number.
            Rights::Node(permission) if step.extent == Extent::Sequential => {
                self.authorize_path(&format!("{}{:010}", step.path, i32::MAX), permission, identities)
            }
            Rights::Node(permission) => self.authorize_path(step.path, permission, identities),
            Rights::Key(action) => self.authorize_kv(step.path, action, identities),
            Rights::Bulk => self.authorize_bulk_write(identities),
            Rights::Precondition | Rights::Cluster => Ok(()),
        }
    }

    /// Checks that the caller may add a watch on `path` if a watch quota covers that path, so that
    /// unauthorized clients cannot use up the quota. The caller must be allowed to read the node or, if it
    /// does not exist, its nearest existing ancestor.
    ///
    /// # Errors
    /// `NoAuth`, naming the path.
    pub fn authorize_watch(&self, path: &str, identities: &[Identity]) -> Result<(), Error> {
        if deepest(self.tenants(), path, |limits| limits.watches).is_none() {
            return Ok(());
        }
        let nearest = std::iter::once(path).chain(ancestors(path)).find_map(|path| self.tree.lookup(path));
        let is_readable = nearest.is_some_and(|slot| self.acl_grants(slot, Permissions::READ, identities));
        let is_traversable =
            || self.tree.lookup(path).is_some_and(|slot| self.may_traverse(slot, identities));
        if is_readable && (self.roles_permit_read(path, identities) || is_traversable()) {
            Ok(())
        } else {
            Err(at(ErrorKind::NoAuth, path))
        }
    }

    /// Checks that the caller has `permission` for the node at `path`. CREATE and DELETE are permissions on the
    /// parent.
    ///
    /// # Errors
    /// The same as [`State::authorize_write`].
    pub fn authorize_path(
        &self,
        path: &str,
        permission: Permissions,
        identities: &[Identity],
    ) -> Result<(), Error> {
        if roles::is_admin_only(path) && self.cluster_version().supports_roles() {
            return self.require_role(Role::Admin, identities, path);
        }
        let is_on_parent = permission.intersects(Permissions::CREATE.union(Permissions::DELETE));
        let subject = if is_on_parent { path::split_last(path)?.0 } else { path };
        let roles_permit = self.check_role_permissions(path, permission, identities).is_ok();
        let Some(slot) = self.tree.lookup(subject) else {
            let nearest = ancestors(subject).find_map(|ancestor| self.tree.lookup(ancestor));
            let may_create =
                nearest.is_some_and(|slot| self.acl_grants(slot, Permissions::CREATE, identities));
            return if may_create && roles_permit { Ok(()) } else { Err(at(ErrorKind::NoNode, path)) };
        };
        let is_permitted =
            self.permits(slot, permission, identities) || self.is_exempt(slot, permission, identities, path);
        match (
            is_permitted,
            roles_permit || (permission == Permissions::ADMIN && self.may_repair_acls(identities)),
        ) {
            (true, true) => Ok(()),
            (true, false) if permission == Permissions::CREATE && self.tree.lookup(path).is_some() => {
                Err(at(ErrorKind::NodeExists, path))
            }
            _ => Err(at(ErrorKind::NoAuth, path)),
        }
    }
}
