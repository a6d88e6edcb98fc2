//! Imports a subtree from a running ZooKeeper ensemble, preserving each node's `Stat`, sequence counter, ACL
//! and quota.
//!
//! The source is read completely before the first write, so that nodes that cannot be copied are reported
//! before anything changes. The cluster blocks clients from using a new subtree until it has been copied
//! completely.

use std::collections::{BTreeMap, BTreeSet};

use quorate_backup::{Error, Report, Result};
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::operations::bulk::{BulkOperation, IMPORTS_MAX};
use quorate_core::tree::path::{is_within, parent};

use super::copy::{SYSTEM_ROOT, is_user_path};
use super::exact::{self, Target};
use super::follow::{self, PendingChanges};
use super::outcome::{self, Copied};
use super::plan::{Origin, Plan, Planner};
use super::progress::{CopyOptions, Progress, REPAIR_ROUNDS_MAX};
use super::scope::Scope;
use super::system_nodes;
use super::tree_handle::{AUTH_HINT, TreeHandle, zookeeper_failure};
use super::zookeeper_source::Source;
use crate::differences::hard_quota_of;
use crate::loader::{BulkApi, Loader};
use crate::zookeeper::{self, Client};

/// An import in progress.
struct Import<'a, A> {
    zookeeper: &'a Client,
    loader: Loader<A>,
    scope: Scope,
    delete: bool,
    /// The creation zxid (czxid) of each node that has been copied, by path. If the source later deletes one
    /// of these nodes, its copy is deleted too.
    copied: BTreeMap<String, Zxid>,
    /// The roots of the subtrees that are marked as being imported. Clients cannot use a marked subtree.
    marks: BTreeSet<String>,
}

/// The source and target trees, as read for one comparison.
struct Trees {
    source: Source,
    target: Target,
}

/// Copies the subtree, follows its changes if requested, and compares the result.
pub(super) async fn run(
    zookeeper: &Client,
    loader: Loader<impl BulkApi>,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let marks = loader.imports().iter().filter(|mark| is_within(mark, &options.path)).cloned().collect();
    let scope = Scope::with_quotas(&options.path);
    let mut import =
        Import { zookeeper, loader, scope, delete: options.delete, copied: BTreeMap::new(), marks };
    let outcome = import.run(options, progress).await;
    if outcome.is_err() || !options.dry_run {
        let heading =
            "clients cannot use these subtrees until you complete the import or run `quorate import release`";
        outcome::list(progress.report, heading, &Vec::from_iter(import.marks));
    }
    outcome
}

/// Clears the import-in-progress marks of all unfinished imports, so that clients can use those subtrees.
/// Returns the roots of the subtrees.
pub async fn release(mut loader: Loader<impl BulkApi>) -> Result<Vec<String>> {
    let marks = loader.imports().to_vec();
    for path in marks.clone() {
        loader.push(BulkOperation::EndImport { path }).await?;
    }
    loader.flush().await?;
    Ok(marks)
}

