//! The watches of this member's clients.
//!
//! Watches are not replicated. Each belongs to one connection ([`WatcherId`]) and ends with it. After the
//! member applies a write, and before it responds to the writer, it passes every resulting
//! [`crate::watches::change::Change`] to [`Watches::match_change`] (trigger.rs). Each event comes with an ACL, and the
//! member delivers the event only if that ACL grants the client READ permission. For a client that
//! reconnects, [`Watches::replay`] (replay.rs) finds the missed events.
//!
//! Invariants of `Watches`:
//! - its two indexes, `paths` (by path) and `watchers` (by connection), hold the same watches and have no
//!   empty entries;
//! - a [`WatchKind::Exists`] watch is stored as a `Data` watch, so a change fires one event for both kinds;
//! - the order of the hash maps is never visible: events are ordered by connection, and listings are sorted.
//!
//! The code that serves a connection can use [`Watches::count_of`] to limit the connection's watches.

pub mod backdated;
pub mod change;
pub(crate) mod change_log;
mod listing;
mod memory;
mod quotas;
mod replay;
#[cfg(test)]
mod tests;
mod trigger;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

pub use self::memory::WatchUsage;
use crate::error::{Error, ErrorKind};
use crate::operations::request::{WatchId, WatchKind};

pub use listing::WatchCounts;
pub use replay::rearm;
pub use trigger::{MatchedWatch, OnMatch, events_by_watcher};

/// Identifies a client connection within one member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId(pub u64);

/// The watches of all of a member's connections.
#[derive(Debug, Default)]
pub struct Watches {
    paths: HashMap<Arc<str>, PathWatches>,
    watchers: WatcherIndex,
    /// The total number of watches.
    count: usize,
    /// The number of recursive watches by the length of their path. A member always has a few of its own, so a change
    /// would otherwise have to look up every ancestor.
    recursive_by_length: BTreeMap<usize, usize>,
    /// The watch count and limit of each subtree that has a watch quota.
    below: BTreeMap<String, quotas::SubtreeQuota>,
    /// The estimated bytes of the watches, by client.
    memory: memory::WatchMemory,
    /// A buffer for the watches that match an event, reused for each event.
    matched: Vec<trigger::MatchedWatch>,
}

/// The maximum number of watches per connection, which bounds memory use. [`Watches::check_watch_limit`] rejects
/// further watches with [`ErrorKind::TooLarge`].
pub const WATCHES_MAX: usize = 100_000;

/// The capacity up to which the watch indexes' hash maps are never shrunk.
const SHRINK_CAPACITY_MIN: usize = 1024;

/// One watch of a connection, as stored in `Watches::watchers`, which maps each connection to its watches.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Watch {
    path: Arc<str>,
    kind: WatchKind,
    id: WatchId,
}

/// The watches on one path, by kind, then watcher, then id.
#[derive(Debug)]
struct PathWatches {
    path: Arc<str>,
    lists: [List; LISTS.len()],
}

/// The watches of one kind on one path, each with whether its events include the node's data.
type List = BTreeMap<(WatcherId, WatchId), bool>;

type WatcherIndex = HashMap<WatcherId, HashSet<Watch>>;

/// The watch kinds for which each watched path keeps a separate list of watches. `Exists` is absent, because
/// exists watches are stored as data watches.
const LISTS: [WatchKind; 4] =
    [WatchKind::Data, WatchKind::Child, WatchKind::Persistent, WatchKind::Recursive];

impl WatchKind {
    /// Returns whether a watch of this kind is removed when it fires.
    pub fn is_one_shot(self) -> bool {
        !matches!(self, WatchKind::Persistent | WatchKind::Recursive)
    }

    /// Returns the kind under which this watch is stored: exists watches are stored as data watches.
    fn list(self) -> WatchKind {
        match self {
            WatchKind::Exists => WatchKind::Data,
            kind => kind,
        }
    }
}

impl Watches {
    /// Registers a watch, and returns whether it is new. With `with_value`, the watch's events include the
    /// node's data.
    ///
    /// If a watch with the same watcher, id, path and kind exists, no second one is added. The existing watch
    /// then includes the data if either registration requested it.
    pub fn add(
        &mut self,
        watcher: WatcherId,
        id: WatchId,
        path: &str,
        kind: WatchKind,
        with_value: bool,
    ) -> bool {
        let kind = kind.list();
        if !self.paths.contains_key(path) {
            let path: Arc<str> = path.into();
            self.paths.insert(path.clone(), PathWatches::new(path));
        }
        let entry = self.paths.get_mut(path).expect("inserted above if it was missing");
        let mut is_new = false;
        let wants_value = entry.list_mut(kind).entry((watcher, id)).or_insert_with(|| {
            is_new = true;
            false
        });
        *wants_value |= with_value;
        if is_new {
            let watch = Watch { path: entry.path.clone(), kind, id };
            self.watchers.entry(watcher).or_default().insert(watch);
            self.count += 1;
            if kind == WatchKind::Recursive {
                *self.recursive_by_length.entry(path.len()).or_default() += 1;
            }
            self.count_below(path, 1);
            self.memory.charge(watcher, path);
        }
        is_new
    }

