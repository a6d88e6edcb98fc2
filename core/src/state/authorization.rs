//! Enforces roles: access to cluster administration and to paths.

use bytes::Bytes;

use super::State;
use super::node_ops::at;
use crate::access::Access;
use crate::acl::{Identity, Permissions};
use crate::error::{Error, ErrorKind};
use crate::roles::{self, Role};
use crate::tree::node::Slot;

impl State {
    /// Returns whether one of these identities has `role` or a more privileged built-in role.
    pub fn has_role(&self, identities: &[Identity], role: Role) -> bool {
        let has = |role: &Role| {
            let node = self.tree.lookup(&role.path());
            node.and_then(|slot| self.tree.data_ref(slot)).is_some_and(|data| roles::names(data, identities))
        };
        identities.iter().any(|identity| identity.scheme == Identity::SUPER)
            || Role::ALL.iter().filter(|higher| **higher >= role).any(has)
    }

    /// Returns whether roles grant these identities one of the `requested` permissions on a path. Does not check
    /// the node's ACL.
    fn roles_permit_path(&self, path: &str, requested: Permissions, identities: &[Identity]) -> bool {
        !self.cluster.cluster_version.supports_roles() || self.access.permits(path, requested, identities)
            // Admins always have access to the role nodes. Otherwise an admin who restricted `/` could not
            // undo that.
            || roles::is_admin_only(path) && self.has_role(identities, Role::Admin)
    }

    /// Returns whether roles let these identities read `path`. Only operators may read the role definitions,
    /// which can contain password hashes. The check is for reads only, and is not used when applying
    /// commands.
    pub fn roles_permit_read(&self, path: &str, identities: &[Identity]) -> bool {
        !self.hides_role(path, identities) && self.roles_permit_path(path, Permissions::READ, identities)
    }

    pub(super) fn hides_role(&self, path: &str, identities: &[Identity]) -> bool {
        roles::is_in_roles_subtree(path)
            && self.cluster.cluster_version.supports_roles()
            && !self.has_role(identities, Role::Operator)
    }

    /// Returns whether both the node's ACL and the roles grant these identities one of the `requested`
    /// permissions, or `None` if the node does not exist.
    pub fn permits_path(&self, path: &str, requested: Permissions, identities: &[Identity]) -> Option<bool> {
        Some(self.permits(self.tree.lookup(path)?, requested, identities))
    }

    /// Returns whether roles grant these identities one of the `requested` permissions on the node in `slot`.
    pub(super) fn roles_permit(&self, slot: Slot, requested: Permissions, identities: &[Identity]) -> bool {
        self.access.is_empty() || self.roles_permit_path(&self.tree.path(slot), requested, identities)
    }

    /// Checks that roles grant these identities one of the `requested` permissions on a path.
    ///
    /// # Errors
    /// `NoAuth`, naming the path, if the roles grant none of the permissions.
    pub fn check_role_permissions(
        &self,
        path: &str,
        requested: Permissions,
        identities: &[Identity],
    ) -> Result<(), Error> {
        match self.roles_permit_path(path, requested, identities) {
            true => Ok(()),
            false => Err(at(ErrorKind::NoAuth, path)),
        }
    }

    pub(super) fn require_role(&self, role: Role, identities: &[Identity], path: &str) -> Result<(), Error> {
        match self.has_role(identities, role) {
            true => Ok(()),
            false => Err(at(ErrorKind::NoAuth, path)),
        }
    }

    /// Rejects data for a role's node if it cannot be parsed.
    pub(super) fn check_role(&self, path: &str, data: Option<&Bytes>) -> Result<(), Error> {
        match data {
            Some(data) if self.cluster.cluster_version.supports_roles() => {
                roles::check(path, data, self.cluster.cluster_version)
            }
            _ => Ok(()),
        }
    }

    /// Rebuilds the index of path permissions from the role nodes.
    pub(super) fn reload_roles(&mut self) {
        let mut access = Access::default();
        if let Some(root) = self.tree.lookup(roles::ROOT) {
            for role in self.tree.children(root, None) {
                access.add(self.tree.data_ref(role).unwrap_or_default());
            }
        }
        self.access = access;
    }
}
