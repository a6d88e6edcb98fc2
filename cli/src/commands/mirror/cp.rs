//! `quorate cp`: copies a subtree within a cluster, between clusters, or from a file.

use clap::Args;
use quorate_core::tree::path::is_within;
use quorate_migrate::mirror::{self, CopyOptions, Location};
use quorate_proto::v1;

use super::place::{Place, close, connect};
use crate::api::{AccessClient, Call};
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
    /// Copy although that opens nodes to more clients, reorders a queue, exceeds a quota, or deletes roles or links.
    #[arg(long)]
    force: bool,
    /// Has no effect, because descendants are always copied.
    #[arg(short, long, short_alias = 'R', hide = true)]
    recursive: bool,
}

pub async fn run(arguments: CpArguments, context: &mut Context) -> Outcome {
    let CpArguments { source, target, overwrite, delete, parents, dry_run, force, recursive: _ } = arguments;
    let Place::Cluster { path, .. } = &target else {
        return Err(Failure::usage("the target must be in a cluster")
            .with_hint("`quorate export file` writes a file"));
    };
    let [mut from, mut to] = [source.context()?, target.context()?];
    let path = &to.as_ref().unwrap_or(context).chroot.to_server_path(path);
    let options = CopyOptions { path: path.clone(), delete, dry_run, parents, force, follow: false };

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
        if let Some(secret) = protected_root(&source, from.as_mut().unwrap_or(context)).await?
            && openness(to.as_mut().unwrap_or(context), path).await?.is_public
        {
            let harm = format!("roles protect nodes in {secret}, but no rule covers {path}, so every client could read the copy");
            super::confirm(context, harm, force || dry_run)?;
        }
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

/// Returns the source's path, if roles keep some clients from reading all of it. A file does not record that.
async fn protected_root(source: &Location, context: &mut Context) -> Outcome<Option<String>> {
    let (path, is_public) = match source {
        Location::File(_) => return Ok(None),
        Location::Cluster(_, path) => (path, openness(context, path).await?.is_subtree_public),
        Location::Snapshot(snapshot, path) => (path, snapshot.state().access().is_subtree_public(path)),
    };
    Ok((!is_public).then(|| path.clone()))
}

pub(super) async fn openness(context: &mut Context, path: &str) -> Outcome<v1::CheckAccessResponse> {
    let request = v1::CheckAccessRequest { identity: None, path: path.into(), caller: true };
    context.api.call(Call::Read, AccessClient::check_access, &request).await
}
