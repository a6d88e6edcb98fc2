//! Lists locks and elections by scanning the sessions' ephemeral nodes for contenders: the nodes that clients
//! create to queue for a lock. The state has no other record of locks, and any node can serve as one.

use std::collections::BTreeSet;

use super::State;
use crate::id::SessionId;
use crate::kv::layout;
use crate::operations::command::queue_number;
use crate::operations::contenders::{curator_lease, is_kazoo_lease};
use crate::tree::node::{Node, Slot};

impl State {
    /// Returns the sorted paths of all nodes that have an ephemeral child named like a lock contender, and of
    /// all keys that a Consul session holds. Runs in time linear in the total number of ephemeral nodes.
    pub fn lock_paths(&self) -> Vec<String> {
        let owned = self.sessions.values().flat_map(|session| &session.ephemerals);
        let locks: BTreeSet<_> = self.contenders(owned).map(|node| node.parent).collect();
        let mut paths: Vec<String> = locks.into_iter().map(|lock| self.tree.path(lock)).collect();
        paths.sort_unstable();
        paths
    }

    /// Returns how many locks and elections a session holds or waits for. Runs in time linear in the number
    /// of its ephemeral nodes.
    pub fn contender_count(&self, session: SessionId) -> usize {
        let owned = self.sessions.get(&session).into_iter().flat_map(|session| &session.ephemerals);
        self.contenders(owned).count()
    }

    fn contenders<'a>(&'a self, owned: impl Iterator<Item = &'a Slot>) -> impl Iterator<Item = &'a Node> {
        owned.map(|slot| self.tree.node(*slot)).filter(|node| {
            let name = node.name();
            queue_number(name).or_else(|| curator_lease(name)).is_some()
                || name == layout::LOCK
                || is_kazoo_lease(name, self.tree.data_ref(node.parent).unwrap_or_default())
        })
    }
}
