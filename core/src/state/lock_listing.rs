//! Lists locks and elections by scanning the sessions' ephemeral nodes for contenders: the nodes that clients
//! create to queue for a lock. The state has no other record of locks, and any node can serve as one.

use std::collections::BTreeSet;

use super::State;
use crate::id::{SessionId, Zxid};
use crate::kv::layout;
use crate::operations::command::queue_number;
use crate::operations::contenders::{self, LockKind, curator_lease, is_kazoo_lease};
use crate::tree::node::{Node, Slot};
use crate::tree::path::is_within;
use crate::tree::znode::Stat;

/// The contenders of one lock.
#[derive(Clone, Debug)]
pub struct LockQueue<'a> {
    /// How the lock is held.
    pub kind: LockKind,
    /// The number of contenders that hold the lock.
    pub holders: usize,
    /// The holders, and then the waiters in their order.
    pub contenders: Vec<QueuedNode<'a>>,
    /// The last transaction that added or removed a contender.
    pub changed: Zxid,
}

/// The node of a lock's holder or waiter.
#[derive(Clone, Debug)]
pub struct QueuedNode<'a> {
    /// The node's name.
    pub name: &'a str,
    /// The node's metadata. Its czxid is the fencing token.
    pub stat: Stat,
    /// What the contender says about itself.
    pub data: Option<&'a [u8]>,
}

/// Returns the position of a candidate in Curator's `LeaderLatch`, or in an election of Solr or BookKeeper.
fn candidate_number(name: &str) -> Option<u32> {
    let (prefix, digits) = name.split_at_checked(name.len().checked_sub(10)?)?;
    let is_candidate = prefix.ends_with("latch-") || prefix.ends_with("-n_") || matches!(prefix, "n_" | "V_");
    digits.parse().ok().filter(|_| is_candidate)
}

impl State {
    /// Returns the queue of the lock at `path`, if that node exists. Ignores ACLs and roles, and reads all children.
    pub fn lock_queue(&self, path: &str) -> Option<LockQueue<'_>> {
        let lock = self.tree.lookup(path)?;
        let changed = self.tree.node(lock).pzxid;
        if layout::key_of(path).is_some() {
            let contenders = self.in_order(lock, |name| (name == layout::LOCK).then_some(0));
            return Some(LockQueue {
                kind: LockKind::Consul,
                holders: contenders.len(),
                contenders,
                changed,
            });
        }
        let mut queued = self.in_order(lock, queue_number);
        if queued.is_empty() {
            queued = self.in_order(lock, candidate_number);
        }
        let data = self.tree.data_ref(lock).unwrap_or_default();
        let leases =
            self.in_order(lock, |name| curator_lease(name).or(is_kazoo_lease(name, data).then_some(0)));
        if let Some(newest) = leases.last().filter(|_| queued.is_empty()) {
            let holders = leases.len() - usize::from(self.lease_waits(path, newest));
            return Some(LockQueue { kind: LockKind::Semaphore, holders, contenders: leases, changed });
        }
        let (kind, holders) =
            contenders::holders(queued.iter().map(|node| (node.name, node.data.unwrap_or_default())));
        Some(LockQueue { kind, holders, contenders: queued, changed })
    }

    /// Returns the metadata and the data of the node at `path`, without copying them. Ignores ACLs and roles.
    pub fn peek(&self, path: &str) -> Option<(Stat, Option<&[u8]>)> {
        let slot = self.tree.lookup(path)?;
        Some((self.tree.stat(slot), self.tree.data_ref(slot)))
    }

    /// Returns the number of children of the node at `path`, or 0 if it does not exist.
    pub fn child_count(&self, path: &str) -> usize {
        self.tree.lookup(path).map_or(0, |slot| self.tree.children_count(slot) as usize)
    }

    /// Returns the children whose names have a `position`, in its order.
    fn in_order(&self, lock: Slot, position: impl Fn(&str) -> Option<u32>) -> Vec<QueuedNode<'_>> {
        let numbered = |slot: Slot| Some((position(self.tree.node(slot).name())?, slot));
        let mut children: Vec<(u32, Slot)> = self.tree.children(lock, None).filter_map(numbered).collect();
        children.sort_by_key(|(position, _)| *position);
        let queued = |(_, slot): (u32, Slot)| QueuedNode {
            name: self.tree.node(slot).name(),
            stat: self.tree.stat(slot),
            data: self.tree.data_ref(slot),
        };
        children.into_iter().map(queued).collect()
    }

    /// Returns whether the newest lease of Curator's semaphore is a waiter's. Curator creates a lease while it holds the
    /// lock beside `leases`, and keeps that lock until a permit is free.
    fn lease_waits(&self, leases: &str, newest: &QueuedNode<'_>) -> bool {
        let Some(semaphore) = leases.strip_suffix("/leases") else { return false };
        let Some(lock) = self.tree.lookup(&format!("{semaphore}/locks")) else { return false };
        self.in_order(lock, queue_number).first().is_some_and(|holder| {
            holder.stat.ephemeral_owner == newest.stat.ephemeral_owner
                && holder.stat.czxid < newest.stat.czxid
        })
    }

    /// Returns the sorted paths of all nodes that have an ephemeral child named like a lock contender, and of
    /// all keys that a Consul session holds, within `root`. Runs in time linear in the size of that subtree, or in
    /// the total number of ephemeral nodes if that is lower.
    pub fn lock_paths(&self, root: &str) -> Vec<String> {
        let Some(top) = self.tree.lookup(root) else { return Vec::new() };
        let ephemerals = self.counts().ephemerals as usize;
        let mut owned: Vec<Slot> = self.tree.descendants(top).take(ephemerals + 1).collect();
        if owned.len() > ephemerals {
            owned = self.sessions.values().flat_map(|session| &session.ephemerals).copied().collect();
        } else {
            owned.retain(|slot| self.sessions.contains_key(&self.tree.stat(*slot).ephemeral_owner));
        }
        let locks: BTreeSet<_> = self.contenders(owned.iter()).map(|node| node.parent).collect();
        let mut paths: Vec<String> = locks.into_iter().map(|lock| self.tree.path(lock)).collect();
        paths.retain(|path| is_within(path, root));
        paths.sort_unstable();
        paths
    }

    /// Returns the paths and stats of those ephemeral nodes of a session that `matches` accepts. Ignores ACLs and roles.
    pub fn ephemeral_nodes(
        &self,
        session: SessionId,
        matches: impl Fn(&Stat) -> bool,
    ) -> Vec<(String, Stat)> {
        let owned = self.sessions.get(&session).into_iter().flat_map(|session| &session.ephemerals);
        let matching = owned.map(|slot| (*slot, self.tree.stat(*slot))).filter(|(_, stat)| matches(stat));
        matching.map(|(slot, stat)| (self.tree.path(slot), stat)).collect()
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
            queue_number(name).or_else(|| curator_lease(name)).or_else(|| candidate_number(name)).is_some()
                || name == layout::LOCK
                || is_kazoo_lease(name, self.tree.data_ref(node.parent).unwrap_or_default())
        })
    }
}
