//! `quorate import` and `quorate export`: copy a tree from or to ZooKeeper and verify the copy. `quorate
//! backup restore --subtree` uses the same code to copy from a backup.
//!
//! - [`tree_handle`] abstracts over the source and target trees, and [`copy`] copies one to the other.
//! - [`compare`](mod@compare) compares the trees by hashing every node.
//! - [`follow`] keeps copying while the source changes.
//!
//! Data and ACLs are copied. Ephemeral nodes, versions, sequence counters and `/zookeeper` are not.

mod backup_tree;
mod compare;
mod copy;
mod follow;
#[cfg(test)]
mod memory;
mod tree_handle;

use std::cell::Cell;

use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use quorate_core::state::State;
use serde::Serialize;
use tokio::sync::oneshot;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::job::Signals;
use crate::values::AuthArgument;
use copy::CopyStats;
use tree_handle::TreeHandle;

/// The maximum number of compare-and-repair rounds while the source keeps changing.
const REPAIR_ROUNDS_MAX: usize = 5;

/// Import a tree from ZooKeeper.
#[derive(Args, Debug)]
pub struct ImportArguments {
    #[command(subcommand)]
    from: ImportFrom,
}

#[derive(Debug, Subcommand)]
enum ImportFrom {
    /// Import from a running ZooKeeper ensemble. Only differences are written, so rerun it to resume.
    Zookeeper(MirrorArguments),
}

/// Export a tree to ZooKeeper.
#[derive(Args, Debug)]
pub struct ExportArguments {
    #[command(subcommand)]
    to: ExportTo,
}

#[derive(Debug, Subcommand)]
enum ExportTo {
    /// Export to a running ZooKeeper ensemble.
    Zookeeper(MirrorArguments),
}

#[derive(Args, Debug)]
struct MirrorArguments {
    /// ZooKeeper servers, as comma-separated HOST:PORT. Use --from to import and --to to export.
    #[arg(long, visible_alias = "to", value_name = "HOST:PORT")]
    from: String,
    /// Copy only this node and its descendants.
    #[arg(long, default_value = "/")]
    path: String,
    /// Delete nodes that the source does not have, except ephemeral nodes and their parents.
    #[arg(long)]
    delete: bool,
    /// Keep copying changes until Ctrl-C, then compare both trees. Import only.
    #[arg(long)]
    follow: bool,
    /// Authenticate to ZooKeeper with this credential.
    #[arg(long, value_name = "SCHEME:CREDENTIAL")]
    zookeeper_auth: Vec<AuthArgument>,
}

#[derive(Debug, Serialize)]
struct MirrorJson {
    path: String,
    nodes: u64,
    #[serde(flatten)]
    copied: CopyStats,
    digest_source: String,
    digest_target: String,
    equal: bool,
    differing: Vec<String>,
}

impl ImportArguments {
    /// Returns whether the import runs until it is interrupted (`--follow`).
    pub fn follows(&self) -> bool {
        let ImportFrom::Zookeeper(arguments) = &self.from;
        arguments.follow
    }
}

pub async fn import(arguments: ImportArguments, context: &mut Context) -> Outcome {
    let ImportFrom::Zookeeper(arguments) = arguments.from;
    let mut signals = Signals::new()?;
    let sides = async {
        let source = TreeHandle::zookeeper(&arguments.from, &arguments.zookeeper_auth).await?;
        Ok((source, TreeHandle::quorate(context.session().await?)))
    };
    let (source, target) = unless_stopped(&mut signals, sides).await?;
    mirror(context, (&source, &target), &arguments, &mut signals).await
}

pub async fn export(arguments: ExportArguments, context: &mut Context) -> Outcome {
    let ExportTo::Zookeeper(arguments) = arguments.to;
    if arguments.follow {
        return Err(Failure::usage("--follow is only supported for import"));
    }
    let mut signals = Signals::new()?;
    let sides = async {
        let source = TreeHandle::quorate(context.session().await?);
        Ok((source, TreeHandle::zookeeper(&arguments.from, &arguments.zookeeper_auth).await?))
    };
    let (source, target) = unless_stopped(&mut signals, sides).await?;
    mirror(context, (&source, &target), &arguments, &mut signals).await
}

/// Copies the subtree at `path` from a restored state into the cluster, except ephemeral nodes.
pub async fn write_subtree(context: &mut Context, state: State, path: String, delete: bool) -> Outcome {
    let mut signals = Signals::new()?;
    let source = TreeHandle::backup(state);
    if source.read(&path).await?.is_none() {
        return Err(Failure::not_found(format!("{path} did not exist at the restore point")));
    }
    let target = TreeHandle::quorate(context.session().await?);
    let (from, zookeeper_auth) = (String::new(), Vec::new());
    let arguments = MirrorArguments { from, path, delete, follow: false, zookeeper_auth };
    mirror(context, (&source, &target), &arguments, &mut signals).await
}

