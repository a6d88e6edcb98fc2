//! Works out the bulk operations that make a cluster's subtree an exact copy of a source. Planning changes
//! nothing, so it also serves dry runs and the verification of a finished copy: the trees match when the plan
//! is empty.

use std::collections::{BTreeMap, HashSet};

use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::bulk::{BulkOperation, NodeImage, NodeKind};
use quorate_core::tree::path::{self, is_within, parent};
use tokio::task::coop::consume_budget;

use super::copy::is_user_path;
use super::outcome::{Action, Change};
use super::scope::Scope;

/// A set of nodes, keyed by path. Iteration visits each parent before its children.
pub(super) type Nodes = BTreeMap<String, NodeImage>;

/// The kind of source that a copy reads its nodes from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin<'a> {
    /// A state restored from a backup, usually of the same cluster.
    Backup,
    /// A ZooKeeper ensemble. Holds the czxids of the nodes that this command has already copied, by path.
    ZooKeeper(&'a BTreeMap<String, Zxid>),
}

/// The differences between a source and a target, and the operations that remove them.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The operations, in the order in which they must be applied.
    pub operations: Vec<BulkOperation>,
    /// The nodes that the plan creates, changes or deletes, in the form in which they are reported to the
    /// user.
    pub changes: Vec<Change>,
    /// The roots of the subtrees that the operations create or replace.
    pub new_roots: Vec<String>,
    /// The paths of the nodes that differ but cannot be written or deleted, because an ephemeral node in the
    /// target is in the way.
    pub blocked: Vec<String>,
    /// The paths of the nodes whose version, sequence counter or zxid will be higher in the target than in
    /// the source after the copy. This happens because a copy never lowers these values on an existing node.
    pub raised: Vec<String>,
    /// The number of persistent nodes that only the target has, and that are kept.
    pub extra: u64,
}

/// The inputs of a [`Plan`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Planner<'a> {
    pub scope: &'a Scope,
    pub origin: Origin<'a>,
    /// Whether to delete the nodes that the source lacks.
    pub delete: bool,
    /// The persistent nodes to copy from the source. They include any ancestors of the copied subtrees that
    /// the target lacks.
    pub source: &'a Nodes,
    /// The target's existing nodes at the paths that the copy covers.
    pub target: &'a Nodes,
}

impl<'a> Planner<'a> {
    /// Returns the plan. Yields regularly, so that sessions stay alive while a large tree is compared.
    pub async fn plan(self) -> Plan {
        let mut plan = Plan::default();
        let (deleted, with_extra_children) = self.plan_deletes(&mut plan).await;
        let (mut created, mut blocked) = (HashSet::new(), HashSet::new());
        for (path, image) in self.source {
            consume_budget().await;
            let live = self.target.get(path).filter(|_| !deleted.contains(path.as_str()));
            if live.is_some_and(|live| live.kind.is_ephemeral()) || blocked.contains(parent(path)) {
                blocked.insert(path.as_str());
                plan.blocked.push(path.clone());
                continue;
            }
            let Some(live) = live else {
                let is_parent_new = created.contains(parent(path));
                created.insert(path.as_str());
                if self.scope.contains(path) {
                    let action =
                        if deleted.contains(path.as_str()) { Action::Change } else { Action::Create };
                    plan.changes.push(Change { action, path: path.clone() });
                    if is_user_path(path) && (!is_parent_new || *path == self.scope.top) {
                        plan.new_roots.push(path.clone());
                    }
                }
                let updates_parent = !is_parent_new && self.updates_parent(path);
                plan.operations.push(BulkOperation::Put { node: image.clone(), updates_parent });
                continue;
            };
            let mut image = self.completed(image, live);
            let merged = image.merged_into(live, Zxid(u64::MAX), Timestamp(0));
            if merged != *live {
                plan.changes.push(Change { action: Action::Change, path: path.clone() });
                plan.operations.push(BulkOperation::Put { node: image.clone(), updates_parent: false });
            }
            // Children that only the target has, such as `/quorate`, account for a later counter and pzxid.
            if path == "/" || with_extra_children.contains(path.as_str()) {
                (image.sequence, image.pzxid) = (merged.sequence, merged.pzxid);
            }
            if merged != image && is_user_path(path) {
                plan.raised.push(path.clone());
            }
        }
        plan
    }

