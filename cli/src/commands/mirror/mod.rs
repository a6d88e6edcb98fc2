//! `quorate import`, `quorate export` and `quorate backup restore --subtree`: copy a tree, and verify the copy.
//! [`quorate_migrate::mirror`] does the work.

mod security;
mod show;

use clap::{Args, Subcommand};
use quorate::admin::Admin;
use quorate_backup::Report;
use quorate_backup::objects::ClusterIds;
use quorate_core::error::ErrorKind;
use quorate_core::state::State;
use quorate_migrate::Loader;
use quorate_migrate::mirror::{self, Copied, CopyOptions, Destination, Following, Progress};

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::job::Signals;
use crate::output::Output;
use crate::reporter::Reporter;
use security::SecurityArguments;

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

impl ImportArguments {
    /// Returns whether the import runs until it is interrupted (`--follow`).
    pub fn follows(&self) -> bool {
        matches!(self.command, ImportCommand::Zookeeper { follow: true, .. })
    }
}

pub async fn import(arguments: ImportArguments, context: &mut Context) -> Outcome {
    let ImportCommand::Zookeeper { from, follow, arguments } = arguments.command else {
        let released = mirror::release(Loader::connect(context.api.admin.duplicate()).await?).await?;
        return context.output.show(&serde_json::json!({ "released": released }), |_| {
            match released.is_empty() {
                true => "no import is in progress".into(),
                false => format!("released {}", released.join(", ")),
            }
        });
    };
    let MirrorArguments { path, delete, dry_run, security } = *arguments;
    let options = CopyOptions { follow, ..options("--path", path, delete, dry_run)? };
    let source = security.connect(&from).await?;
    let outcome = run(context.output, &options, async |progress| {
        Ok(mirror::import(&source, destination(context).await?, &options, progress).await?)
    })
    .await;
    source.close().await;
    outcome
}

pub async fn export(arguments: ExportArguments, context: &mut Context) -> Outcome {
    let ExportCommand::Zookeeper { to, follow, arguments } = arguments.command;
    if follow {
        return Err(Failure::usage("--follow is only supported for import"));
    }
    let MirrorArguments { path, delete, dry_run, security } = *arguments;
    let options = options("--path", path, delete, dry_run)?;
    let (source, target) = (context.session().await?, security.connect(&to).await?);
    let outcome = run(context.output, &options, async |progress| {
        Ok(mirror::export(source, &target, &options, progress).await?)
    })
    .await;
    target.close().await;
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
    let options = options("--subtree", path, delete, dry_run)?;
    warn_if_other_cluster(context, origin).await?;
    run(context.output, &options, async |progress| {
        Ok(mirror::restore(state, destination(context).await?, &options, progress).await?)
    })
    .await
}

/// Warns if the CLI is connected to a cluster other than `origin`, the one that the backup was taken from.
/// Restoring into another cluster is allowed, but may be a mistake.
async fn warn_if_other_cluster(context: &mut Context, origin: &ClusterIds) -> Outcome {
    let status = match context.api.admin.status().await.map_err(Failure::from) {
        Ok(status) => status,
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

fn options(flag: &str, path: String, delete: bool, dry_run: bool) -> Outcome<CopyOptions> {
    quorate_core::tree::path::validate(&path).map_err(|error| Failure::usage(format!("{flag}: {error}")))?;
    Ok(CopyOptions { path, delete, dry_run, follow: false })
}

async fn destination(context: &mut Context) -> Outcome<Destination<Admin>> {
    Destination::connect(context.api.admin.duplicate(), context.session()).await
}

/// Runs a copy, and shows its progress and its result.
///
/// With `--follow`, the first signal after the initial copy stops copying changes and starts the comparison.
/// A signal at any other time aborts the command and reports its progress.
async fn run(
    output: Output,
    options: &CopyOptions,
    copy: impl AsyncFnOnce(&mut Progress<'_>) -> Outcome<Copied>,
) -> Outcome {
    let mut signals = Signals::new()?;
    let reporter = Reporter::new(output, "{spinner} {prefix}  {pos} nodes  {per_sec}  {elapsed}  {msg}");
    let following = Following::default();
    let aborted = async {
        signals.next().await;
        if following.stop() {
            reporter
                .note("stopping: finishing the copy and comparing the trees; press Ctrl-C again to abort");
            signals.next().await;
        }
    };
    let mut progress = Progress::new(&reporter, &following);
    let copied = tokio::select! {
        copied = Box::pin(copy(&mut progress)) => Some(copied?),
        () = aborted => None,
    };
    reporter.finish();
    match copied {
        Some(Copied::Planned(changes)) => show::dry_run(&output, &options.path, &changes),
        Some(Copied::Compared(summary)) => show::summary(&output, summary),
        None => {
            let counts = progress.copied.summary();
            output.note(&format!("aborted before the copy was compared with the source: {counts}"));
            output.note("the copy may be incomplete; run the command again to resume");
            Err(Failure::Silent(130))
        }
    }
}
