//! What the readers of a cache see, and what each subscriber to its updates has not seen yet.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, Weak};

use quorate_core::id::Zxid;
use tokio::sync::watch;

use super::{CacheChange, CacheUpdate, CachedNode};
use crate::error::{Error, Result};
use crate::session::SessionState;
use crate::sync::locked;

/// Nodes by their paths. `None` stands for a node that does not exist.
pub(super) type Overlay = BTreeMap<String, Option<CachedNode>>;

/// The nodes that have changed since a subscriber's last update, as they were then. It is bounded by the sizes
/// of the subtree then and now.
type Subscriber = Mutex<Overlay>;

#[derive(Debug, Default)]
pub(super) struct Contents {
    pub nodes: BTreeMap<String, CachedNode>,
    pub zxid: Zxid,
    /// The error that has stopped the updates.
    pub error: Option<Error>,
    /// The state of the session that delivers the updates, if one does.
    pub session: Option<watch::Receiver<SessionState>>,
    subscribers: Mutex<Vec<Weak<Subscriber>>>,
}

impl Contents {
    pub fn unless_stopped(&self) -> Result<&Contents> {
        self.error.clone().map_or(Ok(self), Err)
    }

    pub fn apply(&mut self, changes: Overlay, zxid: Zxid) {
        let subscribers: Vec<_> = locked(&self.subscribers).iter().filter_map(Weak::upgrade).collect();
        for (path, new) in changes {
            let old = self.nodes.get(&path);
            for subscriber in subscribers.iter().filter(|_| !is_same(old, new.as_ref())) {
                match locked(subscriber).entry(path.clone()) {
                    Entry::Vacant(entry) => _ = entry.insert(old.cloned()),
                    Entry::Occupied(seen) if is_same(seen.get().as_ref(), new.as_ref()) => _ = seen.remove(),
                    Entry::Occupied(_) => {}
                }
            }
            match new {
                Some(node) => self.nodes.insert(path, node),
                None => self.nodes.remove(&path),
            };
        }
        self.zxid = zxid;
    }

    /// Adds a subscriber that has seen no node yet.
    pub fn subscribe(&self) -> Arc<Subscriber> {
        let subscriber = Arc::new(Mutex::new(self.nodes.keys().map(|path| (path.clone(), None)).collect()));
        let mut subscribers = locked(&self.subscribers);
        subscribers.retain(|each| each.strong_count() > 0);
        subscribers.push(Arc::downgrade(&subscriber));
        subscriber
    }

    pub fn take_update(&self, subscriber: &Subscriber) -> CacheUpdate {
        let seen = std::mem::take(&mut *locked(subscriber)).into_iter();
        let changes = seen.map(|(path, old)| CacheChange { new: self.nodes.get(&path).cloned(), path, old });
        CacheUpdate { zxid: self.zxid, changes: changes.collect() }
    }
}

/// Compares two nodes without their counters of children, which only a reload updates.
fn is_same(one: Option<&CachedNode>, other: Option<&CachedNode>) -> bool {
    let [one, other] = [one, other].map(|node| node.map(|node| (node.stat.mzxid, &node.data)));
    one == other
}
