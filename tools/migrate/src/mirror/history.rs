//! Keeps the counters of deleted nodes from going backwards when a copy creates them again.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use quorate_core::id::Zxid;
use quorate_core::operations::bulk::{NodeImage, later, next_version, sequence_of};
use quorate_core::tree::znode::Stat;
use quorate_subtree::{Node, Nodes, Tree, ancestors};

use super::bulk::Bulk;
use crate::{Error, Result};

/// A source whose nodes continue from the counters that they had when the target deleted them.
pub(super) struct WithHistory<'a> {
    source: &'a dyn Tree<Error>,
    /// Each path's deletions, newest first, with the node's last `Stat`.
    deletions: BTreeMap<String, Vec<(Zxid, Stat)>>,
    /// Whether the cluster has forgotten some deletions.
    pub is_incomplete: bool,
}

impl<'a> WithHistory<'a> {
    /// Reads the deletions after `since` that concern the subtree at `top`. Only an admin can read them, so
    /// without a `target` there are none.
    pub async fn read(
        source: &'a dyn Tree<Error>,
        target: Option<&Bulk>,
        top: &str,
        since: Zxid,
    ) -> Result<Self> {
        let mut history = WithHistory { source, deletions: BTreeMap::new(), is_incomplete: false };
        let Some(target) = target else { return Ok(history) };
        let mut outermost = top;
        for ancestor in ancestors(top) {
            if target.node(ancestor).await?.is_none() {
                outermost = ancestor;
                break;
            }
        }
        let deletions;
        (deletions, history.is_incomplete) = target.loader.lock().await.deletions(outermost, since).await?;
        for deletion in deletions {
            let last = deletion.stat.map(|stat| (Zxid(deletion.zxid), stat.into()));
            history.deletions.entry(deletion.path).or_insert_with(|| Vec::with_capacity(1)).extend(last);
        }
        Ok(history)
    }

    fn raised(&self, mut node: Node) -> Node {
        let created = node.image.czxid;
        let deletions = self.deletions.get(node.path()).filter(|_| node.has_counters);
        for (deleted, last) in deletions.into_iter().flatten().rev().filter(|(deleted, _)| *deleted > created)
        {
            raise_above(&mut node.image, last, *deleted);
        }
        node
    }
}

impl Tree<Error> for WithHistory<'_> {
    fn scan(&self, top: &str) -> Nodes<'_, Error> {
        self.source.scan(top).map_ok(|node| self.raised(node)).boxed()
    }

    fn node<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Option<Node>>> {
        self.source.node(path).map_ok(|node| node.map(|node| self.raised(node))).boxed()
    }
}

/// Raises the versions and counters of `node`, so that clients do not see them go backwards after a restore.
///
/// `node` comes from the backup, and has since been deleted from the cluster. `last` is its `Stat` just
/// before the deletion, and `deleted` is the zxid of the deletion. A node that had not changed since the
/// restore point is left as it is.
fn raise_above(node: &mut NodeImage, last: &Stat, deleted: Zxid) {
    if last.mzxid > node.mzxid {
        (node.mzxid, node.mtime) = (deleted, last.mtime);
        node.version = later(node.version, next_version(last.version));
    }
    if later(last.aversion, node.aversion) != node.aversion {
        node.aversion = next_version(last.aversion);
    }
    if later(sequence_of(last), node.sequence) != node.sequence {
        (node.sequence, node.pzxid) = (sequence_of(last), last.pzxid.max(node.pzxid));
    }
    if last.czxid > node.czxid {
        (node.czxid, node.ctime) = (last.czxid, last.ctime);
        node.pzxid = node.pzxid.max(last.pzxid);
    }
}