    /// Checks that a connection may register `more` additional watches.
    ///
    /// # Errors
    /// Returns [`ErrorKind::TooLarge`] if the connection would have more than [`WATCHES_MAX`] watches.
    pub fn check_watch_limit(&self, watcher: WatcherId, more: usize) -> Result<(), Error> {
        let existing = self.watchers.get(&watcher).map_or(0, HashSet::len);
        if existing + more > WATCHES_MAX {
            let detail = format!(
                "cannot add {more} watches: the connection already has {existing}, and the limit is {WATCHES_MAX}"
            );
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        Ok(())
    }

    /// Removes a connection's watches on a path. If `id` or `kind` is given, removes only the watches with
    /// that id or of that kind.
    ///
    /// # Errors
    /// Returns [`ErrorKind::NoWatcher`] if no watch matches.
    pub fn remove(
        &mut self,
        watcher: WatcherId,
        id: Option<WatchId>,
        path: &str,
        kind: Option<WatchKind>,
    ) -> Result<(), Error> {
        let mut removed = 0;
        for list in LISTS.into_iter().filter(|list| kind.is_none_or(|kind| kind.list() == *list)) {
            let ids = match id {
                Some(id) => vec![id],
                None => self.ids_on(watcher, path, list).collect(),
            };
            for id in ids {
                removed += usize::from(self.remove_one(watcher, id, path, list));
            }
        }
        match removed {
            0 => Err(Error::new(ErrorKind::NoWatcher, crate::tree::path::excerpt(path))),
            _ => Ok(()),
        }
    }

    /// Returns whether a connection has a watch on a path, optionally only of the given kind.
    pub fn contains(&self, watcher: WatcherId, path: &str, kind: Option<WatchKind>) -> bool {
        LISTS
            .into_iter()
            .filter(|list| kind.is_none_or(|kind| kind.list() == *list))
            .any(|list| self.ids_on(watcher, path, list).next().is_some())
    }

    /// Returns whether this exact watch is already registered, in which case [`Watches::add`] would not add
    /// another.
    pub fn is_registered(&self, watcher: WatcherId, id: WatchId, path: &str, kind: WatchKind) -> bool {
        self.paths.get(path).is_some_and(|entry| entry.list(kind).contains_key(&(watcher, id)))
    }

    /// Removes all watches of a connection.
    pub fn remove_watcher(&mut self, watcher: WatcherId) {
        for watch in self.watchers.remove(&watcher).into_iter().flatten() {
            self.remove_from_path_index(watcher, &watch);
        }
        self.memory.forget(watcher);
    }

    fn ids_on(&self, watcher: WatcherId, path: &str, list: WatchKind) -> impl Iterator<Item = WatchId> {
        let all = (watcher, WatchId(0))..=(watcher, WatchId(u64::MAX));
        let list = self.paths.get(path).map(|entry| entry.list(list));
        list.into_iter().flat_map(move |list| list.range(all.clone())).map(|((_, id), _)| *id)
    }

    fn remove_one(&mut self, watcher: WatcherId, id: WatchId, path: &str, kind: WatchKind) -> bool {
        let Some(entry) = self.paths.get(path) else { return false };
        let watch = Watch { path: entry.path.clone(), kind, id };
        let is_known = remove_from_watcher_index(&mut self.watchers, watcher, &watch);
        if is_known {
            self.remove_from_path_index(watcher, &watch);
        }
        is_known
    }

    /// Removes a watch from the index by path, and updates the counts.
    fn remove_from_path_index(&mut self, watcher: WatcherId, watch: &Watch) {
        let entry = self.paths.get_mut(&watch.path).expect("both indexes hold the same watches");
        entry.list_mut(watch.kind).remove(&(watcher, watch.id));
        if entry.is_empty() {
            self.paths.remove(&watch.path);
            if should_shrink(self.paths.capacity(), self.paths.len()) {
                self.paths.shrink_to(2 * self.paths.len());
            }
        }
        self.count -= 1;
        if watch.kind == WatchKind::Recursive
            && let Some(count) = self.recursive_by_length.get_mut(&watch.path.len())
        {
            *count -= 1;
            if *count == 0 {
                self.recursive_by_length.remove(&watch.path.len());
            }
        }
        self.count_below(&watch.path, -1);
        self.memory.release(watcher, &watch.path);
    }
}

/// Returns whether a map or set has so much unused capacity that it should be shrunk. Shrinking is rare, so
/// its amortised cost per removal is negligible.
fn should_shrink(capacity: usize, length: usize) -> bool {
    capacity > SHRINK_CAPACITY_MIN && length < capacity / 8
}

/// Removes a watch from the index by connection. Returns whether it was present.
fn remove_from_watcher_index(watchers: &mut WatcherIndex, watcher: WatcherId, watch: &Watch) -> bool {
    let Some(watches) = watchers.get_mut(&watcher) else { return false };
    let was_there = watches.remove(watch);
    if should_shrink(watches.capacity(), watches.len()) {
        watches.shrink_to(2 * watches.len());
    }
    if watches.is_empty() {
        watchers.remove(&watcher);
    }
    was_there
}

impl PathWatches {
    fn new(path: Arc<str>) -> PathWatches {
        PathWatches { path, lists: Default::default() }
    }

    fn list(&self, kind: WatchKind) -> &List {
        &self.lists[list_index(kind)]
    }

    fn list_mut(&mut self, kind: WatchKind) -> &mut List {
        &mut self.lists[list_index(kind)]
    }

    fn is_empty(&self) -> bool {
        self.lists.iter().all(List::is_empty)
    }
}

/// Returns the index of `kind` in [`LISTS`], which selects the list of a path's watches of that kind. Exists
/// watches share the list of data watches.
fn list_index(kind: WatchKind) -> usize {
    match kind {
        WatchKind::Data | WatchKind::Exists => 0,
        WatchKind::Child => 1,
        WatchKind::Persistent => 2,
        WatchKind::Recursive => 3,
    }
}
