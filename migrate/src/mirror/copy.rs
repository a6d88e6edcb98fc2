//! Copies a source tree to a target, parents first. Only differences are written, so an interrupted copy can
//! be restarted.

use std::collections::{BTreeMap, HashSet, VecDeque};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_backup::{Error, Report, Result};
use quorate_core::tree::path::{join, parent};
use quorate_core::watches::change::EventKind;
use serde::Serialize;

use super::tree_handle::{Ancestor, TreeHandle};

/// The maximum number of nodes copied concurrently.
const CONCURRENCY: usize = 64;
/// The maximum number of attempts to copy a node whose parents are being deleted and recreated.
const ATTEMPTS_MAX: usize = 5;
/// The system subtree, which is never copied.
pub(super) const SYSTEM_ROOT: &str = "/zookeeper";

/// Counts of the nodes that a copy created, changed, deleted or skipped as ephemeral.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct CopyStats {
    pub created: u64,
    pub changed: u64,
    pub deleted: u64,
    pub ephemerals: u64,
}

impl CopyStats {
    pub fn summary(&self) -> String {
        format!("{} created, {} changed, {} deleted", self.created, self.changed, self.deleted)
    }

    fn add(&mut self, other: CopyStats) {
        self.created += other.created;
        self.changed += other.changed;
        self.deleted += other.deleted;
        self.ephemerals += other.ephemerals;
    }
}

/// Returns whether `path` is outside the `/zookeeper` system subtree.
pub(super) fn is_user_path(path: &str) -> bool {
    path != SYSTEM_ROOT && !path.starts_with("/zookeeper/")
}

/// Copies the missing ancestors of `path`, without their other children. Reads nothing above the nearest one that
/// exists or that the caller may not read.
async fn ensure_parents(source: &TreeHandle<'_>, target: &TreeHandle<'_>, path: &str) -> Result {
    let (mut missing, mut above) = (Vec::new(), parent(path));
    while above != "/" && matches!(target.ancestor(above).await?, Ancestor::Missing) {
        missing.push(above);
        above = parent(above);
    }
    for path in missing.into_iter().rev() {
        if let Some(node) = source.read_unmasked(path).await? {
            target.create(path, &node).await?;
        }
    }
    Ok(())
}

/// Copies a node and its descendants.
pub(super) async fn tree(
    source: &TreeHandle<'_>,
    target: &TreeHandle<'_>,
    top: &str,
    delete: bool,
    copied: &mut CopyStats,
    report: &dyn Report,
) -> Result {
    let mut waiting = VecDeque::from([top.to_owned()]);
    let mut in_flight = FuturesUnordered::new();
    loop {
        while in_flight.len() < CONCURRENCY
            && let Some(path) = waiting.pop_front()
        {
            in_flight.push(async move {
                let mut own = CopyStats::default();
                let children = copy_node(source, target, &path, delete, &mut own).await?.unwrap_or_default();
                Ok::<_, Error>((path, children, own))
            });
        }
        let Some(done) = in_flight.next().await else { return Ok(()) };
        let (path, children, own) = done?;
        copied.add(own);
        report.advance(1);
        report.set_status(&format!("{} created, {} changed", copied.created, copied.changed));
        waiting.extend(children.iter().map(|name| join(&path, name)).filter(|path| is_user_path(path)));
    }
}

/// Copies a set of changed nodes to the target concurrently. `paths` maps the path of each node to its latest
/// watch event. All paths must have the same depth. A node that was deleted and has not been recreated in the
/// source is removed from the target, together with its descendants.
pub(super) async fn changed(
    source: &TreeHandle<'_>,
    target: &TreeHandle<'_>,
    paths: BTreeMap<String, EventKind>,
    delete: bool,
    copied: &mut CopyStats,
) -> Result {
    let copies = futures_util::stream::iter(paths).map(|(path, kind)| async move {
        let mut own = CopyStats::default();
        let was_deleted = kind == EventKind::NodeDeleted;
        if was_deleted && source.read(&path).await?.is_none() {
            remove(target, &path, &mut own).await?;
        } else {
            node(source, target, &path, delete, &mut own).await?;
        }
        Ok::<_, Error>(own)
    });
    let mut copies = copies.buffer_unordered(CONCURRENCY);
    while let Some(own) = copies.next().await {
        copied.add(own?);
    }
    Ok(())
}

