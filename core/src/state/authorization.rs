//! Enforces roles: access to cluster administration and to paths.

use std::sync::Arc;

use bytes::Bytes;

use super::node_ops::at;
use super::{Caller, State};
use crate::access::acl::{self, Identity, Permissions};
use crate::access::jwt::GROUP;
use crate::access::policy::{self, Policy};
use crate::access::roles::{self, Role};
use crate::access::{Access, Decision};
use crate::error::{Error, ErrorKind};
use crate::id::Zxid;
use crate::registry::configuration;
use crate::tree::node::Slot;
use crate::tree::path::{self, CONFIG_PATH};
use crate::watches::change::Change;

impl State {
    /// Returns one of `paths` for each combination of ACL and rules among them, so that a caller who may read those may
    /// read all. Returns `None` if a node is missing, or if there are more than `count_max` combinations.
    pub fn access_samples(
        &self,
        paths: impl Iterator<Item = String>,
        count_max: usize,
    ) -> Option<Vec<String>> {
        let mut samples: Vec<(u32, String)> = Vec::new();
        for path in paths {
            let acl = self.tree.node(self.tree.lookup(&path)?).acl;
            if !samples
                .iter()
                .any(|(known, sample)| *known == acl && self.access.has_same_rules(sample, &path))
            {
                samples.push((acl, path));
            }
            if samples.len() > count_max {
                return None;
            }
        }
        Some(samples.into_iter().map(|(_, path)| path).collect())
    }

    /// Removes the JWT groups that no role and no ACL names, and that therefore grant nothing.
    pub fn retain_named_groups(&self, identities: &mut Vec<Identity>) {
        let entries = self.acls.ids().flat_map(|id| self.acls.list(id).iter());
        let in_acls: Vec<_> = entries
            .filter(|entry| entry.scheme == GROUP)
            .map(|entry| Identity { scheme: GROUP.into(), id: entry.id.clone() })
            .collect();
        identities.retain(|own| {
            own.scheme != GROUP
                || self.access.names(own)
                || in_acls.iter().any(|named| roles::is(named, std::slice::from_ref(own)))
        });
    }

    /// Returns the parsed access control configuration: all roles, and the cluster-wide access policy. The
    /// `Arc` is replaced only when the configuration changes, so callers can detect a change by comparing
    /// pointers.
    pub fn access(&self) -> &Arc<Access> {
        &self.access
    }

    /// Returns a node's data and the zxid of its last change, without checking permissions.
    pub(crate) fn system_node(&self, path: &str) -> Option<(&[u8], Zxid)> {
        let slot = self.tree.lookup(path)?;
        Some((self.tree.data_ref(slot).unwrap_or_default(), self.tree.node(slot).mzxid))
    }

    /// Returns whether one of these identities has `role` or a more privileged built-in role.
    ///
    /// This method reads the role definitions from the tree, so it sees changes made earlier in the current
    /// transaction. [`Access::built_in_role`] is faster, but uses a cache that is rebuilt only after the
    /// transaction.
    pub fn has_role(&self, identities: &[Identity], role: Role) -> bool {
        let has = |role: &Role| {
            let data = self.tree.lookup(&role.path()).and_then(|slot| self.tree.data_ref(slot));
            data.is_some_and(|data| roles::names(data, identities, self.cluster_version()))
        };
        identities.iter().any(|identity| identity.scheme == Identity::SUPER)
            || Role::ALL.iter().filter(|higher| **higher >= role).any(has)
    }

    /// Returns whether roles grant these identities one of the `requested` permissions on a path. Does not check
    /// the node's ACL.
    fn roles_permit_path(&self, path: &str, requested: Permissions, identities: &[Identity]) -> bool {
        if !self.cluster.cluster_version.supports_roles() || self.access.is_open() {
            return true;
        }
        let is_permitted = match self.access.decide(path, requested, identities) {
            Decision::Superuser | Decision::Granted(_) => true,
            Decision::Restricted(_) => false,
            Decision::NoRule => self.default_permits(path, requested, identities),
        };
        // Admins always have access to the role nodes. Otherwise an admin who restricted `/` could not undo that.
        is_permitted || roles::is_admin_only(path) && self.has_role(identities, Role::Admin)
    }

    /// Returns whether the access policy's default permits a request. The default applies to paths for which
    /// no role has a rule.
    fn default_permits(&self, path: &str, requested: Permissions, identities: &[Identity]) -> bool {
        let is_read = requested.intersects(Permissions::READ);
        if !self.access.policy().denies_by_default || is_read && path == CONFIG_PATH {
            return true;
        }
        match self.access.built_in_role(identities) {
            Some(Role::Admin) => true,
            Some(Role::Operator) => is_read && roles::is_in_roles_subtree(path),
            Some(Role::Reader) | None => false,
        }
    }

