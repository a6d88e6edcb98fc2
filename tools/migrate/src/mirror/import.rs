//! Imports a subtree from a running ZooKeeper ensemble. An admin also keeps each node's `Stat`, sequence counter
//! and quota.
//!
//! The source is read completely before the first write, so that nodes that cannot be copied are reported
//! before anything changes. For an admin, the cluster blocks clients from using a new subtree until it has been
//! copied completely.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use quorate::admin::Admin;
use quorate_backup::Silent;
use quorate_core::error::{Error as Rejection, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::kv::layout;
use quorate_core::operations::bulk::{BulkOperation, IMPORTS_MAX};
use quorate_core::tree::path::{is_within, parent};
use quorate_subtree::{
    Copier, List, Listed, Origin, Plan, SYSTEM_ROOT, Scope, Tree, ancestors, is_user_path,
};

use super::bulk::Bulk;
use super::connection::Connection;
use super::follow::{self, PendingChanges};
use super::job::reject_harm;
use super::outcome::{self, Copied, Summary};
use super::progress::{CopyOptions, Progress, REPAIR_ROUNDS_MAX, Steps};
use super::system_nodes;
use super::zookeeper_source::{AUTH_HINT, Source, failure};
use crate::differences::hard_quota_of;
use crate::loader::{BulkApi, Loader};
use crate::zookeeper::{self, Client};
use crate::{Error, Report, Result};

/// The number of changed nodes that are read from the cluster concurrently.
const CONCURRENCY: usize = 64;

/// An import in progress.
struct Import<'a> {
    zookeeper: &'a Client,
    target: &'a Connection,
    options: &'a CopyOptions,
    scope: Scope,
    /// The creation zxid (czxid) of each node that has been copied, by path. If the source later deletes one
    /// of these nodes, its copy is deleted too.
    copied: BTreeMap<String, Zxid>,
    /// The roots of the subtrees that are marked as being imported. Clients cannot use a marked subtree.
    marks: BTreeSet<String>,
}

/// The source as it was read once, and how the target differs from it.
struct Comparison {
    tree: Listed,
    /// What the source has besides the nodes of `tree`.
    source: Source,
    plan: Plan,
}

