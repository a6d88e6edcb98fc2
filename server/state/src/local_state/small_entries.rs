//! Applies a small log entry on the caller's thread.
//!
//! Entries are normally applied on the state machine's own thread, but the handoff to that thread and back
//! takes longer than applying a few ordinary writes. The consensus thread may therefore apply such writes
//! itself, but only if it need not wait for a lock and the work is bounded.

use quorate_core::access::roles::is_admin_only;
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::operations::command::{Command, EntryHeader, Operation};
use quorate_core::state::State;
use quorate_core::tree::path::is_within;

use super::{Inner, LocalState};

/// An entry counts as small only if it changes at most this many nodes and watches.
const CHANGES_MAX: usize = 64;
/// An entry counts as small only if it can cause at most this many watch events. The estimate assumes that
/// every connection with a watch is notified of every change.
const EVENTS_MAX: usize = 4096;

impl LocalState {
    /// Applies an entry like [`LocalState::apply`], if it is small and the locks are free. Otherwise returns
    /// false and changes nothing.
    pub fn try_apply_small(&self, index: u64, header: &EntryHeader, commands: &[Command]) -> bool {
        let Ok(state) = self.state.try_write() else { return false };
        let Ok(inner) = self.inner.try_lock() else { return false };
        let changes: Option<usize> =
            commands.iter().map(|command| changes_of(&command.operation, &state, &inner)).sum();
        let watchers = inner.watches.counts().watchers;
        let is_small =
            changes.is_some_and(|changes| changes <= CHANGES_MAX && changes * watchers <= EVENTS_MAX);
        if is_small {
            self.apply_locked(state, inner, index, header, commands);
        }
        is_small
    }
}

/// Returns the number of nodes and watches that an operation changes, or `None` if its cost may depend on the
/// size of the state. For example, changing a role rebuilds an index, and setting a quota scans the whole
/// subtree.
fn changes_of(operation: &Operation, state: &State, inner: &Inner) -> Option<usize> {
    match operation {
        _ if operation.paths().any(|path| is_admin_only(path) || is_within(path, QUOTA_ROOT)) => None,
        Operation::Create(_) | Operation::Delete { .. } | Operation::SetData { .. } => Some(1),
        Operation::Multi(operations) => Some(operations.len()),
        Operation::OpenSession { .. } => Some(0),
        Operation::CloseSession { session, .. } => {
            let watches = inner.attached.get(session).map_or(0, |here| inner.watches.count_of(here.watcher));
            Some(state.session(*session)?.ephemerals as usize + watches)
        }
        _ => None,
    }
}