async fn unless_stopped<T>(signals: &mut Signals, work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    tokio::select! {
        done = work => done,
        _ = signals.next() => Err(Failure::Silent(130)),
    }
}

/// Copies the tree, follows changes if requested, and compares the result.
///
/// With `--follow`, the first signal after the initial copy stops copying changes and starts the comparison.
/// A signal at any other time aborts the command and reports its progress.
async fn mirror(
    context: &Context,
    sides: (&TreeHandle, &TreeHandle),
    arguments: &MirrorArguments,
    signals: &mut Signals,
) -> Outcome {
    let bar = context.output.progress("{spinner} copying  {pos} nodes  {per_sec}  {elapsed}  {msg}");
    let mut copied = CopyStats::default();
    let following = Cell::<Option<oneshot::Sender<()>>>::new(None);
    let ended = async {
        loop {
            signals.next().await;
            let Some(stop) = following.take() else { return };
            bar.suspend(|| {
                context.output.note(
                    "stopping: finishing the copy and comparing the trees; press Ctrl-C again to abort",
                );
            });
            // Ignore a failed send: the loop that copies changes has then already exited with an error.
            let _ = stop.send(());
        }
    };
    tokio::select! {
        outcome = copy_and_compare(context, sides, arguments, &mut copied, &bar, &following) => outcome,
        () = ended => {
            bar.finish_and_clear();
            context.output.note(&format!("aborted before the comparison: {}", copied.summary()));
            context.output.note("run the command again to resume");
            Err(Failure::Silent(130))
        }
    }
}

async fn copy_and_compare(
    context: &Context,
    (source, target): (&TreeHandle, &TreeHandle),
    arguments: &MirrorArguments,
    copied: &mut CopyStats,
    bar: &ProgressBar,
    following: &Cell<Option<oneshot::Sender<()>>>,
) -> Outcome {
    let (path, delete) = (arguments.path.as_str(), arguments.delete);
    quorate_core::path::validate(path).map_err(|error| Failure::usage(format!("--path: {error}")))?;
    // Set the watch before copying, so that no change is missed.
    let changes = if arguments.follow { Some(source.changes(path).await?) } else { None };
    copy::ensure_parents(source, target, path).await?;
    copy::tree(source, target, path, delete, copied, bar).await?;
    if let Some(mut changes) = changes {
        let (stop, stopped) = oneshot::channel();
        following.set(Some(stop));
        bar.suspend(|| context.output.note("initial copy complete; following until Ctrl-C"));
        let changed = async || changes.changed().await;
        let stopped = async { stopped.await.unwrap_or_default() };
        follow::run(source, target, (path, delete), changed, stopped, copied, bar).await?;
    }
    let mut comparison = compare::compare(source, target, path).await?;
    for _ in 0..REPAIR_ROUNDS_MAX {
        if comparison.is_equal(delete) {
            break;
        }
        for path in comparison.differing(delete) {
            copy::node(source, target, &path, delete, copied).await?;
        }
        comparison = compare::compare(source, target, path).await?;
    }
    bar.finish_and_clear();
    let document = MirrorJson {
        path: path.to_owned(),
        nodes: comparison.nodes(),
        digest_source: comparison.digest_source(),
        digest_target: comparison.digest_target(delete),
        equal: comparison.is_equal(delete),
        differing: comparison.differing(delete).into_iter().take(20).collect(),
        copied: *copied,
    };
    context.output.show(&document, |style| {
        let verdict = if document.equal { "equal" } else { "NOT EQUAL" };
        format!(
            "{} nodes: {}, {} ephemeral nodes skipped\n{verdict}  {}",
            document.nodes,
            document.copied.summary(),
            document.copied.ephemerals,
            style.dim(&format!("digest {} and {}", document.digest_source, document.digest_target)),
        )
    })?;
    if document.equal {
        return Ok(());
    }
    let first = document.differing.first().map(String::as_str).unwrap_or_default();
    let failure = Failure::conflict(format!("the trees still differ, for example at {first}"));
    let hint = "stop all writes to the source, then run the command again";
    let kept =
        if delete { "; ephemeral nodes in the target and their parents are never deleted" } else { "" };
    Err(failure.with_hint(format!("{hint}{kept}")))
}