/// Copies the current state of one node, which may have been deleted.
pub(super) async fn node(
    source: &TreeHandle<'_>,
    target: &TreeHandle<'_>,
    path: &str,
    delete: bool,
    copied: &mut CopyStats,
) -> Result {
    // Retry, because a parent may be deleted and recreated between two reads.
    for _ in 0..ATTEMPTS_MAX {
        ensure_parents(source, target, path).await?;
        if copy_node(source, target, path, delete, copied).await?.is_some() {
            return Ok(());
        }
    }
    Ok(()) // the parents keep changing; later events will trigger another copy
}

/// Makes the target node match the source node. Returns the names of the source's children, or `None` if the
/// target's parent is missing or ephemeral. Ephemeral nodes in the target are left unchanged.
async fn copy_node(
    source: &TreeHandle<'_>,
    target: &TreeHandle<'_>,
    path: &str,
    delete: bool,
    copied: &mut CopyStats,
) -> Result<Option<Vec<String>>> {
    let was_copied = source.seen().contains(path);
    let (source_node, target_node) = tokio::try_join!(source.read_unmasked(path), target.read(path))?;
    match (source_node, target_node) {
        (Some(source_node), target_node) if source_node.is_ephemeral => {
            copied.ephemerals += 1;
            // The source node is ephemeral, and ephemeral nodes are not copied. Remove any persistent copy
            // from the target, because that copy would remain after the owning session ends.
            if (delete || was_copied) && target_node.is_some_and(|target_node| !target_node.is_ephemeral) {
                remove(target, path, copied).await?;
            }
            Ok(Some(Vec::new()))
        }
        (Some(source_node), None) => {
            if !target.create(path, &source_node).await? {
                return Ok(None);
            }
            copied.created += 1;
            Ok(Some(source_node.children))
        }
        (Some(_), Some(target_node)) if target_node.is_ephemeral => Ok(Some(Vec::new())),
        (Some(source_node), Some(target_node)) => {
            let is_data_old = source_node.data != target_node.data;
            if is_data_old {
                target.set(path, &source_node.data).await?;
            }
            let is_acl_old = source_node.acl != target_node.acl;
            if is_acl_old {
                target.set_acl(path, &source_node.acl).await?;
            }
            copied.changed += u64::from(is_data_old || is_acl_old);
            if delete {
                let kept: HashSet<&String> = source_node.children.iter().collect();
                let others = target_node.children.iter().filter(|name| !kept.contains(name));
                let others = others.map(|name| join(path, name)).filter(|path| is_user_path(path));
                remove_all(target, others.collect(), copied).await?;
            }
            Ok(Some(source_node.children))
        }
        (None, Some(_)) => {
            if delete {
                remove(target, path, copied).await?;
            }
            Ok(Some(Vec::new()))
        }
        (None, None) => Ok(Some(Vec::new())),
    }
}

/// Removes a node and its descendants from `target`, children first.
///
/// Ephemeral nodes and their ancestors are kept, because live sessions depend on them. For example, deleting
/// the ephemeral node of a lock's holder would let a second client acquire the lock.
pub(super) async fn remove(target: &TreeHandle<'_>, top: &str, copied: &mut CopyStats) -> Result {
    remove_all(target, vec![top.to_owned()], copied).await
}