    /// Adds the deletions to `plan`, children first. Returns two sets of paths: the nodes to delete, and the
    /// nodes that will keep a child that the source does not have.
    async fn plan_deletes(self, plan: &mut Plan) -> (HashSet<&'a str>, HashSet<&'a str>) {
        let (mut deleted, mut with_children, mut with_extra_children) =
            (HashSet::new(), HashSet::new(), HashSet::new());
        for (path, live) in self.target.iter().rev() {
            consume_budget().await;
            let image = self.source.get(path);
            let is_obsolete = !live.kind.is_ephemeral() && self.is_obsolete(live, image);
            if is_obsolete && !with_children.contains(path.as_str()) {
                deleted.insert(path.as_str());
                let updates_parent = self.updates_parent(path);
                plan.operations.push(BulkOperation::Delete { path: path.clone(), updates_parent });
                if image.is_none() {
                    plan.changes.push(Change { action: Action::Delete, path: path.clone() });
                }
                continue;
            }
            with_children.insert(parent(path));
            if image.is_some() {
                continue;
            }
            with_extra_children.insert(parent(path));
            if is_obsolete && self.delete {
                plan.blocked.push(path.clone());
            } else if !live.kind.is_ephemeral() && !self.is_protected(path) {
                plan.extra += 1;
            }
        }
        (deleted, with_extra_children)
    }

    /// Returns whether the copy must delete the target's node `live`. `image` is the source's node at the
    /// same path, if there is one. A node that exists on both sides with the same creation zxid is never
    /// deleted.
    fn is_obsolete(self, live: &NodeImage, image: Option<&NodeImage>) -> bool {
        match (self.origin, image) {
            _ if path::is_reserved(&live.path) => false,
            (Origin::Backup, image) => self.delete && image.is_none(),
            (Origin::ZooKeeper(copied), None) => {
                copied.contains_key(&live.path) || (self.delete && !self.is_protected(&live.path))
            }
            // The source has deleted the node and created it again, or the two nodes were never related.
            (Origin::ZooKeeper(_), Some(image)) => {
                !self.is_protected(&live.path)
                    && (image.czxid > live.czxid || (self.delete && image.czxid < live.czxid))
            }
        }
    }

    /// Returns whether this is an import from ZooKeeper and `path` is in `/zookeeper` or `/quorate`. Those
    /// subtrees hold the target cluster's own configuration, which `--delete` must not remove.
    fn is_protected(self, path: &str) -> bool {
        matches!(self.origin, Origin::ZooKeeper(_)) && (!is_user_path(path) || is_within(path, "/quorate"))
    }

    /// Returns whether creating or deleting `path` must update its parent's `Stat`, as an ordinary write
    /// would. A restore from a backup always updates it. An import from ZooKeeper does so only if the parent
    /// is not copied, because a copied parent gets its `Stat` from the source.
    fn updates_parent(self, path: &str) -> bool {
        matches!(self.origin, Origin::Backup) || !self.source.contains_key(parent(path))
    }

    /// Returns a copy of the source node `image`, completed with values that must come from the target node
    /// `live`. One such value is quota usage, which the target computes itself. Another is the node kind
    /// (container or TTL), which ZooKeeper's protocol does not reveal.
    fn completed(self, image: &NodeImage, live: &NodeImage) -> NodeImage {
        let mut image = image.clone();
        let is_usage = !is_user_path(&image.path) && image.path.ends_with("/zookeeper_stats");
        let is_empty = |node: &NodeImage| node.data.as_ref().is_none_or(|data| data.is_empty());
        if is_usage || (image.path == "/" && is_empty(&image) && is_empty(live)) {
            image.data.clone_from(&live.data);
        }
        // ZooKeeper's protocol does not show kinds, so keep one that was imported from ZooKeeper's files.
        if matches!(self.origin, Origin::ZooKeeper(_))
            && image.czxid == live.czxid
            && image.kind == NodeKind::Persistent
        {
            image.kind = live.kind;
        }
        image
    }
}

