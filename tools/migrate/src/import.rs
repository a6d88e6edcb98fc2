//! Imports the data files of a stopped ZooKeeper server. Also reports the status of an unfinished migration,
//! or aborts that migration.

use quorate_core::id::Zxid;
use quorate_core::operations::bulk::EPOCH_GAP;
use serde::Serialize;

use crate::files::ServerFiles;
use crate::loader::{BulkApi, Loader};
use crate::record::{Phase, Record};
use crate::replica::{DigestCheck, Replica, epoch_of};
use crate::target::{Target, check_available, check_nodes, read_record};
use crate::{Error, Report, differences};

/// The options of [`import_files`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ImportOptions {
    /// Import the newest snapshot without the transactions after it.
    pub snapshot_only: bool,
    /// Whether to import the nodes even if they do not match the digest (checksum) that ZooKeeper computed.
    pub ignore_digest: bool,
    /// Whether the ensemble ran with `enforceQuota`. If not, its hard quotas become soft ones.
    pub enforce_quota: bool,
}

/// What a finished migration has imported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// The number of nodes.
    pub nodes: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// ZooKeeper's last zxid.
    pub zxid: u64,
    /// Whether the tree matches the digest that ZooKeeper computed.
    pub digest: DigestCheck,
}

/// Imports the nodes and sessions from a ZooKeeper server's snapshots and logs into an empty Quorate cluster,
/// or resumes such an import.
///
/// # Errors
/// Fails without writing anything if the files are incomplete or corrupt, a node exceeds one of the cluster's
/// limits, or the cluster is not empty. If it fails after it has started writing, the cluster serves no
/// clients until the import is run again or [`abort`] is called.
pub async fn import_files(
    cluster: &mut Loader<impl BulkApi>,
    files: &ServerFiles,
    options: ImportOptions,
    report: &dyn Report,
) -> Result<Summary, Error> {
    if check_available(cluster).await?.is_some_and(|record| record.ensemble.is_some()) {
        let error = Error::conflict("the cluster is following a running ZooKeeper ensemble");
        return Err(error.with_hint("run `quorate migrate cutover`, or `quorate migrate abort` first"));
    }
    let replica =
        if options.snapshot_only { files.load_snapshot(report)? } else { files.load(None, report)?.0 };
    // Not an error, because an idle server leaves the same files.
    if !options.snapshot_only && !files.has_newer_log() {
        report.warn(&format!(
            "no log starts after the newest snapshot, so the newest log may be missing; check that {:#x} is the \
             last zxid that ZooKeeper's `srvr` reported",
            replica.zxid
        ));
    }
    if !options.ignore_digest {
        replica.check_digest()?;
    }
    check_nodes(cluster, replica.tree.entries())?;
    let epoch = files.accepted_epoch()?;
    let mut target = Target::begin(cluster, report).await?;
    target.copy_all(&replica.tree).await?;
    complete(target, &replica, epoch, options.enforce_quota, report).await
}

/// Finishes the migration and opens the cluster to clients. The cluster's zxids continue [`EPOCH_GAP`] epochs
/// above ZooKeeper's.
pub(crate) async fn complete(
    mut target: Target<'_, impl BulkApi>,
    replica: &Replica,
    epoch: u64,
    enforces_quota: bool,
    report: &dyn Report,
) -> Result<Summary, Error> {
    let tree = &replica.tree;
    for finding in differences::find(tree, enforces_quota) {
        report.warn(&finding.to_string());
    }
    if !enforces_quota {
        target.overwrite(differences::softened_quotas(tree).collect()).await?;
    }
    let nodes = (tree.node_count() - tree.orphans().count()) as u64;
    let next_epoch = epoch.max(epoch_of(replica.zxid)).saturating_add(EPOCH_GAP);
    target.finish(Zxid(next_epoch.saturating_mul(1 << 32))).await?;
    Ok(Summary {
        nodes,
        sessions: tree.sessions().len() as u64,
        zxid: replica.zxid,
        digest: replica.digest_check,
    })
}

/// Returns the unfinished migration, if there is one.
///
/// # Errors
/// Fails if the cluster cannot be read.
pub async fn status(cluster: &mut Loader<impl BulkApi>) -> Result<Option<Record>, Error> {
    Ok(read_record(cluster).await?.map(|(record, _)| record))
}

/// Removes what an unfinished migration has written, and opens the cluster to clients again.
///
/// # Errors
/// Fails if no migration is in progress.
pub async fn abort(cluster: &mut Loader<impl BulkApi>, report: &dyn Report) -> Result<(), Error> {
    let mut target = Target::take_over(cluster, report).await?;
    let record = &mut target.record;
    (record.phase, record.complete, record.ensemble) = (Phase::Aborting, None, None);
    target.save().await?;
    target.roll_back().await
}