impl<A: BulkApi> Import<'_, A> {
    async fn run(&mut self, options: &CopyOptions, progress: &mut Progress<'_>) -> Result<Copied> {
        let (top, report) = (self.scope.top.clone(), progress.report);
        // Set the watch before reading, so that no change is missed.
        let changes = match options.follow {
            true => Some(TreeHandle::zookeeper(self.zookeeper).changes(&top).await?),
            false => None,
        };
        let (trees, plan) = self.compare(progress).await?;
        announce(report, &trees.source, &plan);
        self.warn_of_system_nodes(progress).await;
        if options.dry_run {
            return Ok(Copied::Planned(plan.changes));
        }
        self.mark(&trees.target, &plan).await?;
        self.write(trees, plan, progress).await?;
        if let Some(mut changes) = changes {
            self.unmark().await?;
            let stopped = progress.start_following();
            let pass = async |due: &PendingChanges| {
                self.copy_pending(due, progress).await?;
                Ok(format!("following: {}", progress.copied.summary()))
            };
            follow::drive(async || changes.changed().await, stopped, report, pass).await?;
            self.warn_of_system_nodes(progress).await;
        }
        let (mut trees, mut plan) = self.compare(progress).await?;
        for _ in 0..REPAIR_ROUNDS_MAX {
            if plan.operations.is_empty() {
                break;
            }
            self.write(trees, plan, progress).await?;
            (trees, plan) = self.compare(progress).await?;
        }
        // The last pass may have raised the zxid, even if it found nothing to write.
        self.loader.flush().await?;
        if plan.operations.is_empty() {
            self.unmark().await?;
        }
        if plan.extra > 0 {
            report.note(&format!(
                "{} nodes exist in the cluster but not in ZooKeeper; pass --delete to remove them",
                plan.extra
            ));
        }
        let hint = match plan.operations.is_empty() {
            true => "ephemeral nodes in the cluster and their parents are never replaced or deleted",
            false => "stop all writes to the source, then run the command again",
        };
        Ok(Copied::Compared(exact::comparison(self.planner(&trees), &plan, progress, hint)))
    }

    async fn warn_of_system_nodes(&self, progress: &Progress<'_>) {
        let children = async {
            match self.zookeeper.children(SYSTEM_ROOT).await {
                // A chroot has no such node.
                Err(zookeeper::Error::Rejected(ErrorKind::NoNode)) => Some(Vec::new()),
                children => children.ok(),
            }
        };
        system_nodes::warn(progress, &self.scope.top, children).await;
    }

    fn planner<'a>(&'a self, trees: &'a Trees) -> Planner<'a> {
        let (origin, source, target) =
            (Origin::ZooKeeper(&self.copied), &trees.source.nodes, &trees.target.nodes);
        Planner { scope: &self.scope, origin, delete: self.delete, source, target }
    }

    /// Reads both trees and plans the copy. Fails if any node cannot be copied.
    async fn compare(&mut self, progress: &mut Progress<'_>) -> Result<(Trees, Plan)> {
        let target = exact::read_target(&mut self.loader, &self.scope, progress).await?;
        progress.report.begin("reading ZooKeeper");
        let sync = async || self.zookeeper.sync().await.map_err(|error| zookeeper_failure(&error, "/"));
        sync().await?;
        let mut source = Source::read_tree(self.zookeeper, &self.scope, progress.report).await?;
        let needed = target.missing.iter().filter(|(_, root)| source.nodes.contains_key(root));
        let ancestors = needed.map(|(ancestor, _)| ancestor.clone()).collect();
        source.read_ancestors(self.zookeeper, ancestors).await?;
        // Continue with the source's next epoch. Its own zxids stay below that until it elects a new leader.
        let epoch = sync().await?.0 >> 32;
        self.loader.raise_zxid(Zxid((epoch + 1) << 32));
        progress.copied.ephemerals = source.ephemerals.len() as u64;
        let trees = Trees { source, target };
        let plan = self.planner(&trees).plan().await;
        check_copyable(progress, &trees.source, exact::rejections(&self.loader, &plan))?;
        Ok((trees, plan))
    }

    async fn write(&mut self, trees: Trees, plan: Plan, progress: &mut Progress<'_>) -> Result {
        let covered = trees.source.nodes.iter().filter(|(path, _)| self.scope.contains(path));
        self.copied.extend(covered.map(|(path, node)| (path.clone(), node.czxid)));
        exact::apply(&mut self.loader, plan, progress).await?;
        self.copied.retain(|path, _| trees.source.nodes.contains_key(path));
        Ok(())
    }

    /// Marks the subtrees that `plan` creates as being imported, which blocks clients from using them. When
    /// `/` is imported into a cluster that has no user data yet, `/` itself is marked, which blocks the whole
    /// tree.
    async fn mark(&mut self, target: &Target, plan: &Plan) -> Result {
        let is_used = |path: &String| path != "/" && is_user_path(path) && !is_within(path, "/quorate");
        let mut roots: BTreeSet<&str> = plan.new_roots.iter().map(String::as_str).collect();
        if self.scope.top == "/" && !roots.is_empty() && !target.nodes.keys().any(is_used) {
            roots = BTreeSet::from(["/"]);
        }
        roots.retain(|root| !self.marks.iter().any(|mark| is_within(root, mark)));
        let available = IMPORTS_MAX.saturating_sub(self.loader.imports().len()).max(1);
        while roots.len() > available {
            let depth = |path: &str| path.trim_end_matches('/').matches('/').count();
            let deepest = roots.iter().map(|root| depth(root)).max();
            roots = roots
                .into_iter()
                .map(|root| if Some(depth(root)) == deepest { parent(root) } else { root })
                .collect();
        }
        for root in roots {
            self.marks.insert(root.to_owned());
            self.loader.push(BulkOperation::BeginImport { path: root.to_owned() }).await?;
        }
        Ok(())
    }

    async fn unmark(&mut self) -> Result {
        for path in self.marks.clone() {
            self.loader.push(BulkOperation::EndImport { path }).await?;
        }
        self.loader.flush().await?;
        self.marks.clear();
        Ok(())
    }

    /// Copies the nodes that have changed, or the whole tree if events may have been missed.
    async fn copy_pending(&mut self, due: &PendingChanges, progress: &mut Progress<'_>) -> Result {
        // Send what a failed pass has left queued, before anything newer is read.
        self.loader.flush().await?;
        if due.needs_rescan {
            let (trees, plan) = self.compare(progress).await?;
            return self.write(trees, plan, progress).await;
        }
        // A child's creation or deletion also changes the Stat of its parent.
        let changed = due.levels.values().flat_map(BTreeMap::keys).map(String::as_str);
        let paths: BTreeSet<&str> =
            changed.flat_map(|path| [path, parent(path)]).filter(|path| self.scope.contains(path)).collect();
        let mut source = Source::default();
        source.read_nodes(self.zookeeper, paths.iter().map(|path| (*path).to_owned()).collect()).await?;
        let rejections = source.nodes.values().filter_map(|node| self.loader.check(node).err());
        check_copyable(progress, &source, rejections.collect())?;
        for path in paths {
            let (node, updates_parent) = (source.nodes.remove(path), path == self.scope.top);
            if self
                .copied
                .get(path)
                .is_some_and(|czxid| node.as_ref().is_none_or(|node| node.czxid != *czxid))
            {
                progress.copied.deleted += self.delete_copies(path).await?;
            }
            let Some(node) = node else { continue };
            match self.copied.insert(path.to_owned(), node.czxid) {
                Some(_) => progress.copied.changed += 1,
                None => progress.copied.created += 1,
            }
            self.loader.push(BulkOperation::Put { node, updates_parent }).await?;
        }
        self.loader.flush().await?;
        // An operation is skipped if the source has changed again. Later events or the last pass repair that.
        self.loader.take_skipped();
        Ok(())
    }

    /// Deletes the copies of the node at `top` and of its descendants. Returns their number.
    async fn delete_copies(&mut self, top: &str) -> Result<u64> {
        let prefix = format!("{}/", top.trim_end_matches('/'));
        let below = self
            .copied
            .range(prefix.clone()..)
            .map(|(path, _)| path)
            .take_while(|path| path.starts_with(&prefix));
        let mut paths: Vec<String> = std::iter::once(top.to_owned()).chain(below.cloned()).collect();
        paths.retain(|path| path != "/");
        for path in paths.iter().rev() {
            let updates_parent = *path == self.scope.top;
            self.loader.push(BulkOperation::Delete { path: path.clone(), updates_parent }).await?;
            self.copied.remove(path);
        }
        Ok(paths.len() as u64)
    }
}

