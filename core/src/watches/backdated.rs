//! Lists the changes that a node's Stat does not show.
//!
//! A ZooKeeper client that reconnects learns of a missed change from the node's `mzxid` or `pzxid`. A bulk write
//! keeps the zxids of its source, which can be older than what the client has seen. The state therefore records where
//! and when such *backdated* changes happened.
//!
//! The list is bounded: when it is full, neighbouring entries merge into one for their whole subtree. A watch in that
//! subtree can then fire without a change, but no change is missed.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::id::Zxid;
use crate::tree::path::{ancestors, is_within};
use crate::tree::znode::Stat;

/// The maximum number of entries. Changing it, or the next limit, needs a new cluster version.
const ENTRIES_MAX: usize = 128;
/// The maximum length of an entry's path. A change at a longer path is recorded for an ancestor's subtree.
const PATH_BYTES_MAX: usize = 256;

/// What has changed at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    Data,
    Children,
    /// The data and the children of the node and of all its descendants.
    Subtree,
}

/// The last transactions with a backdated change at one path, for each [`Extent`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LastChanges {
    data: Zxid,
    children: Zxid,
    subtree: Zxid,
}

/// The stored form of [`BackdatedChanges`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entries(BTreeMap<String, LastChanges>);

/// The backdated changes, by path. Clones share the entries, so that comparing them after each apply is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackdatedChanges(pub(crate) Arc<Entries>);

impl BackdatedChanges {
    /// Records a change of the newest transaction, `zxid`.
    pub(crate) fn record(&mut self, path: &str, extent: Extent, zxid: Zxid) {
        if self.0.subtree_changed_at(path) == zxid {
            return;
        }
        if path.len() > PATH_BYTES_MAX {
            let ancestor = ancestors(path).find(|ancestor| ancestor.len() <= PATH_BYTES_MAX);
            return self.record(ancestor.unwrap_or("/"), Extent::Subtree, zxid);
        }
        let entries = Arc::make_mut(&mut self.0);
        let last = entries.0.entry(path.into()).or_default();
        match extent {
            Extent::Data => last.data = zxid,
            Extent::Children => last.children = zxid,
            Extent::Subtree => last.subtree = zxid,
        }
        if entries.0.len() > ENTRIES_MAX {
            entries.merge_closest();
        }
    }

    /// Returns `stat` with the zxids of the transactions that may really have changed the node last.
    pub(crate) fn correct(&self, path: &str, stat: Stat) -> Stat {
        let Entries(entries) = &*self.0;
        let own = entries.get(path).copied().unwrap_or_default();
        let subtree = self.0.subtree_changed_at(path);
        Stat {
            mzxid: stat.mzxid.max(own.data).max(subtree),
            pzxid: stat.pzxid.max(own.children).max(subtree),
            ..stat
        }
    }
}

impl Entries {
    fn subtree_changed_at(&self, path: &str) -> Zxid {
        let covering = ancestors(path).chain([path]).filter_map(|root| self.0.get(root));
        covering.map(|last| last.subtree).max().unwrap_or_default()
    }

    /// Replaces the entries in the deepest subtree that has two neighbouring ones with a single entry.
    fn merge_closest(&mut self) {
        let neighbours = self.0.keys().zip(self.0.keys().skip(1));
        let roots =
            neighbours.filter_map(|(first, second)| ancestors(second).find(|root| is_within(first, root)));
        let root = roots.max_by_key(|root| ancestors(root).count()).unwrap_or("/").to_owned();
        let merged = self.0.extract_if(.., |path, _| is_within(path, &root));
        let subtree = merged.map(|(_, last)| last.data.max(last.children).max(last.subtree)).max();
        self.0.insert(root, LastChanges { subtree: subtree.unwrap_or_default(), ..LastChanges::default() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_loses_no_change_and_spares_other_subtrees() {
        let path_of = |number: u64| match number % 50 {
            0 => format!("/copy/long/{number:0300}"),
            _ => format!("/copy/{}/{number}", number % 200),
        };
        let mut changes = BackdatedChanges::default();
        changes.record("/other/node", Extent::Data, Zxid(1));
        for number in 2..600 {
            changes.record(&path_of(number), Extent::Data, Zxid(number));
            let Entries(entries) = &*changes.0;
            assert!(entries.len() <= ENTRIES_MAX && entries.keys().all(|path| path.len() <= PATH_BYTES_MAX));
        }
        let changed_at = |path: &str| changes.correct(path, Stat::default()).mzxid.0;
        assert!((2..600).all(|number| changed_at(&path_of(number)) >= number));
        assert_eq!(["/other/node", "/other", "/"].map(changed_at), [1, 0, 0]);
    }
}
