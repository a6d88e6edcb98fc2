//! Connects the copy of a subtree, [`quorate_subtree`], to what the command-line tool can reach, and reports on it.
//!
//! - A cluster is a [`Connection`]: an admin's [`bulk`] requests, which keep all metadata, or any other caller's
//!   [`session`]. [`history`] keeps an admin's copy from lowering the counters of deleted nodes.
//! - An ensemble is a [`zookeeper_source`] or a [`zookeeper_target`]. A file or a snapshot is a [`Location`].
//! - A [`job`] checks, writes and verifies a copy. An [`import`](mod@import) from ZooKeeper does so too, and can
//!   also [`follow`] its source.
//! - [`outcome`] reports the results, and [`system_nodes`] warns about nodes under `/zookeeper` that are not copied.

mod bulk;
mod connection;
mod follow;
mod history;
mod import;
mod job;
mod location;
mod outcome;
mod progress;
mod quotas;
mod session;
mod system_nodes;
mod zookeeper_source;
mod zookeeper_target;

use std::fs::File;

use futures_util::TryStreamExt;
use quorate::admin::Admin;
use quorate_core::access::roles;
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::state::State;
use quorate_core::tree::path::{self, is_within};
use quorate_subtree::file::SubtreeFile;
use quorate_subtree::{Origin, SYSTEM_ROOT, Scope, StateTree, Tree, Walk, WithoutSessionKeys, is_user_path};

use crate::zookeeper::{self, KEEPER_ROOT, has_keeper_nodes};
pub use connection::Connection;
pub use import::release;
use job::Job;
pub use location::{Location, export_file, open_file};
pub use outcome::{Copied, CopyStats, Summary};
pub use progress::{CopyOptions, Following, Progress, RESUME_HINT};
use session::Session;
use zookeeper_source::failure;
use zookeeper_target::Ensemble;

use crate::{Error, Result};

const COUNTERS_LOST: &str = "versions, sequence counters, zxids and timestamps of new nodes start again, and quotas \
                             are left out. Programs that rely on versions, sequential names or fencing tokens can \
                             lose data";
const NEEDS_ADMIN: &str = "an exact copy (with node metadata) needs the role admin";
const KINDS_LOST: &str = "containers and TTL nodes cannot be recognized, and become persistent";

/// Copies a subtree from a running ensemble. `admin` has the credentials with which `target` was opened.
pub async fn import(
    source: &zookeeper::Client,
    target: &Connection,
    admin: &Admin,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let (top, is_exact) = (options.path.as_str(), target.bulk().is_some());
    check_top(&Walk(Ensemble(source, top)), top, is_exact).await?;
    if !is_exact && !options.force && !options.dry_run {
        return Err(Error::conflict(format!("{NEEDS_ADMIN}; without it, {COUNTERS_LOST}"))
            .with_hint("nothing was written; if this is intended, pass --force"));
    }
    let is_keeper = source.is_keeper().await.map_err(|error| failure(&error, "/"))?;
    let mut scope = if is_exact { Scope::with_quotas(top) } else { Scope::subtree(top) };
    scope.excluded = Scope::without_access(top).excluded;
    if (top == "/" || is_within(top, KEEPER_ROOT))
        && source.children(KEEPER_ROOT).await.is_ok_and(|names| has_keeper_nodes(&names))
    {
        let skipped =
            format!("{KEEPER_ROOT} is not copied: it announces features that only ClickHouse Keeper has");
        if top != "/" {
            return Err(Error::usage(skipped));
        }
        progress.report.note(&skipped);
        scope.excluded.push(KEEPER_ROOT);
    }
    warn_of_counters(target, progress);
    if is_keeper && is_exact {
        progress.report.note(
            "ClickHouse Keeper does not show sequence counters, so each continues from its node's \
             cversion: numbers may be skipped, but none is repeated",
        );
    }
    let mut copied = import::run(source, target, admin, scope, options, progress).await?;
    if let Copied::Compared(summary) = &mut copied {
        summary.equal &= !(is_keeper && is_exact);
    }
    Ok(copied)
}

/// Copies the data and ACLs of a subtree to a running ensemble.
pub async fn export(
    source: quorate::Client,
    target: &zookeeper::Client,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let (source, top) = (WithoutSessionKeys(Walk(Session::new(source, None).await?)), &options.path);
    check_top(&source, top, false).await?;
    progress.report.note(&format!(
        "ZooKeeper's protocol cannot set metadata, so containers and TTL nodes become persistent, {COUNTERS_LOST}"
    ));
    warn_of_left_out(&source, top, progress).await;
    let (writer, tree) = (Ensemble(target, top), Walk(Ensemble(target, top)));
    let job = Job {
        source: &source,
        target: &tree,
        writer: &writer,
        bulk: None,
        origin: Origin::Quorate,
        restore_point: None,
        is_source_live: true,
    };
    job.run(options, progress).await
}

