//! Protects what is derived from a value as well as the value: its revisions, its past values, and the credentials in an
//! instance's checks.
//!
//! These rules apply to reads and events only. Apply must not use them, because they depend on what a member remembers.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::State;
use crate::access::acl::{self, Identity, Permissions};
use crate::access::roles::{self, Role};
use crate::access::{Access, Decision, policy};
use crate::id::Zxid;
use crate::registry::{check_secrets, configuration};
use crate::tree::node::Slot;
use crate::tree::path;
use crate::watches::change::{Change, Value};

/// How many earlier versions of the roles a member remembers. Older changes are judged by the roles' zxids.
const EARLIER_MAX: usize = 16;

/// The roles and policies that were in force before the current ones. Not replicated, and not stored.
#[derive(Debug, Default)]
pub(super) struct PastAccess {
    /// The roles before this transaction are unknown.
    known_from: Zxid,
    /// Each version with the transaction that replaced it, oldest first.
    earlier: VecDeque<(Zxid, Arc<Access>)>,
}

impl PastAccess {
    pub(super) fn record(&mut self, replaced_at: Zxid, access: Arc<Access>) {
        if self.earlier.len() == EARLIER_MAX
            && let Some((forgotten_until, _)) = self.earlier.pop_front()
        {
            self.known_from = forgotten_until;
        }
        self.earlier.push_back((replaced_at, access));
    }
}

impl State {
    /// Starts the record of past roles in a state that was loaded. The current roles date from their last change.
    pub(super) fn forget_past_access(&mut self) {
        let root = self.tree.lookup(roles::ROOT);
        let nodes = root.into_iter().flat_map(|root| self.tree.children(root, None));
        let changed = nodes.chain(self.tree.lookup(policy::PATH)).map(|slot| self.tree.node(slot).mzxid);
        let known_from = changed.chain(root.map(|root| self.tree.stat(root).pzxid)).max();
        self.past_access =
            PastAccess { known_from: known_from.unwrap_or_default(), earlier: VecDeque::new() };
    }

    /// Returns whether `path` is a revision of a configuration value whose ACL denies these identities READ.
    pub(super) fn hides_revision(&self, path: &str, identities: &[Identity]) -> bool {
        self.value_denies(path, Permissions::READ, identities)
    }

    /// Returns whether `path` is a revision of a configuration value whose ACL denies these identities `permission`.
    pub(crate) fn value_denies(&self, path: &str, permission: Permissions, identities: &[Identity]) -> bool {
        configuration::is_revision(path)
            && self
                .tree
                .lookup(path::parent(path))
                .is_some_and(|value| !self.acl_grants(value, permission, identities))
    }

    /// Returns the data of the node in `slot`, as a caller that may read the node sees it.
    pub(super) fn visible_data(&self, slot: Slot, identities: &[Identity]) -> Option<Bytes> {
        let data = self.tree.data(slot)?;
        if !check_secrets::may_be_in(&data) || self.permits(slot, Permissions::WRITE, identities) {
            return Some(data);
        }
        Some(check_secrets::removed_from(&self.tree.path(slot), &data).unwrap_or(data))
    }

    /// Returns whether the value of `change` has a check's credentials, which only the instance's writers may see.
    pub fn hides_secrets_of(&self, change: &Change, identities: &[Identity]) -> bool {
        let may_write = || {
            acl::permits(&change.acl, Permissions::WRITE, identities)
                && self.check_role_permissions(&change.path, Permissions::WRITE, identities).is_ok()
        };
        check_secrets::may_be_in_change(change) && !may_write()
    }

    /// Returns whether a caller that may learn of a past `change` must not see its value.
    pub fn hides_value_of(&self, change: &Change, identities: &[Identity]) -> bool {
        if !matches!(change.value, Value::Kept(Some(_))) {
            return false;
        }
        if self.hides_secrets_of(change, identities) {
            return true;
        }
        // The caller could also read the value from its node.
        if self.peek(&change.path).is_some_and(|(stat, _)| stat == change.stat) {
            return false;
        }
        if configuration::is_revision(&change.path)
            && !acl::permits(&change.parent_acl, Permissions::READ, identities)
        {
            return true;
        }
        !self.roles_permitted_read(&change.path, change.position.zxid, identities)
    }

    /// Returns whether the roles are known to have let these identities read `path` after the transaction `zxid`.
    fn roles_permitted_read(&self, path: &str, zxid: Zxid, identities: &[Identity]) -> bool {
        // An operator can read the whole change log in a snapshot.
        if self.access.built_in_role(identities) >= Some(Role::Operator) {
            return true;
        }
        let PastAccess { known_from, earlier } = &self.past_access;
        if zxid < *known_from {
            // A path that no rule covers has always been open, or an admin has confirmed opening it.
            let Decision::Granted(rule) = self.access.decide(path, Permissions::READ, identities) else {
                return self.access.permits_read(path, identities);
            };
            let role = self.system_node(&path::join(roles::ROOT, &rule.role));
            return role.is_some_and(|(_, changed)| changed <= zxid);
        }
        let then = earlier.iter().find(|(replaced_at, _)| zxid < *replaced_at);
        then.is_none_or(|(_, access)| access.permits_read(path, identities))
    }
}
