//! `quorate cp`: copies a subtree within a cluster, between clusters, or from a file.

use clap::Args;
use quorate_core::tree::path::is_within;
use quorate_migrate::mirror::{self, CopyOptions};

use super::place::{Place, close, connect};
use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// Copy a node and its descendants, with their ACLs.
///
/// The target becomes the copy, and not its parent. Ephemeral nodes and held locks are left alone. The copy is
/// checked first, but is not atomic; repeat it with --overwrite after an interruption.
#[derive(Args, Debug)]
pub struct CpArguments {
    /// /PATH, CLUSTER:/PATH of a named cluster, @FILE from `export file`, or @SNAPSHOT:/PATH.
    source: Place,
    /// /PATH or CLUSTER:/PATH.
    target: Place,
    /// Write into a target that exists.
    #[arg(long)]
    overwrite: bool,
    /// Overwrite, and delete nodes that the source does not have, except ephemeral nodes and their parents.
    #[arg(long)]
    delete: bool,
    /// Create missing ancestors of the target.
    #[arg(short, long)]
    parents: bool,
    /// List what would be written and what cannot be copied, without writing anything.
    #[arg(long)]
    dry_run: bool,
    /// Has no effect, because descendants are always copied.
    #[arg(short, long, short_alias = 'R', hide = true)]
    recursive: bool,
}

pub async fn run(arguments: CpArguments, context: &mut Context) -> Outcome {
    let CpArguments { source, target, overwrite, delete, parents, dry_run, recursive: _ } = arguments;
    let Place::Cluster { path, has_slash, .. } = &target else {
        return Err(Failure::usage("the target must be in a cluster")
            .with_hint("`quorate export file` writes a file"));
    };
    if delete && *has_slash {
        crate::changed_path::warn_of_slash(path, context);
    }
    let [mut from, mut to] = [source.context()?, target.context()?];
    let path = &to.as_ref().unwrap_or(context).chroot.to_server_path(path);
    let options = CopyOptions { path: path.clone(), delete, dry_run, parents, follow: false };

    let [first, second] = [&from, &to].map(|own| own.as_ref().unwrap_or(context).api.names());
    if let Place::Cluster { path: other, .. } = &source
        && let other = &from.as_ref().unwrap_or(context).chroot.to_server_path(other)
        && first.iter().any(|endpoint| second.contains(endpoint))
        && (is_within(path, other) || is_within(other, path))
    {
        return Err(Failure::usage(format!("cannot copy {other} to {path}: one contains the other")));
    }
    let outcome = super::run(context.output, &options, async |progress| {
        let source = source.open(from.as_mut().unwrap_or(context), path).await?;
        let target = connect(to.as_mut().unwrap_or(context)).await?;
        if !(overwrite || delete) && target.tree().node(path).await?.is_some() {
            return Err(Failure::conflict(format!("{path} already exists")).with_hint(
                "pass --overwrite to replace its data and ACLs, or --delete to also remove other nodes",
            ));
        }
        Ok(mirror::copy(&source, &target, &options, progress).await?)
    })
    .await;
    close([from, to]).await;
    outcome
}