/// Copies a subtree from `state`, which was restored from a backup.
pub async fn restore(
    state: State,
    target: &Connection,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let top = &options.path;
    if state.node_image(top).is_none() {
        return Err(Error::not_found(format!("{top} did not exist at the restore point")));
    }
    if state.is_importing(top) {
        progress.report.warn(&format!("{top} was still being imported at the restore point"));
    }
    if is_within(SYSTEM_ROOT, top) && state.scan(QUOTA_ROOT, None).nth(1).is_some() {
        progress
            .report
            .warn(&format!("quotas are not restored; to restore them, pass --subtree {QUOTA_ROOT}"));
    }
    let (restore_point, source) = (Some(state.zxid()), WithoutSessionKeys(StateTree::new(state)));
    check_top(&source, top, target.bulk().is_some()).await?;
    warn_of_counters(target, progress);
    warn_of_left_out(&source, top, progress).await;
    Job { restore_point, ..Job::new(&source, target) }.run(options, progress).await
}

/// Copies a file, whose root must be at `options.path`.
pub async fn import_file(
    source: &SubtreeFile<File>,
    target: &Connection,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    check_reserved(&options.path, target.bulk().is_some())?;
    if source.has_counters() && target.bulk().is_none() {
        progress.report.note(&format!("{NEEDS_ADMIN}; {COUNTERS_LOST}"));
    }
    if !source.has_kinds() {
        progress.report.note(&format!("in this file, {KINDS_LOST}"));
    }
    Job { origin: Origin::File, ..Job::new(source, target) }.run(options, progress).await
}

/// Copies a subtree to `options.path`, which must not overlap it.
pub async fn copy(
    source: &Location,
    target: &Connection,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let (whole, from): (&dyn Tree<Error>, _) = match source {
        Location::File(file) => return import_file(file, target, options, progress).await,
        Location::Cluster(cluster, from) => (cluster.tree(), from),
        Location::Snapshot(state, from) => (&**state, from),
    };
    check_top(whole, from, target.bulk().is_some()).await?;
    check_reserved(&options.path, target.bulk().is_some())?;
    if from != &options.path && roles::admin_only_below(from).next().is_some() {
        return Err(Error::usage(format!(
            "cannot copy {from} to another path: it contains the cluster's own nodes"
        )));
    }
    if let Location::Cluster(Connection::Plain(..), _) = source {
        progress.report.note(&format!("{NEEDS_ADMIN}; {KINDS_LOST}"));
    }
    warn_of_left_out(whole, from, progress).await;
    let (tree, is_source_live) = (source.at(&options.path), matches!(source, Location::Cluster(..)));
    Job { is_source_live, ..Job::new(&*tree, target) }.run(options, progress).await
}

fn warn_of_counters(target: &Connection, progress: &Progress<'_>) {
    if let Connection::Plain(_) = target {
        progress.report.warn(&format!("{NEEDS_ADMIN}; {COUNTERS_LOST}"));
    }
}

/// Warns of the subtrees within `top` that a copy leaves out.
async fn warn_of_left_out(source: &dyn Tree<Error>, top: &str, progress: &Progress<'_>) {
    let excluded = Scope::without_access(top).excluded;
    if !excluded.is_empty() {
        progress.report.warn(&format!(
            "the subtrees {} are left as they are, because they hold secrets and could bring back revoked access; \
             to copy one of them, name its own path",
            excluded.join(" and ")
        ));
    }
    if roles::is_admin_only(top) {
        progress
            .report
            .warn(&format!("{top} defines access, so the copy can bring back access that was revoked"));
    }
    let children = async {
        let nodes: Vec<_> = source.scan(SYSTEM_ROOT).try_collect().await.ok()?;
        let children = nodes.iter().filter(|node| path::parent(node.path()) == SYSTEM_ROOT);
        let names = children.map(|node| path::last_name(node.path()).to_owned());
        nodes.first().is_none_or(|root| !root.is_denied).then(|| names.collect())
    };
    system_nodes::warn(progress, top, children).await;
}

/// Fails if a copy would skip `top`, the node that it was asked for: the two trees would then compare as equal.
async fn check_top(source: &dyn Tree<Error>, top: &str, copies_quotas: bool) -> Result {
    match source.node(top).await? {
        None => Err(Error::not_found(format!("{top} does not exist in the source"))),
        Some(node) if node.image.kind.is_ephemeral() => Err(Error::usage(format!(
            "cannot copy {top}: it is an ephemeral node, which belongs to its session"
        ))),
        Some(_) => check_reserved(top, copies_quotas),
    }
}

fn check_reserved(top: &str, copies_quotas: bool) -> Result {
    let reason = match () {
        () if is_user_path(top) => return Ok(()),
        () if !is_within(top, QUOTA_ROOT) => "the path /zookeeper is reserved",
        () if copies_quotas => return Ok(()),
        () => "only an import or a restore with the role admin copies quotas",
    };
    Err(Error::usage(format!("cannot copy {top}: {reason}")))
}
