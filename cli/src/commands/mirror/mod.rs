//! `quorate import` and `quorate export`: copy a tree from or to ZooKeeper and verify the copy. `quorate
//! backup restore --subtree` uses the same code to copy from a backup. There are two ways to copy:
//!
//! - An [`exact`] copy uses Quorate's bulk-write API, and keeps all node metadata. [`import`](mod@import)
//!   reads from ZooKeeper, and [`restore`] from a backup. [`scope`] selects the nodes, and [`plan`] computes
//!   the writes.
//! - A [`plain`] copy uses ordinary client requests, and keeps only data and ACLs. [`tree_handle`] gives the
//!   source and the target a common interface, [`preflight`] checks permissions, [`copy`] writes the nodes,
//!   and [`compare`](mod@compare) verifies them.
//!
//! Both use [`follow`] to keep copying while the source changes, [`report`] to print the results, and
//! [`system_nodes`] to warn about nodes under `/zookeeper` that are not copied.

mod backup_tree;
mod compare;
mod copy;
mod exact;
mod follow;
mod import;
#[cfg(test)]
mod memory;
mod plain;
mod plan;
mod preflight;
mod report;
mod restore;
mod scope;
mod system_nodes;
mod tree_handle;
mod zookeeper_source;

use std::cell::Cell;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use quorate_core::error::ErrorKind;
use quorate_core::state::State;
use quorate_proto::v1;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::api::Call;
use crate::bulk::Loader;
use crate::commands::backup::objects::ClusterIds;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::job::Signals;
use crate::output::Output;
use crate::zookeeper::{self, SecurityArguments};
use copy::CopyStats;
use scope::Scope;
use tree_handle::TreeHandle;

/// The maximum number of compare-and-repair rounds while the source keeps changing.
const REPAIR_ROUNDS_MAX: usize = 5;
/// How long a command waits for ZooKeeper to close its session. After that, the session is left to expire.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Import a tree from ZooKeeper.
#[derive(Args, Debug)]
pub struct ImportArguments {
    #[command(subcommand)]
    command: ImportCommand,
}

#[derive(Debug, Subcommand)]
enum ImportCommand {
    /// Import from a running ZooKeeper ensemble. Only differences are written, so rerun it to resume.
    ///
    /// Keeps data, ACLs, Stats, sequence counters and quotas. The cluster's zxid is advanced past
    /// ZooKeeper's, so that zxids keep increasing. Ephemeral nodes are left out, and containers and TTL nodes
    /// become persistent.
    Zookeeper {
        /// ZooKeeper servers, as comma-separated HOST:PORT.
        #[arg(long, alias = "to", value_name = "HOST:PORT")]
        from: String,
        /// Keep copying changes until Ctrl-C, then compare both trees.
        #[arg(long, conflicts_with = "dry_run")]
        follow: bool,
        #[command(flatten)]
        arguments: Box<MirrorArguments>,
    },
    /// Unblock the subtrees of an unfinished import, so that clients can use the partly copied data.
    Release,
}

/// Export a tree to ZooKeeper.
#[derive(Args, Debug)]
pub struct ExportArguments {
    #[command(subcommand)]
    command: ExportCommand,
}

#[derive(Debug, Subcommand)]
enum ExportCommand {
    /// Export data and ACLs to a running ZooKeeper ensemble.
    ///
    /// ZooKeeper's protocol cannot set metadata. Versions, sequence counters, zxids and times start again,
    /// containers and TTL nodes become persistent, and ephemeral nodes and quotas are left out.
    Zookeeper {
        /// ZooKeeper servers, as comma-separated HOST:PORT.
        #[arg(long, alias = "from", value_name = "HOST:PORT")]
        to: String,
        /// Always rejected. Only `import` can keep copying changes with --follow.
        #[arg(long)]
        follow: bool,
        #[command(flatten)]
        arguments: Box<MirrorArguments>,
    },
}

#[derive(Args, Debug)]
struct MirrorArguments {
    /// Copy only this node and its descendants.
    #[arg(long, default_value = "/")]
    path: String,
    /// Delete nodes that the source does not have, except ephemeral nodes and their parents.
    #[arg(long)]
    delete: bool,
    /// List what would be written and what cannot be copied, without writing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    security: SecurityArguments,
}

