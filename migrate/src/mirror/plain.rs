//! Copies data and ACLs with ordinary writes. Exports work this way, and so do imports and restores when an
//! [exact] copy is not possible.

use quorate_backup::Result;
use quorate_core::cluster::version::{ClusterVersion, NEWEST_VERSION};
use quorate_core::tree::path::parent;

use super::exact::{self, Unsupported};
use super::outcome::{self, Copied, Summary};
use super::preflight::Preflight;
use super::progress::{CopyOptions, Progress, REPAIR_ROUNDS_MAX};
use super::scope::ancestors;
use super::tree_handle::TreeHandle;
use super::{compare, copy, follow, system_nodes};

/// The warning that is printed when a copy cannot preserve node metadata.
const LOST: &str = "only data and ACLs are copied. Versions, sequence counters, zxids and timestamps are \
                    reset, containers and TTL nodes become persistent, and ephemeral nodes and quotas \
                    are left out. Programs that rely on versions, sequential names or fencing tokens can \
                    lose data";

/// Copies the data and ACLs of the source tree to the target, and then compares the two trees. With
/// `--follow`, keeps copying changes until interrupted.
///
/// Node metadata is not copied, and a warning gives `reason` as the cause. `reason` is `None` for an export
/// to ZooKeeper, whose protocol cannot set metadata.
pub(super) async fn run(
    (source, target): (&TreeHandle<'_>, &TreeHandle<'_>),
    reason: Option<Unsupported>,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let (path, delete, report) = (options.path.as_str(), options.delete, progress.report);
    report.warn(&match reason {
        Some(reason) => format!("{reason}; {LOST}"),
        None => format!("ZooKeeper's protocol cannot set metadata, so {LOST}"),
    });
    // Set the watch before reading, so that no change is missed.
    let changes = if options.follow { Some(source.changes(path).await?) } else { None };
    progress.report.begin("checking");
    let mut preflight = Preflight::read(source, target, options).await?;
    if let Some(client) = target.session() {
        let is_old = reason == Some(Unsupported::ClusterVersion);
        let rejections =
            preflight.rejections(&client, if is_old { ClusterVersion(2) } else { NEWEST_VERSION }).await?;
        let hint = "nothing was written; to copy nodes regardless of their ACLs, use the admin role and \
                    cluster version 3 or later";
        exact::reject(report, &rejections, hint)?;
    }
    let is_numbered = |path: &&String| path.bytes().rev().take_while(u8::is_ascii_digit).count() >= 10;
    let mut queues: Vec<String> =
        preflight.source.keys().filter(is_numbered).map(|path| parent(path).into()).collect();
    queues.sort();
    queues.dedup();
    outcome::list(
        report,
        "sequence counters are not copied, so new sequential children of these nodes may collide \
             with the names of copied children",
        &queues,
    );
    system_nodes::warn(progress, path, source.children(copy::SYSTEM_ROOT)).await;
    outcome::list(report, outcome::PLACEHOLDERS, &preflight.placeholders);
    if options.dry_run {
        return Ok(Copied::Planned(preflight.changes));
    }
    let missing: Vec<_> = ancestors(path).filter_map(|path| preflight.source.remove_entry(path)).collect();
    drop(preflight);

    progress.report.begin("copying");
    let copied = async {
        for (path, node) in &missing {
            target.create(path, node).await?;
        }
        copy::tree(source, target, path, delete, &mut progress.copied, report).await
    };
    if let Err(failure) = copied.await {
        report.warn(&format!("the copy stopped halfway and is incomplete: {}", progress.copied.summary()));
        return Err(failure);
    }
    if let Some(mut changes) = changes {
        let stopped = progress.start_following();
        follow::run(
            source,
            target,
            (path, delete),
            async || changes.changed().await,
            stopped,
            &mut progress.copied,
            report,
        )
        .await?;
        system_nodes::warn(progress, path, source.children(copy::SYSTEM_ROOT)).await;
    }
    progress.report.begin("comparing");
    let mut comparison = compare::compare(source, target, path).await?;
    for _ in 0..REPAIR_ROUNDS_MAX {
        if comparison.is_equal(delete) {
            break;
        }
        for path in comparison.differing(delete) {
            copy::node(source, target, &path, delete, &mut progress.copied).await?;
        }
        comparison = compare::compare(source, target, path).await?;
    }
    let kept =
        if delete { "; ephemeral nodes in the target and their parents are never deleted" } else { "" };
    Ok(Copied::Compared(Summary {
        path: path.to_owned(),
        nodes: comparison.nodes(),
        copied: progress.copied,
        digest_source: comparison.digest_source(),
        digest_target: comparison.digest_target(delete),
        equal: comparison.is_equal(delete),
        differing: comparison.differing(delete),
        hint: format!("stop all writes to the source, then run the command again{kept}"),
        ..Summary::default()
    }))
}
