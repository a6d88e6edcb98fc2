//! The shared steps of an exact copy, which preserves node metadata as well as data and ACLs. The steps are
//! to read the target, apply a [`Plan`] with bulk writes, and report any remaining differences.

use quorate_backup::{Error, Report, Result};
use quorate_core::error::Error as Rejection;
use quorate_core::operations::bulk::BulkOperation;
use quorate_core::tree::path::is_within;
use xxhash_rust::xxh3::Xxh3;

use super::copy::is_user_path;
use super::outcome::{self, Summary};
use super::plan::{Nodes, Origin, Plan, Planner};
use super::progress::Progress;
use super::scope::{Scope, ancestors};
use crate::loader::{BulkApi, Loader, Scan};

/// Why an exact copy is not possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("an exact copy (with node metadata) needs cluster version 3: run `quorate cluster upgrade`")]
    ClusterVersion,
    #[error("an exact copy (with node metadata) needs the role admin")]
    Role,
}

/// The part of a cluster that a copy writes to.
#[derive(Debug, Default)]
pub(super) struct Target {
    /// The cluster's existing nodes at the paths that the copy covers.
    pub nodes: Nodes,
    /// The ancestors of the copied subtrees that the target lacks. Each pair is (path of the missing
    /// ancestor, path of the copied subtree below it).
    pub missing: Vec<(String, String)>,
}

/// Reads the target cluster's existing nodes at the paths that the copy covers (`scope`), and records which
/// of their ancestors are missing.
pub(super) async fn read_target(
    loader: &mut Loader<impl BulkApi>,
    scope: &Scope,
    progress: &Progress<'_>,
) -> Result<Target> {
    progress.report.begin("reading the cluster");
    let mut target = Target::default();
    for root in scope.roots() {
        for ancestor in ancestors(root) {
            if loader.node(ancestor).await?.is_none() {
                target.missing.push((ancestor.to_owned(), root.to_owned()));
            }
        }
        let mut scan = Scan::new(root);
        while let Some(node) = loader.next_node(&mut scan).await? {
            progress.report.advance(1);
            if scope.contains(&node.path) {
                target.nodes.insert(node.path.clone(), node);
            }
        }
    }
    Ok(target)
}

/// Returns an error for each operation in `plan` that the cluster would reject. Each error names the node's
/// path.
pub(super) fn rejections(loader: &Loader<impl BulkApi>, plan: &Plan) -> Vec<Rejection> {
    let check = |operation: &BulkOperation| match operation {
        BulkOperation::Put { node, .. } => loader.check(node),
        other => loader.check_access(other.path()),
    };
    plan.operations.iter().filter_map(|operation| check(operation).err()).collect()
}

/// Reports `problems`, the reasons why some nodes cannot be copied, and fails with the first of them. Does
/// nothing if there are none.
pub(super) fn reject(report: &dyn Report, problems: &[Rejection], hint: &str) -> Result {
    let Some(first) = problems.first() else { return Ok(()) };
    let details: Vec<String> = problems.iter().map(|problem| problem.detail.clone()).collect();
    outcome::list(report, "these nodes cannot be copied", &details);
    let detail = format!("cannot copy {}", first.detail);
    Err(Error::rejected(first.kind, detail).with_hint(hint))
}

/// Applies the operations of `plan`. Returns whether the cluster skipped any, because the tree had changed.
pub(super) async fn apply(
    loader: &mut Loader<impl BulkApi>,
    plan: Plan,
    progress: &mut Progress<'_>,
) -> Result<bool> {
    let (total, mut pushed) = (plan.operations.len(), 0_usize);
    progress.report.begin(&format!("writing {total} nodes"));
    let written = async {
        for operation in plan.operations {
            loader.push(operation).await?;
            pushed += 1;
            progress.report.advance(1);
        }
        loader.flush().await
    };
    if let Err(failure) = written.await {
        let done = pushed.saturating_sub(loader.queued());
        let warning =
            format!("the copy stopped after {done} of {total} writes; run the command again to resume");
        progress.report.warn(&warning);
        return Err(failure);
    }
    progress.copied.count(&plan.changes);
    Ok(!loader.take_skipped().is_empty())
}

/// Builds the report of a finished copy. `plan` was computed after the copy, so it lists the remaining
/// differences between the source and the target.
pub(super) fn comparison(planner: Planner<'_>, plan: &Plan, progress: &Progress<'_>, hint: &str) -> Summary {
    let top = &planner.scope.top;
    let paths: Vec<&String> =
        planner.source.keys().filter(|path| is_user_path(path) && is_within(path, top)).collect();
    // A restore is expected to raise the versions of the nodes that it changes. An import is not.
    let is_import = matches!(planner.origin, Origin::ZooKeeper(_));
    let differing = plan.differing();
    Summary {
        path: top.clone(),
        nodes: paths.len() as u64,
        copied: progress.copied,
        digest_source: digest(planner.source, &paths, is_import),
        digest_target: digest(planner.target, &paths, is_import),
        equal: differing.is_empty() && (plan.raised.is_empty() || !is_import),
        differing,
        with_metadata: true,
        hint: hint.into(),
        raised: plan.raised.len() as u64,
    }
}

/// Hashes the paths, data and ACLs of the nodes at `paths`. If `with_stats` is set, the hash also covers each
/// node's `czxid`, `mzxid`, `ctime`, `mtime`, `version` and `aversion`.
fn digest(nodes: &Nodes, paths: &[&String], with_stats: bool) -> String {
    let mut digest = Xxh3::new();
    let mut put = |bytes: &[u8]| {
        digest.update(&(bytes.len() as u64).to_be_bytes());
        digest.update(bytes);
    };
    for node in paths.iter().filter_map(|path| nodes.get(*path)) {
        put(node.path.as_bytes());
        put(node.data.as_deref().unwrap_or_default());
        for entry in &node.acl {
            put(&[entry.permissions.0]);
            put(entry.scheme.as_bytes());
            put(entry.id.as_bytes());
        }
        if with_stats {
            put([node.czxid.0, node.mzxid.0].map(u64::to_be_bytes).as_flattened());
            let others = [node.ctime.0, node.mtime.0, node.version.into(), node.aversion.into()];
            put(others.map(i64::to_be_bytes).as_flattened());
        }
    }
    format!("{:032x}", digest.digest128())
}