/// Lists the nodes that could not be read or that the cluster would reject, and fails if there are any.
fn check_copyable(progress: &Progress<'_>, source: &Source, rejections: Vec<Rejection>) -> Result {
    let problems = [source.problems.clone(), rejections].concat();
    let hint = "change or delete these nodes in ZooKeeper, or raise the cluster's limits";
    let checked = exact::reject(progress.report, &problems, hint);
    // The exit code for a missing permission is reserved for the cluster's own errors.
    checked.map_err(|failure| match source.problems.is_empty() {
        true => failure,
        false => Error::other(format!("permission denied: cannot copy {}", problems[0].detail))
            .with_hint(AUTH_HINT),
    })
}

/// Warns about what the import will not carry over.
fn announce(report: &dyn Report, source: &Source, plan: &Plan) {
    report.warn(
        "container and TTL nodes are imported as persistent nodes, because ZooKeeper's client protocol \
         does not report node types; use `quorate migrate` to preserve the types",
    );
    outcome::list(
        report,
        "these ephemeral nodes belong to ZooKeeper's sessions and are not copied",
        &source.ephemerals,
    );
    outcome::list(
        report,
        "these quotas are not copied, because ZooKeeper denied permission to read them",
        &source.hidden_quotas,
    );
    outcome::list(
        report,
        "these hard quotas will be enforced, even if ZooKeeper ran without enforceQuota; `quorate quota` changes them",
        &Vec::from_iter(source.nodes.values().filter_map(hard_quota_of).map(String::from)),
    );
    outcome::list(report, outcome::PLACEHOLDERS, &source.placeholders);
    outcome::list(
        report,
        "these nodes have higher versions, sequence counters or zxids in the cluster than in ZooKeeper; \
         the higher values are kept",
        &plan.raised,
    );
    outcome::list(
        report,
        "these nodes cannot be copied or deleted, because they conflict with ephemeral nodes in the cluster",
        &plan.blocked,
    );
}