/// Copies the nodes in `scope`, follows their changes if requested, and compares the result.
pub(super) async fn run(
    zookeeper: &Client,
    target: &Connection,
    admin: &Admin,
    scope: Scope,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let mut marks = BTreeSet::new();
    if let Some(bulk) = target.bulk() {
        marks.extend(bulk.imports().iter().filter(|mark| is_within(mark, &options.path)).cloned());
    }
    let mut import = Import { zookeeper, target, options, scope, copied: BTreeMap::new(), marks };
    let outcome = import.run(admin, progress).await;
    if outcome.is_err() || !options.dry_run {
        let heading =
            "clients cannot use these subtrees until you complete the import or run `quorate import release`";
        outcome::list(progress.report, heading, &List::from_iter(import.marks));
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

impl Import<'_> {
    async fn run(&mut self, admin: &Admin, progress: &mut Progress<'_>) -> Result<Copied> {
        let (top, report) = (self.scope.top.clone(), progress.report);
        // Set the watch before reading, so that no change is missed.
        let changes = if self.options.follow { Some(self.watch().await?) } else { None };
        let first = self.compare(progress, report).await?;
        reject_harm(&first.plan, self.options, false)?;
        announce(report, &first, &self.scope);
        self.warn_of_system_nodes(progress).await;
        if self.options.dry_run {
            return Ok(Copied::Planned(first.plan.changes));
        }
        self.mark(&first.plan).await?;
        self.write(first, progress).await?;
        if let Some(mut changes) = changes {
            self.unmark().await?;
            let stopped = progress.start_following();
            let pass = async |due: &PendingChanges| {
                self.copy_pending(due, progress).await?;
                Ok(format!("following: {}", progress.copied.summary()))
            };
            let may_recover = |failure: &Error| failure.is_outage() && !failure.locks_out(admin);
            follow::drive(async || changes.changed().await, stopped, report, may_recover, pass).await?;
            self.warn_of_system_nodes(progress).await;
        }
        let mut last = self.compare(progress, report).await?;
        for _ in 0..REPAIR_ROUNDS_MAX {
            if last.plan.writes == 0 {
                break;
            }
            self.write(last, progress).await?;
            last = self.compare(progress, report).await?;
        }
        let plan = last.plan;
        // The last pass may have raised the zxid, even if it found nothing to write.
        self.send(Vec::new()).await?;
        if plan.writes == 0 {
            self.unmark().await?;
        }
        if plan.extra > 0 {
            report.note(&format!(
                "{} nodes exist in the cluster but not in ZooKeeper; pass --delete to remove them",
                plan.extra
            ));
        }
        let hint = match plan.writes {
            0 => "ephemeral nodes in the cluster and their parents are never replaced or deleted",
            _ => "stop all writes to the source, then run the command again",
        };
        let mut summary = Summary::new(&top, plan, progress.copied, self.target.bulk().is_some(), hint);
        // A restore is expected to raise the versions of the nodes that it changes. An import is not.
        summary.equal &= summary.raised == 0;
        Ok(Copied::Compared(summary))
    }

    async fn watch(&self) -> Result<zookeeper::Changes> {
        let top = &self.scope.top;
        self.zookeeper.watch(top).await.map_err(|error| match failure(&error, top) {
            error if error.hint.is_some() => error,
            error => {
                error.with_hint("--follow needs addWatch, which ZooKeeper before 3.6 and older Keepers lack")
            }
        })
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

    /// Reads the source, and plans the copy. Fails if any nodes cannot be copied, and lists them in `problems`.
    async fn compare(&self, progress: &mut Progress<'_>, problems: &dyn Report) -> Result<Comparison> {
        progress.report.begin("reading ZooKeeper");
        let sync = async || self.zookeeper.sync().await.map_err(|error| failure(&error, "/"));
        sync().await?;
        let mut source = Source::read_tree(self.zookeeper, &self.scope, progress.report).await?;
        source.read_ancestors(self.zookeeper, &self.scope).await?;
        if let Some(bulk) = self.target.bulk() {
            // Continue with the source's next epoch. Its own zxids stay below that until it elects a new leader.
            let epoch = sync().await?.0 >> 32;
            bulk.loader.lock().await.raise_zxid(Zxid((epoch + 1) << 32));
        }
        progress.copied.ephemerals = source.ephemerals.len() as u64;
        check_readable(progress.report, &source)?;
        let (tree, options) = (source.take_tree(), self.copier_options());
        let (target, writer) = (self.target.tree(), self.target.writer());
        let copier =
            Copier { source: &tree, target, writer, options: &options, progress: &Steps(progress.report) };
        let plan = copier.check().await?;
        outcome::reject(problems, &plan.problems, self.hint())?;
        Ok(Comparison { tree, source, plan })
    }

    fn copier_options(&self) -> quorate_subtree::Options<'_> {
        self.options.for_copier(self.scope.clone(), Origin::ZooKeeper(&self.copied))
    }

    fn hint(&self) -> &'static str {
        match self.target {
            Connection::Exact(_) => {
                "change or delete these nodes in ZooKeeper, or raise the cluster's limits"
            }
            Connection::Plain(..) => "to copy nodes regardless of their ACLs, use the admin role",
        }
    }

    async fn write(
        &mut self,
        Comparison { tree, plan, .. }: Comparison,
        progress: &mut Progress<'_>,
    ) -> Result {
        self.remember(&tree);
        let (target, writer, options) = (self.target.tree(), self.target.writer(), self.copier_options());
        let copier =
            Copier { source: &tree, target, writer, options: &options, progress: &Steps(progress.report) };
        copier.write(&plan).await?;
        progress.copied.add(&plan);
        self.copied.retain(|path, _| tree.contains(path));
        Ok(())
    }

    fn remember(&mut self, tree: &Listed) {
        let covered = tree.within("/").iter().filter(|node| self.scope.contains(node.path()));
        self.copied.extend(covered.map(|node| (node.path().to_owned(), node.image.czxid)));
    }

    /// Sends bulk operations, and whatever is still queued. Does nothing for a caller without bulk writes.
    async fn send(&self, operations: Vec<BulkOperation>) -> Result {
        let Some(bulk) = self.target.bulk() else { return Ok(()) };
        let mut loader = bulk.loader.lock().await;
        loader.flush_with(operations).await?;
        // An operation is skipped if the source has changed again. Later events or the last pass repair that.
        loader.take_skipped();
        Ok(())
    }

    /// Marks the subtrees that `plan` creates as being imported, which blocks clients from using them. When
    /// `/` is imported into a cluster that has no user data yet, `/` itself is marked, which blocks the whole
    /// tree.
    async fn mark(&mut self, plan: &Plan) -> Result {
        let Some(bulk) = self.target.bulk().filter(|_| !plan.new_roots.is_empty()) else { return Ok(()) };
        let is_used = |path: &str| path != "/" && is_user_path(path) && !is_within(path, "/quorate");
        let mut roots: BTreeSet<&str> = plan.new_roots.iter().map(String::as_str).collect();
        if self.scope.top == "/"
            && !bulk.scan("/").try_any(|node| std::future::ready(is_used(node.path()))).await?
        {
            roots = BTreeSet::from(["/"]);
        }
        roots.retain(|root| !self.marks.iter().any(|mark| is_within(root, mark)));
        let available = IMPORTS_MAX.saturating_sub(bulk.imports().len()).max(1);
        while roots.len() > available {
            let depth = |path: &str| path.trim_end_matches('/').matches('/').count();
            let deepest = roots.iter().map(|root| depth(root)).max();
            roots = roots
                .into_iter()
                .map(|root| if Some(depth(root)) == deepest { parent(root) } else { root })
                .collect();
        }
        self.marks.extend(roots.iter().map(|root| (*root).to_owned()));
        self.send(roots.into_iter().map(|root| BulkOperation::BeginImport { path: root.into() }).collect())
            .await
    }

    async fn unmark(&mut self) -> Result {
        self.send(self.marks.iter().map(|path| BulkOperation::EndImport { path: path.clone() }).collect())
            .await?;
        self.marks.clear();
        Ok(())
    }

    /// Copies the nodes that have changed, or the whole tree if events may have been missed.
    async fn copy_pending(&mut self, due: &PendingChanges, progress: &mut Progress<'_>) -> Result {
        // Send what a failed pass has left queued, before anything newer is read.
        self.send(Vec::new()).await?;
        if let Connection::Plain(walk) = self.target {
            walk.0.reconnect().await?;
        }
        // Whether a key may be written depends on other nodes, which only a whole comparison reads.
        if due.needs_rescan || due.paths.iter().any(|path| is_within(path, layout::ROOT)) {
            // This repeats throughout an outage, so only the error reports a problem.
            let comparison = self.compare(progress, &Silent).await?;
            return self.write(comparison, progress).await;
        }
        // A child's creation or deletion also changes the Stat of its parent.
        // An ordinary write needs all its ancestors, to know their ACLs.
        let is_plain = self.target.bulk().is_none();
        let above = |path| ancestors(path).chain(["/"]).filter(move |_| is_plain);
        let paths = due.paths.iter().flat_map(|path| above(path).chain([path.as_str(), parent(path)]));
        let paths: BTreeSet<&str> = paths.filter(|path| self.scope.contains(path)).collect();
        let mut source = Source::default();
        source.read_nodes(self.zookeeper, paths.iter().map(|path| (*path).to_owned()).collect()).await?;
        check_readable(progress.report, &source)?;
        match self.target.bulk() {
            Some(bulk) => self.put_changed(bulk, paths, source, progress).await,
            None => self.copy_changed(paths, source, progress).await,
        }
    }

    /// Copies the nodes at `paths` with ordinary writes.
    async fn copy_changed(
        &mut self,
        paths: BTreeSet<&str>,
        mut source: Source,
        progress: &mut Progress<'_>,
    ) -> Result {
        for path in paths.iter().filter(|path| **path != self.scope.top) {
            // The source has deleted the parent between the reads. An event will follow.
            if !source.nodes.contains_key(parent(path)) {
                source.nodes.remove(*path);
            }
        }
        source.read_ancestors(self.zookeeper, &self.scope).await?;
        let tree = source.take_tree();
        self.remember(&tree);
        let above = std::iter::once("/").chain(ancestors(&self.scope.top));
        let reads = BTreeSet::from_iter(above.chain(paths.iter().copied())).into_iter();
        let reads = stream::iter(reads).map(|path| self.target.tree().node(path)).buffered(CONCURRENCY);
        let target = Listed::new(reads.try_collect::<Vec<_>>().await?.into_iter().flatten().collect());
        let (writer, options) = (self.target.writer(), self.copier_options());
        let copier = Copier { source: &tree, target: &target, writer, options: &options, progress: &() };
        let plan = copier.compare().await?;
        outcome::reject(progress.report, &plan.problems, self.hint())?;
        copier.write(&plan).await?;
        progress.copied.add(&plan);
        for path in paths.into_iter().filter(|path| !tree.contains(path)) {
            self.copied.remove(path);
        }
        Ok(())
    }

    /// Copies the nodes at `paths` with bulk writes. These merge with what the cluster has and skip ephemeral
    /// nodes, so the cluster need not be read.
    async fn put_changed(
        &mut self,
        bulk: &Bulk,
        paths: BTreeSet<&str>,
        mut source: Source,
        progress: &mut Progress<'_>,
    ) -> Result {
        let rejections = source.nodes.values().filter_map(|node| bulk.check(node).err()).collect();
        outcome::reject(progress.report, &rejections, self.hint())?;
        let mut operations = Vec::new();
        for path in paths {
            let (node, updates_parent) = (source.nodes.remove(path), path == self.scope.top);
            if self
                .copied
                .get(path)
                .is_some_and(|czxid| node.as_ref().is_none_or(|node| node.czxid != *czxid))
            {
                for path in self.copies_within(path).into_iter().rev() {
                    progress.copied.deleted += 1;
                    self.copied.remove(&path);
                    operations.push(BulkOperation::Delete { updates_parent: path == self.scope.top, path });
                }
            }
            let Some(node) = node else { continue };
            match self.copied.insert(path.to_owned(), node.czxid) {
                Some(_) => progress.copied.changed += 1,
                None => progress.copied.created += 1,
            }
            operations.push(BulkOperation::Put { node, updates_parent });
        }
        self.send(operations).await
    }

    /// Returns the paths of the copies of the node at `top` and of its descendants, parents first.
    fn copies_within(&self, top: &str) -> Vec<String> {
        let prefix = format!("{}/", top.trim_end_matches('/'));
        let below = self.copied.range(prefix.clone()..).map(|(path, _)| path);
        let below = below.take_while(|path| path.starts_with(&prefix)).cloned();
        std::iter::once(top.to_owned()).chain(below).filter(|path| path != "/").collect()
    }
}

