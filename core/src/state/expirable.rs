//! Reports TTL and container nodes to the server, which keeps their timers.
//!
//! The server takes only the nodes that have changed, so its work does not depend on how many there are. The
//! set of changes is local to the member: it is neither stored nor part of the digest, and apply never reads it.

use super::{Expirable, ExpirableNode, State};
use crate::tree::node::{Kind, Node, Slot};
use crate::tree::znode::LOCK_TTL_MS;

/// Identifies a TTL or container node, also across snapshots. A deleted node's id is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpirableId(Slot);

impl State {
    /// Returns all nodes that [can expire](State::expirable_node).
    pub fn expirable_nodes(&self) -> impl Iterator<Item = ExpirableNode> {
        self.tree.expirable().filter_map(|slot| self.expirable_node(ExpirableId(slot)))
    }

    /// Returns the TTL or container node with this id, unless a restore or a migration is still importing it.
    pub fn expirable_node(&self, ExpirableId(slot): ExpirableId) -> Option<ExpirableNode> {
        let node = self.tree.get(slot).filter(|node| !self.is_kept_lock_node(node))?;
        let kind = match node.kind() {
            _ if self.is_lock_node(node) => Expirable::Lock,
            Kind::Ttl(ttl_ms) => Expirable::Ttl { ttl_ms },
            Kind::Container => Expirable::Container { ever_used: node.creates != 0 },
            Kind::Persistent | Kind::Ephemeral(_) => return None,
        };
        Some(ExpirableNode {
            path: Some(self.tree.path(slot)).filter(|path| !self.is_importing(path))?,
            czxid: node.czxid,
            mzxid: node.mzxid,
            pzxid: node.pzxid,
            kind,
            childless: self.tree.children_count(slot) == 0,
        })
    }

    /// Returns whether `node` is a lock's node that never expires, because a client has set its data or ACL.
    pub(super) fn is_kept_lock_node(&self, node: &Node) -> bool {
        self.is_lock_node(node) && (node.version != 0 || node.aversion != 0)
    }

    fn is_lock_node(&self, node: &Node) -> bool {
        node.kind() == Kind::Ttl(LOCK_TTL_MS) && self.cluster_version().removes_lock_nodes()
    }

    /// Returns the number of ids that [`State::take_expirable_change`] has yet to return.
    pub fn expirable_changes(&self) -> usize {
        self.tree.expirable_changes()
    }

    /// Takes an id for which [`State::expirable_node`] may have changed since the id was last taken. In a state
    /// that was just loaded, all TTL and container nodes count as changed.
    pub fn take_expirable_change(&mut self) -> Option<ExpirableId> {
        self.tree.take_expirable_change().map(ExpirableId)
    }
}