/// Like [`remove`], for several subtrees. The nodes of one depth are read and deleted concurrently.
async fn remove_all(target: &TreeHandle<'_>, mut unread: Vec<String>, copied: &mut CopyStats) -> Result {
    let mut levels = Vec::new();
    while !unread.is_empty() {
        let reads = std::mem::take(&mut unread)
            .into_iter()
            .map(|path| async move { (target.read(&path).await, path) });
        let (mut reads, mut level) =
            (futures_util::stream::iter(reads).buffer_unordered(CONCURRENCY), Vec::new());
        while let Some((node, path)) = reads.next().await {
            if let Some(node) = node?.filter(|node| !node.is_ephemeral) {
                unread.extend(node.children.iter().map(|name| join(&path, name)));
                level.push(path);
            }
        }
        levels.push(level);
    }
    for level in levels.iter().rev() {
        let mut deletes =
            futures_util::stream::iter(level).map(|path| target.delete(path)).buffer_unordered(CONCURRENCY);
        while let Some(is_deleted) = deletes.next().await {
            copied.deleted += u64::from(is_deleted?);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_backup::Silent;

    use super::super::compare::compare;
    use super::super::memory::MemoryTree;
    use super::*;

    #[test]
    fn the_system_subtree_is_excluded() {
        assert!(is_user_path("/") && is_user_path("/zookeeper-like") && is_user_path("/a/zookeeper"));
        assert!(!is_user_path("/zookeeper") && !is_user_path("/zookeeper/quota"));
    }

    #[tokio::test]
    async fn delete_keeps_target_ephemerals_and_their_ancestors() {
        let source = TreeHandle::memory(MemoryTree::new(&["/locks", "/locks/job", "/kept"]));
        let tree = MemoryTree::new(&["/locks", "/locks/job", "/locks/job/old", "/kept"]);
        tree.put_ephemeral(&["/locks/job/contender-1", "/locks/job/contender-2"]);
        for path in ["/gone", "/gone/deep", "/gone/deep/empty", "/gone/empty"] {
            tree.put(path);
        }
        tree.put_ephemeral(&["/gone/deep/contender", "/instance"]);
        let target = TreeHandle::memory(tree.clone());
        let mut copied = CopyStats::default();
        for _ in 0..2 {
            super::tree(&source, &target, "/", true, &mut copied, &Silent).await.expect("copied");
        }
        assert_eq!(
            tree.paths(),
            [
                "/",
                "/gone",
                "/gone/deep",
                "/gone/deep/contender",
                "/instance",
                "/kept",
                "/locks",
                "/locks/job",
                "/locks/job/contender-1",
                "/locks/job/contender-2",
            ]
        );
        assert_eq!(copied.deleted, 3, "{copied:?}");
    }

    #[tokio::test]
    async fn source_deletion_keeps_lock_contenders_in_the_target() {
        let source = TreeHandle::memory(MemoryTree::new(&["/locks"]));
        let tree = MemoryTree::new(&["/locks", "/locks/job", "/other", "/other/below"]);
        tree.put_ephemeral(&["/locks/job/contender"]);
        let target = TreeHandle::memory(tree.clone());
        let deleted = ["/locks/job", "/other"].map(|path| (path.to_owned(), EventKind::NodeDeleted));
        let mut copied = CopyStats::default();
        changed(&source, &target, BTreeMap::from(deleted), false, &mut copied).await.expect("copied");
        assert_eq!(tree.paths(), ["/", "/locks", "/locks/job", "/locks/job/contender"]);
        assert_eq!(copied.deleted, 2, "{copied:?}");
    }

    #[tokio::test]
    async fn copy_is_removed_when_the_source_becomes_ephemeral() {
        let tree = MemoryTree::new(&["/leader"]);
        let (source, copy) = (TreeHandle::memory(tree.clone()), MemoryTree::new(&[]));
        let target = TreeHandle::memory(copy.clone());
        let mut copied = CopyStats::default();
        node(&source, &target, "/leader", false, &mut copied).await.expect("copied");
        assert!(copy.read("/leader").is_some());
        tree.delete("/leader");
        tree.put_ephemeral(&["/leader"]);
        node(&source, &target, "/leader", false, &mut copied).await.expect("copied");
        assert!(copy.read("/leader").is_none(), "a persistent copy would outlive the session");
    }

    #[tokio::test]
    async fn a_masked_acl_is_neither_copied_nor_compared() {
        let (open, hidden) = (MemoryTree::new(&["/a"]), MemoryTree::new(&["/a"]));
        hidden.change("/a", |node| {
            (node.acl[0].scheme, node.acl[0].id) = ("digest".into(), "alice:x".into());
        });
        let (open, hidden) = (TreeHandle::memory(open), TreeHandle::memory(hidden));
        let mut copied = CopyStats::default();
        for target in [&open, &hidden] {
            node(&hidden, target, "/a", false, &mut copied).await.expect_err("a masked ACL cannot be copied");
            compare(&hidden, target, "/").await.expect_err("a masked ACL cannot be compared");
        }
        compare(&open, &hidden, "/").await.expect_err("a masked ACL cannot be compared");
        assert_eq!(copied.changed, 0);
        // If an earlier copy wrote an ACL with masked digests to the target, copying again replaces it with
        // the source's ACL.
        node(&open, &hidden, "/a", false, &mut copied).await.expect("the source ACL is readable");
        assert!(compare(&open, &hidden, "/").await.expect("both ACLs are readable").is_equal(true));
    }

    #[tokio::test]
    async fn an_ephemeral_target_node_is_not_overwritten() {
        let source = TreeHandle::memory(MemoryTree::new(&["/leader", "/leader/below"]));
        let tree = MemoryTree::new(&[]);
        tree.put_ephemeral(&["/leader"]);
        tree.change("/leader", |node| node.data = "who leads".into());
        let target = TreeHandle::memory(tree.clone());
        let mut copied = CopyStats::default();
        super::tree(&source, &target, "/", true, &mut copied, &Silent).await.expect("copied");
        node(&source, &target, "/leader/below", true, &mut copied).await.expect("copied");
        assert_eq!(tree.paths(), ["/", "/leader"]);
        assert_eq!(tree.read("/leader").map(|node| node.data), Some("who leads".into()));
    }
}
