//! Turns a change of a node into events for the connections with matching watches, and removes the one-shot
//! watches that fired.
//!
//! The table shows the events for each change, and the kinds of watches that each event fires. Recursive
//! watches also fire if they are on an ancestor of the node.
//!
//! ```text
//! change        event on the node  watches fired                       event on the parent  watches fired
//! created       NodeCreated        data, persistent, recursive         NodeChildrenChanged  child, persistent
//! deleted       NodeDeleted        data, child, persistent, recursive  NodeChildrenChanged  child, persistent
//! data changed  NodeDataChanged    data, persistent, recursive         none
//! ```
//!
//! As in ZooKeeper, the event on the node precedes the event on the parent. A connection gets each event
//! once, and the event lists all of the connection's matching watches (docs/reference/semantics.md, "One event for each
//! change").

use std::sync::Arc;

use bytes::Bytes;

use super::{Watch, WatcherId, Watches, remove_from_watcher_index};
use crate::access::acl::AclEntry;
use crate::injected_bugs::{InjectedBug, is_injected};
use crate::operations::request::{WatchId, WatchKind};
use crate::tree::path::{ancestor_of_length, parent};
use crate::tree::znode::Stat;
use crate::watches::change::{Change, ChangeKind, EventBody, EventKind, Value, WatchEvent};

/// A callback that is called once per watch event. It receives the event, all watches that the event matched,
/// and the ACL that must grant a client READ permission before the event is delivered to it. The callback can
/// use [`events_by_watcher`] to build one event per connection.
pub type OnMatch<'a> = dyn FnMut(Arc<EventBody>, &[MatchedWatch], &Arc<[AclEntry]>) + 'a;

/// A watch that matched an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MatchedWatch {
    watcher: WatcherId,
    id: WatchId,
    with_value: bool,
}

/// An event that a change produces, before it has been matched against the registered watches.
pub(super) struct Trigger<'a> {
    pub event: EventKind,
    /// The path whose watches fire.
    pub path: &'a str,
    /// The kinds of watches on `path` that the event fires. If they include recursive watches, the recursive
    /// watches on the ancestors of `path` fire too.
    pub watch_kinds: &'static [WatchKind],
    /// The ACL that must grant READ to a recipient of the event.
    pub acl: &'a Arc<[AclEntry]>,
}

impl Watches {
    /// Calls `on_match` for each event of one change that matches a watch, in ZooKeeper's order. One-shot watches
    /// that match are removed, even if their event is not delivered. Each event comes with an ACL, and the caller
    /// must check READ before it delivers the event.
    pub fn match_change(&mut self, change: &Change, on_match: &mut OnMatch<'_>) {
        if self.count == 0 {
            return;
        }
        for trigger in triggers(change) {
            self.collect_matches(&trigger);
            if !self.matched.is_empty() {
                self.matched.sort_unstable_by_key(|matched_watch| (matched_watch.watcher, matched_watch.id));
                on_match(Arc::new(body(&trigger, change)), &self.matched, trigger.acl);
                self.matched.clear();
            }
        }
    }

    /// Appends all watches that `trigger` fires to `self.matched`, and unregisters the one-shot watches among
    /// them.
    fn collect_matches(&mut self, trigger: &Trigger<'_>) {
        if let Some(entry) = self.paths.get_mut(trigger.path) {
            let path = entry.path.clone();
            let before = self.count;
            for kind in trigger.watch_kinds.iter().copied() {
                let from = self.matched.len();
                self.matched.extend(entry.list(kind).iter().map(matched_watch));
                if kind.is_one_shot() {
                    entry.list_mut(kind).clear();
                    self.count -= self.matched.len() - from;
                    for fired in &self.matched[from..] {
                        let watch = Watch { path: path.clone(), kind, id: fired.id };
                        remove_from_watcher_index(&mut self.watchers, fired.watcher, &watch);
                        self.memory.release(fired.watcher, &path);
                    }
                }
            }
            if entry.is_empty() {
                self.paths.remove(&path);
            }
            self.count_below(&path, self.count as i64 - before as i64);
        }
        if trigger.watch_kinds.contains(&WatchKind::Recursive) {
            for length in self.recursive_by_length.keys().take_while(|length| **length < trigger.path.len()) {
                let Some(ancestor) = ancestor_of_length(trigger.path, *length) else { continue };
                let list = self.paths.get(ancestor).map(|entry| entry.list(WatchKind::Recursive));
                self.matched.extend(list.into_iter().flatten().map(matched_watch));
            }
        }
    }
}