    /// Returns whether the caller is an admin who may read and set any ACL, regardless of what the ACL
    /// grants. This ensures that no client can lock the admins out.
    pub(super) fn may_repair_acls(&self, identities: &[Identity]) -> bool {
        self.cluster.cluster_version.supports_access_policy()
            && self.access.built_in_role(identities) == Some(Role::Admin)
    }

    /// Returns whether a write to `path` is allowed even though the normal permission check on the node in
    /// `slot` has failed. For a create or delete, `slot` is the parent. The exceptions are:
    /// - An admin may set any ACL.
    /// - A caller may create or delete a node if its role allows that on the node itself, though not on the
    ///   parent. This lets teams share a parent such as `/quorate/config`. The exception applies only if the
    ///   role's rule uses a name prefix (`PREFIX*`), or if the access policy denies by default.
    /// - A caller may send a create for an ancestor of a subtree that its roles grant access to. Clients
    ///   routinely create the ancestors of their nodes, and expect `NodeExists` rather than `NoAuth`.
    ///
    /// In the last two cases, the parent's ACL must still allow the write.
    pub(super) fn is_exempt(
        &self,
        slot: Slot,
        requested: Permissions,
        identities: &[Identity],
        path: &str,
    ) -> bool {
        if requested == Permissions::ADMIN {
            return self.may_repair_acls(identities);
        }
        if !self.cluster.cluster_version.supports_access_policy()
            || !matches!(requested, Permissions::CREATE | Permissions::DELETE)
            || !self.acl_grants(slot, requested, identities)
        {
            return false;
        }
        match self.access.decide(path, requested, identities) {
            Decision::Granted(rule) => self.access.policy().denies_by_default || rule.has_prefix(),
            // Clients create their ancestors and expect `NodeExists`. A missing ancestor is still rejected,
            // by the check of its own path.
            _ => requested == Permissions::CREATE && self.access.is_traversable(path, identities),
        }
    }

    /// Returns whether the caller may traverse the node in `slot`, because it is an ancestor of a subtree
    /// that the caller's roles grant access to. Traversal lets the caller get the node's `Stat` and list the
    /// children that it has access to, but not read the node's data.
    pub(super) fn may_traverse(&self, slot: Slot, identities: &[Identity]) -> bool {
        self.access.policy().denies_by_default && self.acl_grants(slot, Permissions::READ, identities) && {
            let path = self.tree.path(slot);
            self.access.is_traversable(&path, identities) && !self.hides_role(&path, identities)
        }
    }

    /// Finds the node at `path`, and checks that the caller either has READ permission on it or [may
    /// traverse](State::may_traverse) it.
    pub(super) fn readable_or_traversable(&self, path: &str, caller: &Caller<'_>) -> Result<Slot, Error> {
        self.readable(path, Permissions::READ, caller).or_else(|error| {
            let slot = self.tree.lookup(path).filter(|_| error.kind == ErrorKind::NoAuth);
            slot.filter(|slot| self.may_traverse(*slot, caller.identities)).ok_or(error)
        })
    }

    pub(super) fn acl_grants(&self, slot: Slot, requested: Permissions, identities: &[Identity]) -> bool {
        acl::permits(self.acls.list(self.tree.node(slot).acl), requested, identities)
    }

