//! Wakes the tasks that keep locks, ephemeral nodes and registrations for clients.
//!
//! Unlike a watch, a signal carries no event, needs no right and counts against no budget. Its task reads the state again.

use std::sync::Arc;

use quorate_core::id::SessionId;
use quorate_core::operations::command::Operation;
use quorate_core::operations::work_queue::ITEM;
use quorate_core::tree::path::{last_name, parent};
use quorate_core::watches::change::{Change, ChangeKind};
use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;

use super::LocalState;

impl LocalState {
    /// Returns a signal for each change to the ephemeral nodes of `session`, also to those that it has yet to create.
    pub fn own_changes(&self, session: SessionId) -> Arc<Notify> {
        self.own_changes.get_or_create(session, Notify::new)
    }

    /// Resolves when the node at `path` is deleted or gets another ACL after this call. For an ephemeral node, any
    /// change counts.
    pub fn next_change(&self, path: &str) -> OwnedNotified {
        self.node_changes.get_or_create(path.into(), Notify::new).notified_owned()
    }

    /// Resolves when the work queue at `path` gets another item after this call. The queue need not exist yet.
    pub fn next_item(&self, path: &str) -> OwnedNotified {
        self.next_change(&items_key(path))
    }

    pub(super) fn signal_holders(&self, operation: &Operation, changes: &[Change]) {
        let notify = |signal: Option<Arc<Notify>>| signal.iter().for_each(|signal| signal.notify_waiters());
        for change in changes {
            let is_ephemeral = change.stat.ephemeral_owner != SessionId(0);
            if is_ephemeral {
                notify(self.own_changes.get(&change.stat.ephemeral_owner));
            }
            if is_ephemeral || change.kind == ChangeKind::Deleted {
                notify(self.node_changes.get(&change.path));
            } else if change.kind == ChangeKind::Created && last_name(&change.path).starts_with(ITEM) {
                notify(self.node_changes.get(&items_key(parent(&change.path)).into()));
            }
        }
        if let Operation::SetAcl { path, .. } = operation {
            notify(self.node_changes.get(&path.as_str().into()));
        }
    }
}

/// Returns the key of the signal for a queue's new items. It is no node's path, because it ends with a slash.
fn items_key(queue: &str) -> String {
    format!("{queue}/")
}
