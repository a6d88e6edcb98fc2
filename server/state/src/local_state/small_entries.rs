//! Applies a small log entry on the caller's thread.
//!
//! Entries are normally applied on the state machine's own thread, but the handoff to that thread and back
//! takes longer than applying a few ordinary writes. The consensus thread may therefore apply such writes
//! itself, but only if it need not wait for a lock and the work is bounded.

use quorate_core::access::roles::is_admin_only;
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::operations::command::{Command, EntryHeader, MultiOperation, Operation, Origin};
use quorate_core::state::State;
use quorate_core::tree::path::is_within;

use super::{Inner, LocalState};

/// An entry counts as small only if its changed nodes, removed watches and deferred reads are at most this many.
const STEPS_MAX: usize = 64;
/// An entry counts as small only if it can fire at most this many watches.
const MATCHES_MAX: usize = 1024;

impl LocalState {
    /// Applies an entry like [`LocalState::apply`], if it is small and the locks are free. Otherwise returns
    /// false and changes nothing.
    pub fn try_apply_small(&self, index: u64, header: &EntryHeader, commands: &[Command]) -> bool {
        let Some(state) = self.state.try_write() else { return false };
        let Some(inner) = self.inner.try_lock() else { return false };
        let is_small = is_small(commands, &state, &inner);
        if is_small {
            self.apply_locked(state, inner, index, header, commands);
        }
        is_small
    }
}

fn is_small(commands: &[Command], state: &State, inner: &Inner) -> bool {
    let mut steps = 0;
    let mut matches = 0;
    let watches = inner.watches.counts().watches;
    commands.iter().all(|Command { operation, origin, .. }| {
        let Some(changes) = changes_of(operation, state, inner) else { return false };
        steps += changes + deferred_reads(origin, inner);
        if steps > STEPS_MAX {
            return false;
        }
        // Count the watches by path only if there are so many that the worst case could exceed the limit.
        matches += if watches * STEPS_MAX > MATCHES_MAX && names_its_nodes(operation) {
            operation.paths().map(|path| inner.watches.matches_max(path)).sum()
        } else {
            changes * watches
        };
        matches <= MATCHES_MAX
    })
}

/// Returns whether the operation contains the full path of every node that it changes.
fn names_its_nodes(operation: &Operation) -> bool {
    match operation {
        Operation::Create(create) => !create.mode.is_sequential(),
        Operation::Multi(parts) => !parts
            .iter()
            .any(|part| matches!(part, MultiOperation::Create(create) if create.mode.is_sequential())),
        _ => matches!(operation, Operation::Delete { .. } | Operation::SetData { .. }),
    }
}

/// Returns the number of reads that may run as part of applying a session's write.
fn deferred_reads(origin: &Origin, inner: &Inner) -> usize {
    let Origin::Session { session, .. } = origin else { return 0 };
    inner.attached.get(session).map_or(0, |attached| attached.deferred.len())
}

/// Returns the number of nodes and watches that an operation changes, or `None` if its cost may depend on the
/// size of the state. For example, changing a role rebuilds an index, and setting a quota scans the whole
/// subtree.
fn changes_of(operation: &Operation, state: &State, inner: &Inner) -> Option<usize> {
    match operation {
        _ if operation.paths().any(|path| is_admin_only(path) || is_within(path, QUOTA_ROOT)) => None,
        Operation::Create(_) | Operation::Delete { .. } | Operation::SetData { .. } => Some(1),
        Operation::Multi(operations) => Some(operations.len()),
        Operation::OpenSession { .. } | Operation::OpenSessionWithClaims { .. } => Some(0),
        Operation::CloseSession { session, .. } => {
            let watches = inner.attached.get(session).map_or(0, |here| inner.watches.count_of(here.watcher));
            Some(state.session(*session)?.ephemerals as usize + watches)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::operations::command::Create;
    use quorate_core::operations::request::{WatchId, WatchKind};
    use quorate_core::tree::znode::CreateMode;
    use quorate_core::watches::WatcherId;

    use super::*;

    #[test]
    fn a_write_below_many_watches_of_one_connection_is_not_small() {
        let set = |path: &str| Operation::SetData { path: path.into(), data: None, version: -1 };
        let create =
            |mode| Operation::Create(Create { path: "/a/n".into(), data: None, acl: Vec::new(), mode });
        for (watched, kind, operation, expected) in [
            ("/a", WatchKind::Recursive, set("/a/b/c"), false),
            ("/a", WatchKind::Recursive, set("/elsewhere"), true),
            ("/a", WatchKind::Data, set("/a"), false),
            ("/a", WatchKind::Child, create(CreateMode::Persistent), false),
            ("/a/n0000000000", WatchKind::Exists, create(CreateMode::PersistentSequential), false),
        ] {
            let mut inner = Inner::default();
            for id in 0..=MATCHES_MAX as u64 {
                inner.watches.add(WatcherId(1), WatchId(id), watched, kind, false);
            }
            let commands = [Command { origin: Origin::Internal, identities: [].into(), operation }];
            assert_eq!(is_small(&commands, &State::new(), &inner), expected, "{commands:?}");
        }
    }
}
