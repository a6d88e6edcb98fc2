//! The model of watches: scans one flat list of all watches for each change.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::operations::request::WatchKind;
use quorate_core::watches::change::{Change, ChangeKind, EventKind};

use super::parent_of;

/// A watch: watcher, id, path, kind.
pub type Watch = (u64, u64, String, WatchKind);

/// An event delivered to one connection: (connection id, event kind, path, ids of the watches that fired,
/// whether the event includes the node's data).
pub type Delivery = (u64, EventKind, String, Vec<u64>, bool);

/// All registered watches, each mapped to whether it requested values.
#[derive(Clone, Debug, Default)]
pub struct NaiveWatches {
    pub watches: BTreeMap<Watch, bool>,
}

impl NaiveWatches {
    pub fn add(&mut self, watcher: u64, id: u64, path: &str, kind: WatchKind, with_value: bool) -> bool {
        let watch = (watcher, id, path.to_owned(), normalize(kind));
        let is_new = !self.watches.contains_key(&watch);
        *self.watches.entry(watch).or_default() |= with_value;
        is_new
    }

    /// Removes the matching watches, and returns whether there were any.
    pub fn remove(&mut self, watcher: u64, id: Option<u64>, path: &str, kind: Option<WatchKind>) -> bool {
        let before = self.watches.len();
        self.watches.retain(|watch, _| {
            let is_meant = watch.0 == watcher
                && watch.2 == path
                && id.is_none_or(|id| watch.1 == id)
                && kind.is_none_or(|kind| watch.3 == normalize(kind));
            !is_meant
        });
        self.watches.len() < before
    }

    pub fn contains(&self, watcher: u64, path: &str, kind: Option<WatchKind>) -> bool {
        self.watches.keys().any(|watch| {
            watch.0 == watcher && watch.2 == path && kind.is_none_or(|kind| watch.3 == normalize(kind))
        })
    }

    pub fn remove_watcher(&mut self, watcher: u64) {
        self.watches.retain(|watch, _| watch.0 != watcher);
    }

    pub fn trigger(&mut self, change: &Change) -> Vec<Delivery> {
        let mut received = Vec::new();
        for (event, path) in events(change) {
            let matching: Vec<(Watch, bool)> = self
                .watches
                .iter()
                .filter(|(watch, _)| matches_event(watch.3, &watch.2, event, &path))
                .map(|(watch, with_value)| (watch.clone(), *with_value))
                .collect();
            let watchers: BTreeSet<u64> = matching.iter().map(|(watch, _)| watch.0).collect();
            for watcher in watchers {
                let mine = || matching.iter().filter(|(watch, _)| watch.0 == watcher);
                let ids: BTreeSet<u64> = mine().map(|(watch, _)| watch.1).collect();
                let with_value = mine().any(|(_, with_value)| *with_value);
                received.push((watcher, event, path.clone(), ids.into_iter().collect(), with_value));
            }
            for (watch, _) in matching {
                if matches!(watch.3, WatchKind::Data | WatchKind::Child) {
                    self.watches.remove(&watch);
                }
            }
        }
        received
    }
}

/// Returns the events that a change produces, in order.
pub fn events(change: &Change) -> Vec<(EventKind, String)> {
    let path = change.path.to_string();
    let parent = parent_of(&path).to_owned();
    match change.kind {
        ChangeKind::Created => {
            vec![(EventKind::NodeCreated, path), (EventKind::NodeChildrenChanged, parent)]
        }
        ChangeKind::Deleted => {
            vec![(EventKind::NodeDeleted, path), (EventKind::NodeChildrenChanged, parent)]
        }
        ChangeKind::DataChanged => vec![(EventKind::NodeDataChanged, path)],
    }
}

/// Returns whether a watch of this kind on `watched` matches `event` on `path`.
pub fn matches_event(kind: WatchKind, watched: &str, event: EventKind, path: &str) -> bool {
    use EventKind::*;
    let is_below = watched == "/" || path.starts_with(&format!("{watched}/"));
    match kind {
        WatchKind::Data | WatchKind::Exists => watched == path && event != NodeChildrenChanged,
        WatchKind::Child => watched == path && matches!(event, NodeDeleted | NodeChildrenChanged),
        WatchKind::Persistent => watched == path,
        WatchKind::Recursive => (watched == path || is_below) && event != NodeChildrenChanged,
    }
}

/// Maps exists watches to data watches, because both kinds share one list.
fn normalize(kind: WatchKind) -> WatchKind {
    if kind == WatchKind::Exists { WatchKind::Data } else { kind }
}