/// What to copy, and how.
#[derive(Debug)]
struct CopyOptions {
    path: String,
    delete: bool,
    dry_run: bool,
    follow: bool,
}

impl CopyOptions {
    fn new(flag: &str, path: String, delete: bool, dry_run: bool) -> Outcome<CopyOptions> {
        quorate_core::tree::path::validate(&path)
            .map_err(|error| Failure::usage(format!("{flag}: {error}")))?;
        Ok(CopyOptions { path, delete, dry_run, follow: false })
    }
}

/// The progress display of a running copy, and the means to interrupt it.
struct Progress<'a> {
    output: Output,
    bar: &'a ProgressBar,
    copied: &'a mut CopyStats,
    /// The channel through which Ctrl-C stops a `--follow` copy. It is `Some` only after the initial
    /// copy, while the source's changes are being copied.
    following: &'a Cell<Option<oneshot::Sender<()>>>,
}

impl Progress<'_> {
    /// Shows that a new step has begun, and restarts the count of nodes.
    fn begin(&self, step: &str) {
        self.bar.reset();
        self.bar.set_prefix(step.to_owned());
        self.bar.set_message("");
    }

    /// Reports that the initial copy is complete and that changes are now being copied. Returns a
    /// future that resolves when the process is next interrupted, for example by Ctrl-C.
    fn start_following(&self) -> impl Future<Output = ()> + use<> {
        let (stop, stopped) = oneshot::channel();
        self.following.set(Some(stop));
        self.bar.suspend(|| {
            self.output.note("initial copy complete; following changes in ZooKeeper until Ctrl-C")
        });
        async { stopped.await.unwrap_or_default() }
    }
}

impl ImportArguments {
    /// Returns whether the import runs until it is interrupted (`--follow`).
    pub fn follows(&self) -> bool {
        matches!(self.command, ImportCommand::Zookeeper { follow: true, .. })
    }
}

pub async fn import(arguments: ImportArguments, context: &mut Context) -> Outcome {
    let ImportCommand::Zookeeper { from, follow, arguments } = arguments.command else {
        let released = import::release(Loader::connect(context).await?).await?;
        return context.output.show(&serde_json::json!({ "released": released }), |_| {
            match released.is_empty() {
                true => "no import is in progress".into(),
                false => format!("released {}", released.join(", ")),
            }
        });
    };
    let MirrorArguments { path, delete, dry_run, security } = *arguments;
    let options = CopyOptions { follow, ..CopyOptions::new("--path", path, delete, dry_run)? };
    let mut session_task = None;
    let outcome = interruptible(context.output, async |progress| {
        let mut source = connect(&from, &security).await?;
        session_task = source.take_task();
        match exact::connect(context).await? {
            Ok(loader) => import::run(&source, loader, &options, progress).await,
            Err(reason) => {
                let (source, target) =
                    (TreeHandle::zookeeper(source), TreeHandle::quorate(context.session().await?));
                plain::run((&source, &target), Some(reason), &options, progress).await
            }
        }
    })
    .await;
    wait_for_close(session_task).await;
    outcome
}

pub async fn export(arguments: ExportArguments, context: &mut Context) -> Outcome {
    let ExportCommand::Zookeeper { to, follow, arguments } = arguments.command;
    if follow {
        return Err(Failure::usage("--follow is only supported for import"));
    }
    let MirrorArguments { path, delete, dry_run, security } = *arguments;
    let options = CopyOptions::new("--path", path, delete, dry_run)?;
    let mut session_task = None;
    let outcome = interruptible(context.output, async |progress| {
        let source = TreeHandle::quorate(context.session().await?);
        let mut target = connect(&to, &security).await?;
        session_task = target.take_task();
        let target = TreeHandle::zookeeper(target);
        plain::run((&source, &target), None, &options, progress).await
    })
    .await;
    wait_for_close(session_task).await;
    outcome
}

