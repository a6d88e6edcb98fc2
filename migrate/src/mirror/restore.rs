//! Restores a subtree exactly: with its Stats, sequence counters, kinds and ACLs.

use quorate_backup::Result;
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::id::Zxid;
use quorate_core::operations::bulk::{NodeImage, later, next_version, sequence_of};
use quorate_core::state::State;
use quorate_core::tree::path::{self, is_within};
use quorate_core::tree::znode::Stat;

use super::copy::SYSTEM_ROOT;
use super::exact::{self, Target};
use super::outcome::{self, Action, Copied};
use super::plan::{Nodes, Origin, Planner};
use super::progress::{CopyOptions, Progress, REPAIR_ROUNDS_MAX};
use super::scope::{Scope, ancestors};
use super::{consul_locks, system_nodes};
use crate::loader::{BulkApi, Loader};

/// Writes the subtree at `options.path` from the restored `state` into the cluster, and compares the result.
pub(super) async fn run(
    mut loader: Loader<impl BulkApi>,
    state: State,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let (scope, report) = (Scope::restored(&options.path), progress.report);
    let (ephemerals, persistent): (Vec<_>, Vec<_>) = state
        .scan(&scope.top, None)
        .filter(|node| scope.contains(&node.path))
        .partition(|node| node.kind.is_ephemeral());
    progress.copied.ephemerals = ephemerals.len() as u64;
    let mut source: Nodes = persistent.into_iter().map(|node| (node.path.clone(), node)).collect();
    consul_locks::remove_deleted_keys(&state, &ephemerals, &mut source);
    let above: Vec<NodeImage> = ancestors(&scope.top).filter_map(|path| state.node_image(path)).collect();
    let restore_point = state.zxid();
    warn_of_system_nodes(&state, &scope.top, progress).await;
    drop(state);

    // The deletions are read after the target, so that they cover every node that the target lacks.
    let mut target = read_target(&mut loader, &scope, &source, progress).await?;
    let outermost = target.missing.first().map_or(&scope.top, |(ancestor, _)| ancestor);
    let (deletions, has_forgotten) = loader.deletions(outermost, restore_point).await?;
    let is_missing = |node: &NodeImage| target.missing.iter().any(|(ancestor, _)| *ancestor == node.path);
    source.extend(above.into_iter().filter(is_missing).map(|node| (node.path.clone(), node)));
    for deletion in deletions.into_iter().rev() {
        if let (Some(node), Some(stat)) = (source.get_mut(&deletion.path), deletion.stat) {
            raise_above(node, &stat.into(), Zxid(deletion.zxid));
        }
    }

    for round in 0..REPAIR_ROUNDS_MAX {
        consul_locks::keep_live_locks(&target.nodes, &mut source);
        let plan = planner(&scope, options, &source, &target).plan().await;
        exact::reject(
            report,
            &exact::rejections(&loader, &plan),
            "raise the cluster's limit if a node exceeds it, or use the admin role if permission was denied",
        )?;
        if round == 0 {
            outcome::list(
                report,
                "these nodes cannot be restored, because they conflict with ephemeral nodes in the cluster",
                &plan.blocked,
            );
            if has_forgotten && plan.changes.iter().any(|change| change.action == Action::Create) {
                report.warn(
                    "the cluster no longer retains the full change history since the restore point, so \
                     deleted nodes are recreated with the versions and sequence counters in the backup, \
                     which may be lower than the values that clients last saw",
                );
            }
        }
        if options.dry_run {
            return Ok(Copied::Planned(plan.changes));
        }
        let has_skipped = exact::apply(&mut loader, plan, progress).await?;
        source.retain(|path, _| scope.contains(path));
        target = read_target(&mut loader, &scope, &source, progress).await?;
        // Do not undo what clients have done to the restored nodes, such as taking items from a queue.
        if !has_skipped {
            break;
        }
    }
    let planner = planner(&scope, options, &source, &target);
    let hint = "either clients changed the subtree during the restore, or it contains ephemeral nodes, which a \
         restore never replaces";
    Ok(Copied::Compared(exact::comparison(planner, &planner.plan().await, progress, hint)))
}

/// Warns if restoring the subtree at `top` leaves out quotas or user-created nodes under `/zookeeper`.
async fn warn_of_system_nodes(state: &State, top: &str, progress: &Progress<'_>) {
    let children = async {
        let nodes = state.scan(SYSTEM_ROOT, None).filter(|node| path::parent(&node.path) == SYSTEM_ROOT);
        Some(nodes.map(|node| path::last_name(&node.path).to_owned()).collect())
    };
    system_nodes::warn(progress, top, children).await;
    if is_within(SYSTEM_ROOT, top) && state.scan(QUOTA_ROOT, None).nth(1).is_some() {
        let warning = format!("quotas are not restored; to restore them, pass --subtree {QUOTA_ROOT}");
        progress.report.warn(&warning);
    }
}

/// Reads the target cluster's existing nodes at the paths that the restore covers.
///
/// The ancestors of excluded subtrees (`scope.excluded`) are left out, unless `source` has them too.
/// Otherwise the restore would try to delete those ancestors, and fail because they still have children.
async fn read_target(
    loader: &mut Loader<impl BulkApi>,
    scope: &Scope,
    source: &Nodes,
    progress: &Progress<'_>,
) -> Result<Target> {
    let mut target = exact::read_target(loader, scope, progress).await?;
    for ancestor in scope.excluded.iter().flat_map(|root| ancestors(root)) {
        if !source.contains_key(ancestor) {
            target.nodes.remove(ancestor);
        }
    }
    Ok(target)
}

fn planner<'a>(
    scope: &'a Scope,
    options: &CopyOptions,
    source: &'a Nodes,
    target: &'a Target,
) -> Planner<'a> {
    Planner { scope, origin: Origin::Backup, delete: options.delete, source, target: &target.nodes }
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