/// Groups the `matched` watches by connection, and returns one event with the given `body` for each
/// connection. `matched` must be sorted by connection, as [`Watches::match_change`] passes it to its
/// callback.
pub fn events_by_watcher(
    body: &Arc<EventBody>,
    matched: &[MatchedWatch],
) -> impl Iterator<Item = (WatcherId, WatchEvent)> {
    matched.chunk_by(|one, other| one.watcher == other.watcher).map(move |group| {
        let mut watches: Vec<WatchId> = group.iter().map(|matched_watch| matched_watch.id).collect();
        watches.dedup();
        let with_value = group.iter().any(|matched_watch| matched_watch.with_value);
        (group[0].watcher, WatchEvent { body: body.clone(), with_value, watches, is_last_change: false })
    })
}

/// Returns the events that a change triggers, in order.
pub(super) fn triggers(change: &Change) -> impl Iterator<Item = Trigger<'_>> {
    use WatchKind::{Child, Data, Persistent, Recursive};
    let (event, watch_kinds): (_, &'static [WatchKind]) = match change.kind {
        ChangeKind::Created => (EventKind::NodeCreated, &[Data, Persistent, Recursive]),
        ChangeKind::Deleted => (EventKind::NodeDeleted, &[Data, Child, Persistent, Recursive]),
        ChangeKind::DataChanged if is_injected(InjectedBug::RecursiveWatchesMissChanges) => {
            (EventKind::NodeDataChanged, &[Data, Persistent])
        }
        ChangeKind::DataChanged => (EventKind::NodeDataChanged, &[Data, Persistent, Recursive]),
    };
    let on_node = Trigger { event, path: &change.path, watch_kinds, acl: &change.acl };
    let parent = match change.kind {
        ChangeKind::DataChanged => None,
        ChangeKind::Created | ChangeKind::Deleted => Some(parent(&change.path)),
    };
    let on_parent = parent.map(|path| {
        let event = EventKind::NodeChildrenChanged;
        Trigger { event, path, watch_kinds: &[Child, Persistent], acl: &change.parent_acl }
    });
    std::iter::once(on_node).chain(on_parent)
}

/// Builds the contents of the watch event that `trigger` describes.
///
/// A `NodeChildrenChanged` event omits the child's data, because its recipients may read the parent but not
/// necessarily the child. For the same reason, the child's Stat is zeroed unless parent and child have the
/// same ACL.
pub(super) fn body(trigger: &Trigger<'_>, change: &Change) -> EventBody {
    let is_own = trigger.event != EventKind::NodeChildrenChanged;
    let same_readers = || Arc::ptr_eq(&change.acl, &change.parent_acl) || change.acl == change.parent_acl;
    let value = match &change.value {
        _ if !is_own => Value::NotKept,
        // The change's data points into its log entry, which an event in a client's queue must not keep in memory.
        Value::Kept(data) => Value::Kept(data.as_deref().map(Bytes::copy_from_slice)),
        Value::NotKept => Value::NotKept,
    };
    EventBody {
        position: change.position,
        kind: trigger.event,
        path: if is_own { change.path.clone() } else { trigger.path.into() },
        stat: if is_own || same_readers() { change.stat } else { Stat::default() },
        value,
    }
}

fn matched_watch((&(watcher, id), &with_value): (&(WatcherId, WatchId), &bool)) -> MatchedWatch {
    MatchedWatch { watcher, id, with_value }
}
