//! What roles have to say: who may look after the cluster, and who gets to which path.

use bytes::Bytes;

use super::State;
use super::node_rules::at;
use crate::access::Access;
use crate::acl::{Identity, Permissions};
use crate::error::{Error, ErrorKind};
use crate::roles::{self, Role};
use crate::tree::node::Slot;

impl State {
    /// Whether one of these identities has the role, or one that may do more.
    pub fn has_role(&self, identities: &[Identity], role: Role) -> bool {
        let has = |role: &Role| {
            let node = self.tree.lookup(&role.path());
            node.and_then(|slot| self.tree.data_ref(slot)).is_some_and(|data| roles::names(data, identities))
        };
        identities.iter().any(|identity| identity.scheme == Identity::SUPER)
            || Role::ALL.iter().filter(|higher| **higher >= role).any(has)
    }

    /// Whether roles leave these identities one of the `wanted` permissions on a path. The node's ACL is another matter.
    fn roles_permit_path(&self, path: &str, wanted: Permissions, identities: &[Identity]) -> bool {
        !self.cluster.rules.knows_roles() || self.access.permits(path, wanted, identities)
            // An admin who has closed `/` must be able to open it again.
            || roles::guards(path) && self.has_role(identities, Role::Admin)
    }

    /// Whether roles let these identities see what is at a path. Only operators see the roles themselves, which may hold
    /// hashes of passwords. Apply does not ask this.
    pub fn roles_show(&self, path: &str, identities: &[Identity]) -> bool {
        !self.hides_role(path, identities) && self.roles_permit_path(path, Permissions::READ, identities)
    }

    pub(super) fn hides_role(&self, path: &str, identities: &[Identity]) -> bool {
        roles::holds(path) && self.cluster.rules.knows_roles() && !self.has_role(identities, Role::Operator)
    }

    /// Whether a node's ACL and the roles give these identities one of the `wanted` permissions; `None` if it is not there.
    pub fn permits_path(&self, path: &str, wanted: Permissions, identities: &[Identity]) -> Option<bool> {
        Some(self.permits(self.tree.lookup(path)?, wanted, identities))
    }

    /// Whether roles leave them one on a node.
    pub(super) fn roles_permit(&self, slot: Slot, wanted: Permissions, identities: &[Identity]) -> bool {
        self.access.is_silent() || self.roles_permit_path(&self.tree.path(slot), wanted, identities)
    }

    /// Refuses identities to whom roles leave none of the `wanted` permissions on a path.
    ///
    /// # Errors
    /// `NoAuth`, with the path.
    pub fn demand_of_roles(
        &self,
        path: &str,
        wanted: Permissions,
        identities: &[Identity],
    ) -> Result<(), Error> {
        match self.roles_permit_path(path, wanted, identities) {
            true => Ok(()),
            false => Err(at(ErrorKind::NoAuth, path)),
        }
    }

    pub(super) fn demand_role(&self, role: Role, identities: &[Identity], path: &str) -> Result<(), Error> {
        match self.has_role(identities, role) {
            true => Ok(()),
            false => Err(at(ErrorKind::NoAuth, path)),
        }
    }

    /// Refuses a role that cannot be read.
    pub(super) fn check_role(&self, path: &str, data: Option<&Bytes>) -> Result<(), Error> {
        match data {
            Some(data) if self.cluster.rules.knows_roles() => roles::check(path, data),
            _ => Ok(()),
        }
    }

    /// Reads all roles anew.
    pub(super) fn learn_roles(&mut self) {
        let mut access = Access::default();
        if let Some(root) = self.tree.lookup(roles::ROOT) {
            for role in self.tree.children(root, None) {
                access.add(self.tree.data_ref(role).unwrap_or_default());
            }
        }
        self.access = access;
    }
}
