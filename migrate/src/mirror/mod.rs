//! Copies a tree from ZooKeeper, to ZooKeeper or from a backup, and verifies the copy.
//! There are two ways to copy:
//!
//! - An [`exact`] copy uses Quorate's bulk-write API, and keeps all node metadata. [`import`](mod@import)
//!   reads from ZooKeeper, and [`restore`](mod@restore) from a backup. [`scope`] selects the nodes, and [`plan`] computes
//!   the writes.
//! - A [`plain`] copy uses ordinary client requests, and keeps only data and ACLs. [`tree_handle`] gives the
//!   source and the target a common interface, [`preflight`] checks permissions, [`copy`] writes the nodes,
//!   and [`compare`](mod@compare) verifies them.
//!
//! Both use [`follow`] to keep copying while the source changes, [`outcome`] to report the results, and
//! [`system_nodes`] to warn about nodes under `/zookeeper` that are not copied.

mod backup_tree;
mod compare;
mod consul_locks;
mod copy;
mod exact;
mod follow;
mod import;
#[cfg(test)]
mod memory;
mod outcome;
mod plain;
mod plan;
mod preflight;
mod progress;
mod restore;
mod scope;
mod system_nodes;
mod tree_handle;
mod zookeeper_source;

use quorate_backup::{Error, Result};
use quorate_core::access::tenants::QUOTA_ROOT;
use quorate_core::error::ErrorKind;
use quorate_core::state::State;
use quorate_core::tree::path::is_within;

use crate::loader::{BulkApi, Loader};
use crate::zookeeper::{self, KEEPER_ROOT, has_keeper_nodes};
pub use copy::CopyStats;
pub use exact::Unsupported;
pub use import::release;
pub use outcome::{Action, Change, Copied, Summary};
pub use progress::{CopyOptions, Following, Progress};
use scope::Scope;
use tree_handle::{Ancestor, TreeHandle, zookeeper_failure};

/// The cluster that an import or a restore writes to.
pub enum Destination<A> {
    /// Bulk writes, which keep all metadata.
    Exact(Box<Loader<A>>),
    /// A session, and the reason why bulk writes are not possible.
    Plain(quorate::Client, Unsupported),
}

impl<A: BulkApi> Destination<A> {
    /// Uses bulk writes if the cluster allows them, and opens `session` otherwise.
    pub async fn connect<E: From<Error>>(
        api: A,
        session: impl Future<Output = Result<quorate::Client, E>>,
    ) -> Result<Self, E> {
        let reason = match Loader::connect(api).await {
            Ok(loader) => return Ok(Destination::Exact(Box::new(loader))),
            Err(error) if error.is(ErrorKind::Unimplemented) => Unsupported::ClusterVersion,
            Err(error) if error.is(ErrorKind::NoAuth) => Unsupported::Role,
            Err(error) => return Err(error.into()),
        };
        Ok(Destination::Plain(session.await?, reason))
    }

    fn is_exact(&self) -> bool {
        matches!(self, Destination::Exact(_))
    }
}

/// Copies a subtree from a running ensemble.
pub async fn import(
    source: &zookeeper::Client,
    target: Destination<impl BulkApi>,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let (top, tree) = (options.path.as_str(), TreeHandle::zookeeper(source));
    check_top(top, tree.read(top).await?.map(|node| node.is_ephemeral), target.is_exact())?;
    let is_keeper = source.is_keeper().await.map_err(|error| zookeeper_failure(&error, "/"))?;
    let mut hidden = Vec::new();
    if (top == "/" || is_within(top, KEEPER_ROOT))
        && tree.children(KEEPER_ROOT).await.is_some_and(|names| has_keeper_nodes(&names))
    {
        let skipped =
            format!("{KEEPER_ROOT} is not copied: it announces features that only ClickHouse Keeper has");
        if top != "/" {
            return Err(Error::usage(skipped));
        }
        progress.report.warn(&skipped);
        hidden.push(KEEPER_ROOT);
    }
    match target {
        Destination::Exact(loader) => {
            if is_keeper {
                progress.report.warn(
                    "ClickHouse Keeper does not show sequence counters, so each continues from its node's \
                     cversion: numbers may be skipped, but none is repeated",
                );
            }
            let mut copied = import::run(source, *loader, options, progress).await?;
            if let Copied::Compared(summary) = &mut copied {
                summary.equal &= !is_keeper;
            }
            Ok(copied)
        }
        Destination::Plain(session, reason) => {
            // The cluster's own nodes are neither read nor deleted, unless the source has some too.
            if top == "/" && matches!(tree.ancestor("/quorate").await?, Ancestor::Missing) {
                hidden.push("/quorate");
            }
            let (source, target) = (tree.without(&hidden), TreeHandle::quorate(session).without(&hidden));
            plain::run((&source, &target), Some(reason), options, progress).await
        }
    }
}

/// Copies the data and ACLs of a subtree to a running ensemble.
pub async fn export(
    source: quorate::Client,
    target: &zookeeper::Client,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let source = TreeHandle::quorate(source);
    check_top(&options.path, source.read(&options.path).await?.map(|node| node.is_ephemeral), false)?;
    plain::run((&source, &TreeHandle::zookeeper(target)), None, options, progress).await
}

/// Copies a subtree from `state`, which was restored from a backup.
pub async fn restore(
    state: State,
    target: Destination<impl BulkApi>,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    let Some(top) = state.node_image(&options.path) else {
        return Err(Error::not_found(format!("{} did not exist at the restore point", options.path)));
    };
    check_top(&top.path, Some(top.kind.is_ephemeral()), target.is_exact())?;
    if state.is_importing(&options.path) {
        progress.report.warn(&format!("{} was still being imported at the restore point", options.path));
    }
    let excluded = Scope::restored(&options.path).excluded;
    if !excluded.is_empty() {
        progress.report.warn(&format!(
            "the subtrees {} are left as they are, because restoring them could bring back revoked access; \
             to restore one of them, pass its path to --subtree",
            excluded.join(" and ")
        ));
    }
    match target {
        Destination::Exact(loader) => restore::run(*loader, state, options, progress).await,
        Destination::Plain(session, reason) => {
            let source = TreeHandle::backup(state).without(&excluded);
            let target = TreeHandle::quorate(session).without(&excluded);
            plain::run((&source, &target), Some(reason), options, progress).await
        }
    }
}

/// Fails if a copy would skip `top`, the node that it was asked for: the two trees would then compare as equal.
/// `is_ephemeral` is `None` if the source lacks the node.
fn check_top(top: &str, is_ephemeral: Option<bool>, copies_quotas: bool) -> Result {
    let reason = match is_ephemeral {
        None => return Err(Error::not_found(format!("{top} does not exist in the source"))),
        Some(true) => "it is an ephemeral node, which belongs to its session",
        _ if copy::is_user_path(top) => return Ok(()),
        _ if !is_within(top, QUOTA_ROOT) => "the path /zookeeper is reserved",
        _ if copies_quotas => return Ok(()),
        _ => "only an import or a restore with the role admin and cluster version 3 copies quotas",
    };
    Err(Error::usage(format!("cannot copy {top}: {reason}")))
}
