//! Lists watches for operators: the counts, and all watches by connection or by path.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{LISTS, WatcherId, Watches};
use crate::operations::request::{WatchId, WatchKind};
use crate::tree::path::ancestors;

/// Statistics about a member's watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// The number of watches.
    pub watches: usize,
    /// The number of watched paths.
    pub paths: usize,
    /// The number of connections that have a watch.
    pub watchers: usize,
}

impl Watches {
    /// Returns the watch statistics, for the `wchs` command.
    pub fn counts(&self) -> WatchCounts {
        WatchCounts { watches: self.count, paths: self.paths.len(), watchers: self.watchers.len() }
    }

    /// Returns the number of watches of a connection.
    pub fn count_of(&self, watcher: WatcherId) -> usize {
        self.watchers.get(&watcher).map_or(0, |watches| watches.len())
    }

    /// Returns an upper bound on the number of watches that one change of the node at `path` fires. The cost
    /// does not depend on the number of watches.
    pub fn matches_max(&self, path: &str) -> usize {
        let count = |path: &str, kinds: &[WatchKind]| -> usize {
            self.paths.get(path).map_or(0, |entry| kinds.iter().map(|kind| entry.list(*kind).len()).sum())
        };
        let mut above = ancestors(path);
        let on_parent = above.next().map_or(0, |parent| count(parent, &LISTS));
        count(path, &LISTS)
            + on_parent
            + above.map(|path| count(path, &[WatchKind::Recursive])).sum::<usize>()
    }

    /// Returns the connections that watch a node, directly or recursively, sorted and without duplicates.
    pub fn watchers_of(&self, path: &str) -> Vec<WatcherId> {
        let own = self.paths.get(path).into_iter().flat_map(|entry| &entry.lists);
        let above = ancestors(path).filter_map(|path| self.paths.get(path));
        let above = above.flat_map(|entry| LISTS.iter().zip(&entry.lists));
        let above = above.filter(|(kind, _)| **kind == WatchKind::Recursive).map(|(_, list)| list);
        let watchers: BTreeSet<WatcherId> =
            own.chain(above).flat_map(|list| list.keys().map(|(watcher, _)| *watcher)).collect();
        watchers.into_iter().collect()
    }

    /// Returns a connection's watches, sorted. Exists watches are listed as data watches, because they are
    /// stored together.
    pub fn paths_of(&self, watcher: WatcherId) -> Vec<(String, WatchKind, WatchId)> {
        let watches = self.watchers.get(&watcher).into_iter().flatten();
        let mut list: Vec<_> = watches.map(|watch| (watch.path.to_string(), watch.kind, watch.id)).collect();
        list.sort_unstable();
        list
    }

    /// Returns the watched paths of each connection, sorted and without duplicates, for the `wchc` command.
    pub fn by_watcher(&self) -> Vec<(WatcherId, Vec<Arc<str>>)> {
        let mut list: Vec<_> = self
            .watchers
            .iter()
            .map(|(watcher, watches)| {
                let paths: BTreeSet<&Arc<str>> = watches.iter().map(|watch| &watch.path).collect();
                (*watcher, paths.into_iter().cloned().collect())
            })
            .collect();
        list.sort_unstable_by_key(|(watcher, _)| *watcher);
        list
    }

    /// Returns the connections that watch each path, sorted and without duplicates, for the `wchp` command.
    pub fn by_path(&self) -> Vec<(Arc<str>, Vec<WatcherId>)> {
        let mut list: Vec<_> = self
            .paths
            .iter()
            .map(|(path, entry)| {
                let watchers: BTreeSet<WatcherId> =
                    entry.lists.iter().flat_map(|list| list.keys().map(|(watcher, _)| *watcher)).collect();
                (path.clone(), watchers.into_iter().collect())
            })
            .collect();
        list.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        list
    }
}