    /// Returns whether these identities have the single permission `requested` on `path`, and the reason. For
    /// CREATE and DELETE, the result is about creating or deleting `path` itself.
    pub fn explain_access(
        &self,
        path: &str,
        requested: Permissions,
        identities: &[Identity],
    ) -> (bool, String) {
        let decision = self.access.decide(path, requested, identities);
        if decision == Decision::Superuser {
            return (true, "the superuser has all permissions".into());
        }
        let supports_roles = self.cluster.cluster_version.supports_roles();
        if requested != Permissions::READ && supports_roles && roles::is_admin_only(path) {
            return (self.has_role(identities, Role::Admin), "only the role admin may write here".into());
        }
        if requested == Permissions::READ && self.hides_role(path, identities) {
            return (false, "only the roles operator and admin may read here".into());
        }
        if requested == Permissions::READ && self.hides_revision(path, identities) {
            return (false, format!("not granted by the ACL of {}", path::parent(path)));
        }
        if requested == Permissions::ADMIN && self.may_repair_acls(identities) {
            return (true, "the role admin may set every ACL".into());
        }
        let is_permitted = self.roles_permit_path(path, requested, identities);
        let reason = match decision {
            _ if !supports_roles => "cluster version 1 does not enforce roles".into(),
            Decision::Granted(rule) => format!("role {}: {} {}", rule.role, rule.permissions, rule.path),
            Decision::Restricted(_) if is_permitted => "the role admin may always read here".into(),
            Decision::Restricted(rule) => {
                format!(
                    "no rule allows it, and a rule of role {} restricts the path: {} {}",
                    rule.role, rule.permissions, rule.path
                )
            }
            _ if !self.access.policy().denies_by_default => {
                "no rule matches the path, and the default is allow".into()
            }
            _ if is_permitted => {
                "no rule matches the path, and this access is exempt from the default deny".into()
            }
            _ => "no rule matches the path, and the default is deny".into(),
        };
        let is_on_parent = matches!(requested, Permissions::CREATE | Permissions::DELETE);
        let checked = if is_on_parent { path::parent(path) } else { path };
        match self.tree.lookup(checked).filter(|_| is_permitted) {
            Some(slot) if !self.acl_grants(slot, requested, identities) => {
                (false, format!("not granted by the ACL of {checked}"))
            }
            Some(slot)
                if !self.roles_permit(slot, requested, identities)
                    && !self.is_exempt(slot, requested, identities, path) =>
            {
                (false, format!("no role grants {requested} on the parent {checked}"))
            }
            _ => (is_permitted, reason),
        }
    }

    /// Returns whether these identities' roles let them read `path`. Reading a role definition requires at
    /// least the `operator` role, because definitions can contain password hashes. Reading a revision requires
    /// the right to its configuration value. These extra rules are meant only
    /// for serving reads, so do not call this method when applying a command from the log.
    pub fn roles_permit_read(&self, path: &str, identities: &[Identity]) -> bool {
        !self.hides_role(path, identities)
            && !self.hides_revision(path, identities)
            && self.roles_permit_path(path, Permissions::READ, identities)
    }

    /// Returns true if [`State::roles_permit_read`] gives the same result for both paths, no matter who the
    /// caller is. The check is conservative: it may return false even though the results are the same.
    pub fn has_same_readers_by_role(&self, one: &str, other: &str) -> bool {
        let is_special = |path: &str| {
            roles::is_in_roles_subtree(path)
                || roles::is_admin_only(path)
                || path == CONFIG_PATH
                || configuration::is_revision(path)
        };
        one == other || !is_special(one) && !is_special(other) && self.access.has_same_rules(one, other)
    }

    pub(super) fn hides_role(&self, path: &str, identities: &[Identity]) -> bool {
        roles::is_in_roles_subtree(path)
            && self.cluster.cluster_version.supports_roles()
            && !self.has_role(identities, Role::Operator)
    }

    /// Returns whether the node of a past `change` still exists, and has an ACL that denies these identities READ. The
    /// change's value may be its current one.
    pub fn acl_hides_change(&self, change: &Change, identities: &[Identity]) -> bool {
        self.tree.lookup(&change.path).is_some_and(|slot| {
            self.tree.stat(slot).czxid == change.stat.czxid
                && !self.acl_grants(slot, Permissions::READ, identities)
        })
    }

    /// Returns whether both the node's ACL and the roles grant these identities one of the `requested`
    /// permissions, or `None` if the node does not exist.
    pub fn permits_path(&self, path: &str, requested: Permissions, identities: &[Identity]) -> Option<bool> {
        Some(self.permits(self.tree.lookup(path)?, requested, identities))
    }

    /// Returns whether roles grant these identities one of the `requested` permissions on the node in `slot`.
    pub(super) fn roles_permit(&self, slot: Slot, requested: Permissions, identities: &[Identity]) -> bool {
        self.access.is_open() || self.roles_permit_path(&self.tree.path(slot), requested, identities)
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

    /// Rebuilds the index of the roles and the access policy from their nodes.
    pub(super) fn reload_roles(&mut self) {
        let cluster_version = self.cluster.cluster_version;
        let stored = self.system_node(policy::PATH).filter(|_| cluster_version.supports_access_policy());
        let policy = stored.map_or_else(Policy::default, |(data, _)| Policy::decode_stored(data));
        let mut access = Access::new(policy, cluster_version);
        if let Some(root) = self.tree.lookup(roles::ROOT) {
            for role in self.tree.children(root, None) {
                access.add(self.tree.node(role).name(), self.tree.data_ref(role).unwrap_or_default());
            }
        }
        access.teams = self.read_teams();
        if !access.is_same(&self.access) {
            let before = std::mem::replace(&mut self.access, Arc::new(access));
            self.recount_places(&before.teams);
            self.past_access.record(self.zxid, before);
        }
    }
}