/// Lists the nodes that could not be read, and fails if there are any.
fn check_readable(report: &dyn Report, source: &Source) -> Result {
    let problems: List<Rejection> = source.problems.iter().cloned().collect();
    // The exit code for a missing permission is reserved for the cluster's own errors.
    outcome::reject(report, &problems, "")
        .map_err(|failure| Error::other(format!("permission denied: {failure}")).with_hint(AUTH_HINT))
}

/// Warns about what the import will not carry over.
fn announce(report: &dyn Report, Comparison { tree, source, plan }: &Comparison, scope: &Scope) {
    report.note(
        "container and TTL nodes are imported as persistent nodes, because ZooKeeper's client protocol \
         does not report node types; use `quorate migrate` to preserve the types",
    );
    let quotas = tree.within(SYSTEM_ROOT).iter().filter(|node| scope.contains(node.path()));
    for (heading, paths) in [
        (
            "these ephemeral nodes belong to ZooKeeper's sessions and are not copied",
            &source.ephemerals.iter().cloned().collect(),
        ),
        (
            "these quotas are not copied, because ZooKeeper denied permission to read them",
            &source.hidden_quotas.iter().cloned().collect(),
        ),
        (
            "these hard quotas will be enforced, even if ZooKeeper ran without enforceQuota; `quorate quota` changes them",
            &quotas.filter_map(|node| hard_quota_of(&node.image)).map(String::from).collect(),
        ),
        (
            "these nodes have higher versions, sequence counters or zxids in the cluster than in ZooKeeper; \
             the higher values are kept",
            &plan.raised,
        ),
    ] {
        outcome::list(report, heading, paths);
    }
    plan.warnings().into_iter().for_each(|warning| outcome::warn(report, warning));
}
