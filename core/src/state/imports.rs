//! Blocks client access to a subtree while it is being imported, that is, copied in by a restore or a
//! migration. This keeps clients from acting on a partial copy. The importing tool marks the start and the
//! end of the import with a [bulk write](crate::operations::bulk).
//!
//! The superuser is exempt. An import of `/` does not block `/quorate` and `/zookeeper`, which are needed to
//! administer the cluster.

use super::{Caller, State};
use crate::access::acl::{Identity, Permissions};
use crate::error::{Error, ErrorKind};
use crate::id::Zxid;
use crate::operations::command::{CloseReason, Operation};
use crate::operations::request::WatchKind;
use crate::operations::step::Rights;
use crate::tree::path::{self, is_within};
use crate::tree::znode::Stat;
use crate::watches::change::EventKind;
use crate::watches::rearm;

/// The system subtrees that stay accessible while the whole tree is being imported.
const SYSTEM_ROOTS: [&str; 2] = ["/quorate", "/zookeeper"];

impl State {
    /// Returns whether a restore or a migration is importing the whole tree. During such an import, clients
    /// cannot open or resume sessions, and no session expires.
    pub fn is_importing_all(&self) -> bool {
        self.cluster.imports.contains("/")
    }

    /// Returns whether `path` is in a subtree that is being imported.
    pub fn is_importing(&self, path: &str) -> bool {
        self.cluster.imports.iter().any(|root| is_within(path, root))
    }

    /// Returns whether `operation` expires a node or a session, and must be postponed because data is still
    /// being imported. A node does not expire while its subtree is being imported, nor a session while the
    /// whole tree is.
    pub(super) fn is_paused(&self, operation: &Operation) -> bool {
        match operation {
            Operation::CloseSession { reason: CloseReason::Expired { .. }, .. } => self.is_importing_all(),
            Operation::ExpireNode { path, .. } => self.is_importing(path),
            _ => false,
        }
    }

    /// Rejects a client's operation if it conflicts with an unfinished import (a restore or a migration of a
    /// subtree).
    ///
    /// # Errors
    /// Returns `Unavailable` for a write to a subtree that is being imported. Returns `Overloaded` for an
    /// attempt to open or resume a session while the whole tree is being imported.
    pub fn check_imports(&self, operation: &Operation, identities: &[Identity]) -> Result<(), Error> {
        if self.cluster.imports.is_empty() {
            return Ok(());
        }
        if operation.attaches_session() && self.is_importing_all() {
            // Not `Unavailable`, which makes a frontend wait for a leader and try again.
            return Err(self.closed(ErrorKind::Overloaded, "/"));
        }
        for step in operation.steps() {
            let is_checked = match step.rights {
                Rights::Node(_) | Rights::Precondition => true,
                // A key that is only read is checked when the transaction reaches it.
                Rights::Key(action) => action.is_write(),
                Rights::Bulk | Rights::Cluster => false,
            };
            if is_checked {
                self.check_imported_path(step.path, identities)?;
                let roots = self.cluster.imports.iter();
                roots
                    .filter(|root| step.is_recursive() && is_within(root, step.path))
                    .try_for_each(|root| self.check_imported_path(root, identities))?;
            }
        }
        Ok(())
    }

    /// Returns the event that a watch has missed since the transaction `since`, with the node's Stat. Unlike
    /// [`rearm`] alone, this covers what imports and other bulk writes have changed.
    pub fn missed_event(
        &self,
        kind: WatchKind,
        path: &str,
        since: Zxid,
        caller: &Caller<'_>,
    ) -> Option<(EventKind, Stat)> {
        let slot = match self.readable_or_traversable(path, caller) {
            Ok(slot) => Some(slot),
            Err(error) if error.kind == ErrorKind::NoAuth => return None,
            // An import blocks reads, but not events.
            Err(error) if error.kind == ErrorKind::Unavailable => match self.tree.lookup(path) {
                Some(slot) if !self.permits(slot, Permissions::READ, caller.identities) => return None,
                Some(_) if self.hides_role(path, caller.identities) => return None,
                slot => slot,
            },
            // An invalid path counts as a missing node.
            Err(_) => None,
        };
        let stat = slot.map(|slot| self.tree.stat(slot));
        let corrected = stat.map(|stat| self.cluster.backdated.correct(path, stat));
        Some((rearm(kind, corrected.as_ref(), since)?, stat.unwrap_or_default()))
    }

    fn closed(&self, kind: ErrorKind, root: &str) -> Error {
        match self.cluster.check_active() {
            Ok(()) => incomplete(kind, root),
            Err(retired) => Error::new(kind, retired.detail),
        }
    }

    /// Rejects a client's access to `path` if it is being imported.
    pub(super) fn check_imported_path(&self, path: &str, identities: &[Identity]) -> Result<(), Error> {
        let is_covered = |root: &&String| match root.as_str() {
            "/" => !SYSTEM_ROOTS.iter().any(|system| is_within(path, system)),
            root => is_within(path, root),
        };
        match self.cluster.imports.iter().find(is_covered) {
            Some(root) if !identities.iter().any(|identity| identity.scheme == Identity::SUPER) => {
                Err(self.closed(ErrorKind::Unavailable, root))
            }
            _ => Ok(()),
        }
    }
}

fn incomplete(kind: ErrorKind, root: &str) -> Error {
    let root = path::excerpt(root);
    Error::new(kind, format!("the import of {root} is not complete; if it was interrupted, run it again"))
}