/// Copies the subtree at `path` from `state`, which was restored from a backup, into the running cluster.
/// Ephemeral nodes are left out. `origin` identifies the cluster that the backup was taken from.
pub async fn write_subtree(
    context: &mut Context,
    state: State,
    origin: &ClusterIds,
    path: String,
    delete: bool,
    dry_run: bool,
) -> Outcome {
    let options = CopyOptions::new("--subtree", path, delete, dry_run)?;
    if state.node_image(&options.path).is_none() {
        return Err(Failure::not_found(format!("{} did not exist at the restore point", options.path)));
    }
    warn_if_other_cluster(context, origin).await?;
    if state.is_importing(&options.path) {
        context.output.warn(&format!("{} was still being imported at the restore point", options.path));
    }
    let excluded = Scope::restored(&options.path).excluded;
    if !excluded.is_empty() {
        context.output.warn(&format!(
            "the subtrees {} are left as they are, because restoring them could bring back revoked access; \
             to restore one of them, pass its path to --subtree",
            excluded.join(" and ")
        ));
    }
    interruptible(context.output, async |progress| match exact::connect(context).await? {
        Ok(loader) => restore::run(loader, state, &options, progress).await,
        Err(reason) => {
            let source = TreeHandle::backup(state).without(&excluded);
            let target = TreeHandle::quorate(context.session().await?).without(&excluded);
            plain::run((&source, &target), Some(reason), &options, progress).await
        }
    })
    .await
}

/// Warns if the CLI is connected to a cluster other than `origin`, the one that the backup was taken from.
/// Restoring into another cluster is allowed, but may be a mistake.
async fn warn_if_other_cluster(context: &mut Context, origin: &ClusterIds) -> Outcome {
    let status =
        context.api.cluster(Call::Read, async |client| client.status(v1::StatusRequest {}).await).await;
    let status = match status {
        Ok(status) => status.into_inner(),
        Err(failure) if failure.is(ErrorKind::NoAuth) => {
            context.output.warn(
                "cannot check that the backup belongs to this cluster: reading the cluster id needs the \
                 role reader",
            );
            return Ok(());
        }
        Err(failure) => return Err(failure),
    };
    let target = ClusterIds::new(&status.cluster_id, &status.unique_id);
    if let Some((origin, target)) = origin.difference(&target) {
        context.output.warn(&format!(
            "restoring into another cluster: the backup is of cluster {origin}, but the endpoints belong to \
             cluster {target}"
        ));
    }
    Ok(())
}

async fn connect(servers: &str, security: &SecurityArguments) -> Outcome<zookeeper::Client> {
    let connected = zookeeper::Client::connect(servers, security.load()?).await;
    connected
        .map_err(|error| Failure::unavailable(format!("cannot connect to ZooKeeper at {servers}: {error}")))
}

/// Waits until the task of a dropped ZooKeeper client has closed its session.
async fn wait_for_close(session_task: Option<JoinHandle<()>>) {
    if let Some(task) = session_task {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, task).await; // an unclosed session expires
    }
}

/// Runs a copy, and shows its progress.
///
/// With `--follow`, the first signal after the initial copy stops copying changes and starts the comparison.
/// A signal at any other time aborts the command and reports its progress.
async fn interruptible(output: Output, copy: impl AsyncFnOnce(&mut Progress<'_>) -> Outcome) -> Outcome {
    let mut signals = Signals::new()?;
    let bar = output.progress("{spinner} {prefix}  {pos} nodes  {per_sec}  {elapsed}  {msg}");
    let mut copied = CopyStats::default();
    let following = Cell::<Option<oneshot::Sender<()>>>::new(None);
    let aborted = async {
        loop {
            signals.next().await;
            let Some(stop) = following.take() else { return };
            bar.suspend(|| {
                output.note(
                    "stopping: finishing the copy and comparing the trees; press Ctrl-C again to abort",
                );
            });
            // Ignore a failed send: the loop that copies changes has then already exited with an error.
            let _ = stop.send(());
        }
    };
    let mut progress = Progress { output, bar: &bar, copied: &mut copied, following: &following };
    let outcome = tokio::select! {
        outcome = Box::pin(copy(&mut progress)) => Some(outcome),
        () = aborted => None,
    };
    bar.finish_and_clear();
    outcome.unwrap_or_else(|| {
        output.note(&format!("aborted before the copy was compared with the source: {}", copied.summary()));
        output.note("the copy may be incomplete; run the command again to resume");
        Err(Failure::Silent(130))
    })
}
