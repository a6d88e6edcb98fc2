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

use quorate_core::error::ErrorKind;
use quorate_core::state::State;
use quorate_tooling::{Error, Result};

use crate::loader::{BulkApi, Loader};
use crate::zookeeper;
pub use copy::CopyStats;
pub use exact::Unsupported;
pub use import::release;
pub use outcome::{Action, Change, Copied, Summary};
pub use progress::{CopyOptions, Following, Progress};
use scope::Scope;
use tree_handle::TreeHandle;

/// The cluster that an import or a restore writes to.
pub enum Destination<A> {
    /// Bulk writes, which keep all metadata.
    Exact(Box<Loader<A>>),
    /// A session, and the reason why bulk writes are not possible.
    Plain(quorate::Client, Unsupported),
}

impl<A: BulkApi> Destination<A> {
    /// Uses bulk writes if the cluster allows them, and opens `session` otherwise.
    pub async fn connect(api: A, session: impl Future<Output = Result<quorate::Client>>) -> Result<Self> {
        let reason = match Loader::connect(api).await {
            Ok(loader) => return Ok(Destination::Exact(Box::new(loader))),
            Err(error) if error.is(ErrorKind::Unimplemented) => Unsupported::ClusterVersion,
            Err(error) if error.is(ErrorKind::NoAuth) => Unsupported::Role,
            Err(error) => return Err(error),
        };
        Ok(Destination::Plain(session.await?, reason))
    }
}

/// Copies a subtree from a running ensemble.
pub async fn import(
    source: &zookeeper::Client,
    target: Destination<impl BulkApi>,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    match target {
        Destination::Exact(loader) => import::run(source, *loader, options, progress).await,
        Destination::Plain(session, reason) => {
            let (source, target) = (TreeHandle::zookeeper(source), TreeHandle::quorate(session));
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
    plain::run((&TreeHandle::quorate(source), &TreeHandle::zookeeper(target)), None, options, progress).await
}

/// Copies a subtree from `state`, which was restored from a backup.
pub async fn restore(
    state: State,
    target: Destination<impl BulkApi>,
    options: &CopyOptions,
    progress: &mut Progress<'_>,
) -> Result<Copied> {
    if state.node_image(&options.path).is_none() {
        return Err(Error::not_found(format!("{} did not exist at the restore point", options.path)));
    }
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
