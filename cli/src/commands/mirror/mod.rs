//! `quorate import`, `quorate export` and `quorate backup restore --subtree`: copy a tree, and verify the copy.
//! [`quorate_migrate::mirror`] does the work.

pub mod cp;
pub mod diff;
pub mod place;
mod security;
mod show;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_backup::Report;
use quorate_backup::destination::Destination;
use quorate_backup::objects::ClusterIds;
use quorate_core::error::ErrorKind;
use quorate_core::state::State;
use quorate_migrate::Loader;
use quorate_migrate::mirror::{self, Copied, CopyOptions, Following, Progress};
use quorate_subtree::file::ExportOptions;

use crate::context::Context;
use crate::failure::{CONFLICT, Failure, Outcome};
use crate::job::Signals;
use crate::output::Output;
use crate::reporter::Reporter;
use place::connect;
use security::SecurityArguments;

const PROGRESS_TEMPLATE: &str = "{spinner} {prefix}  {pos} nodes  {per_sec}  {elapsed}  {msg}";

/// Import a tree from a file or from ZooKeeper.
#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Import a file from `export file` or the console. Only differences are written, so rerun it to resume.
    ///
    /// The whole file and every permission are checked first. Ephemeral nodes and held locks are left alone.
    File {
        /// Path of the file, or - for standard input.
        file: PathBuf,
        /// The node that becomes the file's root.
        #[arg(long)]
        path: String,
        /// Delete nodes that the file does not have, except ephemeral nodes and their parents.
        #[arg(long)]
        delete: bool,
        /// Create missing ancestors.
        #[arg(short, long)]
        parents: bool,
        /// List what would be written and what cannot be copied, without writing anything.
        #[arg(long)]
        dry_run: bool,
        /// Copy although that opens nodes to more clients, reorders a queue, exceeds a quota, or deletes roles or links.
        #[arg(long)]
        force: bool,
    },
    /// Import from a running ZooKeeper ensemble. Only differences are written, so rerun it to resume.
    ///
    /// Keeps data, ACLs, Stats, sequence counters and quotas. The cluster's zxid is advanced past
    /// ZooKeeper's, so that zxids keep increasing. Ephemeral nodes are left out, and containers and TTL nodes
    /// become persistent.
    Zookeeper {
        /// ZooKeeper servers, as comma-separated HOST:PORT.
        #[arg(long, value_name = "HOST:PORT")]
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

/// Export a tree to a file or to ZooKeeper.
#[derive(Debug, Subcommand)]
pub enum ExportCommand {
    /// Export a subtree as a JSON file with one node on each line, without ephemeral nodes.
    ///
    /// The tree is read in pages, so the result is not atomic.
    File {
        /// Path of the file to write, or - for standard output.
        file: PathBuf,
        /// Export only this node and its descendants.
        #[arg(long, default_value = "/")]
        path: String,
        /// Leave out versions, sequence counters, zxids and times, as for version control.
        #[arg(long)]
        no_counters: bool,
        /// Mark the nodes and ACLs that you may not read, instead of failing.
        #[arg(long)]
        partial: bool,
        /// Replace the file if it exists.
        #[arg(short, long)]
        force: bool,
    },
    /// Export data and ACLs to a running ZooKeeper ensemble.
    ///
    /// ZooKeeper's protocol cannot set metadata. Versions, sequence counters, zxids and times start again,
    /// containers and TTL nodes become persistent, and ephemeral nodes and quotas are left out.
    Zookeeper {
        /// ZooKeeper servers, as comma-separated HOST:PORT.
        #[arg(long, value_name = "HOST:PORT")]
        to: String,
        /// Always rejected. Only `import` can keep copying changes with --follow.
        #[arg(long)]
        follow: bool,
        #[command(flatten)]
        arguments: Box<MirrorArguments>,
    },
}

#[derive(Args, Debug)]
pub struct MirrorArguments {
    /// Copy only this node and its descendants.
    #[arg(long, default_value = "/")]
    path: String,
    /// Delete nodes that the source does not have, except ephemeral nodes and their parents.
    #[arg(long)]
    delete: bool,
    /// List what would be written and what cannot be copied, without writing anything.
    #[arg(long)]
    dry_run: bool,
    /// Copy although that loses versions and sequence counters, opens nodes to more clients, or exceeds a quota.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    security: SecurityArguments,
}

impl ImportCommand {
    /// Returns whether the import runs until it is interrupted (`--follow`).
    pub fn follows(&self) -> bool {
        matches!(self, ImportCommand::Zookeeper { follow: true, .. })
    }
}

pub async fn import(command: ImportCommand, context: &mut Context) -> Outcome {
    let (from, follow, arguments) = match command {
        ImportCommand::Zookeeper { from, follow, arguments } => (from, follow, arguments),
        ImportCommand::File { file, path, delete, parents, dry_run, force } => {
            if file.as_os_str() == "-" {
                crate::values::stdin()?;
            }
            let options = CopyOptions { parents, force, ..options("--path", path, delete, dry_run)? };
            let source = mirror::open_file(&file, &options.path)?;
            return run(context.output, &options, async |progress| {
                Ok(mirror::import_file(&source, &connect(context).await?, &options, progress).await?)
            })
            .await;
        }
        ImportCommand::Release => {
            let released = mirror::release(Loader::connect(context.api.admin.duplicate()).await?).await?;
            return context.output.show(&serde_json::json!({ "released": released }), |_| {
                match released.is_empty() {
                    true => "no import is in progress".into(),
                    false => format!("released {}", released.join(", ")),
                }
            });
        }
    };
    let MirrorArguments { path, delete, dry_run, force, security } = *arguments;
    let options = CopyOptions { follow, force, ..options("--path", path, delete, dry_run)? };
    let source = security.connect(&from).await?;
    let outcome = run(context.output, &options, async |progress| {
        Ok(mirror::import(&source, &connect(context).await?, &context.api.admin, &options, progress).await?)
    })
    .await;
    source.close().await;
    outcome
}

pub async fn export(command: ExportCommand, context: &mut Context) -> Outcome {
    let (to, follow, arguments) = match command {
        ExportCommand::Zookeeper { to, follow, arguments } => (to, follow, arguments),
        ExportCommand::File { file, path, no_counters, partial, force } => {
            let contents = ExportOptions { with_counters: !no_counters, allows_partial: partial };
            return export_file(context, file, options("--path", path, false, false)?.path, contents, force)
                .await;
        }
    };
    if follow {
        return Err(Failure::usage("--follow is only supported for import"));
    }
    let MirrorArguments { path, delete, dry_run, force, security } = *arguments;
    let options = CopyOptions { force, ..options("--path", path, delete, dry_run)? };
    let path = context.api.path(&options.path);
    if !cp::openness(context, &path).await?.is_subtree_public {
        let harm = format!("roles protect nodes in {path}, but only ACLs would protect the copy");
        confirm(context, harm, force || dry_run)?;
    }
    let (source, target) = (context.session().await?, security.connect(&to).await?);
    let outcome = run(context.output, &options, async |progress| {
        Ok(mirror::export(source, &target, &options, progress).await?)
    })
    .await;
    target.close().await;
    outcome
}

async fn export_file(
    context: &mut Context,
    file: PathBuf,
    path: String,
    contents: ExportOptions,
    force: bool,
) -> Outcome {
    let destination =
        Destination::open_for_text(&file, force).map_err(|error| match Failure::from(error) {
            failure if failure.exit_code() == CONFLICT => failure.with_hint("use --force to overwrite it"),
            failure => failure,
        })?;
    let (is_stdout, mut signals) = (destination.is_stdout(), Signals::new()?);
    let (source, reporter) = (connect(context).await?, Reporter::new(context.output, PROGRESS_TEMPLATE));
    // An interrupted export removes its temporary file when it is dropped.
    let nodes = tokio::select! {
        exported = mirror::export_file(&source, &path, destination, contents, &reporter) => exported?.nodes,
        _ = signals.next() => return Err(Failure::Silent(130)),
    };
    reporter.finish();
    let document = serde_json::json!({ "file": file.to_string_lossy(), "path": path, "nodes": nodes });
    context.output.show_beside(is_stdout, &document, |_| format!("exported {nodes} nodes of {path}"))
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
    force: bool,
) -> Outcome {
    let path = context.chroot.to_server_path(&path);
    let options = CopyOptions { force, ..options("--subtree", path, delete, dry_run)? };
    check_origin(context, origin, force || dry_run).await?;
    run(context.output, &options, async |progress| {
        Ok(mirror::restore(state, &connect(context).await?, &options, progress).await?)
    })
    .await
}

/// Rejects the backup of another cluster than this one or its ancestor, unless that `is_confirmed`.
async fn check_origin(context: &mut Context, origin: &ClusterIds, is_confirmed: bool) -> Outcome {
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
    if status.ancestor_ids.contains(origin.unique_id.as_ref().unwrap_or(&origin.cluster_id)) {
        return Ok(());
    }
    let Some((origin, target)) = origin.difference(&target) else { return Ok(()) };
    let problem =
        format!("the backup is of another cluster: it is of {origin}, but the endpoints belong to {target}");
    confirm(context, problem, is_confirmed)
}

/// Fails because of `harm`, or only names it if the user has confirmed it.
fn confirm(context: &Context, harm: String, is_confirmed: bool) -> Outcome {
    if !is_confirmed {
        return Err(Failure::harm(harm));
    }
    context.output.warn(&harm);
    Ok(())
}

fn options(flag: &str, path: String, delete: bool, dry_run: bool) -> Outcome<CopyOptions> {
    quorate_core::tree::path::validate(&path)
        .map_err(|error| Failure::usage(format!("{flag}: {}", error.detail)))?;
    Ok(CopyOptions { path, delete, dry_run, ..CopyOptions::default() })
}

/// Runs a copy, and shows its progress and its result.
///
/// With `--follow`, the first signal after the initial copy stops copying changes and starts the comparison.
/// A signal at any other time aborts the command.
async fn run(
    output: Output,
    options: &CopyOptions,
    copy: impl AsyncFnOnce(&mut Progress<'_>) -> Outcome<Copied>,
) -> Outcome {
    let mut signals = Signals::new()?;
    let reporter = Reporter::new(output, PROGRESS_TEMPLATE);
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
            let message = "aborted before the copy was compared with the source, so it may be incomplete";
            Err(Failure::with_code(130, message).with_hint(mirror::RESUME_HINT))
        }
    }
}