impl Plan {
    /// Returns the paths at which the trees differ, parents first.
    pub fn differing(&self) -> Vec<String> {
        let changed = self.changes.iter().map(|change| &change.path);
        let mut paths: Vec<String> = changed.chain(&self.blocked).cloned().collect();
        paths.sort();
        paths
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::SessionId;

    use super::*;

    /// Builds test nodes from pairs of path and czxid. A node is ephemeral if its path ends in `/held`.
    fn nodes(list: &[(&str, u64)]) -> Nodes {
        let node = |(path, czxid): &(&str, u64)| {
            let kind = if path.ends_with("/held") {
                NodeKind::Ephemeral(SessionId(1))
            } else {
                NodeKind::Persistent
            };
            let (path, czxid) = ((*path).to_owned(), Zxid(*czxid));
            (
                path.clone(),
                NodeImage { path, kind, czxid, mzxid: czxid, pzxid: czxid, ..NodeImage::default() },
            )
        };
        list.iter().map(node).collect()
    }

    async fn plan(origin: Origin<'_>, delete: bool, source: &Nodes, target: &Nodes) -> (Vec<String>, Plan) {
        let plan = Planner { scope: &Scope::with_quotas("/"), origin, delete, source, target }.plan().await;
        let describe = |operation: &BulkOperation| match operation {
            BulkOperation::Put { updates_parent: true, .. } => format!("put {} and parent", operation.path()),
            BulkOperation::Put { .. } => format!("put {}", operation.path()),
            _ => format!("delete {}", operation.path()),
        };
        (plan.operations.iter().map(describe).collect(), plan)
    }

    #[tokio::test]
    async fn ephemeral_nodes_and_their_ancestors_are_left_alone() {
        let source = nodes(&[("/", 0), ("/held", 2), ("/held/below", 3), ("/new", 4), ("/new/child", 5)]);
        let target =
            nodes(&[("/", 0), ("/held", 9), ("/lock", 6), ("/lock/held", 7), ("/old", 8), ("/old/child", 9)]);
        let (operations, plan) = plan(Origin::Backup, true, &source, &target).await;
        assert_eq!(operations, ["delete /old/child", "delete /old", "put /new and parent", "put /new/child"]);
        assert_eq!(plan.blocked, ["/lock", "/held", "/held/below"]);
        assert_eq!(plan.new_roots, ["/new"]);
    }

    #[tokio::test]
    async fn an_import_replaces_recreated_nodes_and_deletes_only_what_it_copied() {
        let source = nodes(&[("/", 0), ("/again", 20), ("/later", 3)]);
        let target = nodes(&[
            ("/", 0),
            ("/again", 1),
            ("/again/gone", 2),
            ("/later", 30),
            ("/ours", 4),
            ("/quorate", 5),
        ]);
        let copied = BTreeMap::from([("/again/gone".to_owned(), Zxid(2))]);
        let (operations, kept) = plan(Origin::ZooKeeper(&copied), false, &source, &target).await;
        assert_eq!(operations, ["delete /again/gone", "delete /again", "put /again"]);
        assert_eq!((kept.raised, kept.extra), (vec!["/later".to_owned()], 1));
        let (operations, mirrored) = plan(Origin::ZooKeeper(&copied), true, &source, &target).await;
        assert_eq!(operations[..2], ["delete /ours", "delete /later"]);
        assert_eq!((mirrored.raised.len(), mirrored.extra), (0, 0));
    }
}
