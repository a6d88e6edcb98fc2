//! Cutover, the last step of a live migration from ZooKeeper. It reads the data files of the stopped
//! ensemble, copies the writes that the Quorate cluster still lacks, and then opens the cluster to clients.
//!
//! Before the cutover, the migration replicates the ensemble's writes as a ZooKeeper observer. ZooKeeper's
//! leader does not wait for observers, so the cluster may lack the last committed writes. The cutover
//! therefore needs the files of a server that has all committed writes. There are two ways to identify such a
//! server:
//! - The operator supplies the files of enough servers to overlap every quorum. The cutover picks the most
//!   up-to-date of these servers, as an election would.
//! - The operator supplies the last leader's files, and confirms that the leader was stopped after its
//!   followers. The observer must have seen no later leader.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::ensemble::Ensemble;
use crate::files::{ServerFiles, read_number};
use crate::import::{Summary, complete, status};
use crate::in_place::RETIRED_ID_FILE;
use crate::loader::{BulkApi, Loader};
use crate::record::{Phase, Record};
use crate::replica::{Replica, is_transaction};
use crate::target::{Target, check_nodes, no_migration};
use crate::{Error, Report};

/// How long the cutover waits for `quorate migrate follow`, which runs as a ZooKeeper observer, to notice
/// that the ensemble has stopped.
const OBSERVER_TIMEOUT: Duration = Duration::from_secs(3);
const OBSERVER_POLL: Duration = Duration::from_millis(25);

/// The options of [`cut_over`].
#[derive(Clone, Copy, Debug, Default)]
pub struct CutoverOptions {
    /// Whether the operator has confirmed that the ZooKeeper followers were stopped before their leader, and
    /// that no ZooKeeper server can start again.
    pub is_stop_confirmed: bool,
    /// Whether to continue even if the znode tree loaded from ZooKeeper's data files does not match the
    /// digest that ZooKeeper recorded.
    pub ignore_digest: bool,
    /// Whether the ensemble ran with `enforceQuota`. If not, its hard quotas become soft ones.
    pub enforce_quota: bool,
}

/// Finishes the migration that [`follow`](crate::follow()) began. Copies the remaining writes from the data
/// files of one or more stopped ZooKeeper servers, and opens the cluster to clients.
///
/// # Errors
/// Fails without changing the cluster if a ZooKeeper server is running or can restart, or if the files may
/// lack a committed transaction. Also fails if a request to the cluster fails. Calling this function again
/// then resumes the cutover.
pub async fn cut_over(
    cluster: &mut Loader<impl BulkApi>,
    servers: &[ServerFiles],
    options: CutoverOptions,
    report: &dyn Report,
) -> Result<Summary, Error> {
    let mut record = status(cluster).await?.ok_or_else(no_migration)?;
    let ensemble = record.ensemble.clone().ok_or_else(|| {
        Error::conflict("the cluster is not following a ZooKeeper ensemble")
            .with_hint("run `quorate migrate follow` first")
    })?;
    check_stopped(&ensemble, options)?;
    let servers = retired_servers(servers, &ensemble)?;
    let files = if servers.len() >= ensemble.blocking_count() {
        most_recent(&servers)?
    } else {
        let deadline = Instant::now() + OBSERVER_TIMEOUT;
        while options.is_stop_confirmed && record.phase != Phase::Stopped && Instant::now() < deadline {
            sleep(OBSERVER_POLL).await;
            record = status(cluster).await?.ok_or_else(no_migration)?;
        }
        last_leader(&servers, &record, &ensemble, options)?
    };
    let (mut replica, passed) = files.load(record.complete.map(|position| position.zxid), report)?;
    check_complete(files, &replica, &record)?;
    if !options.ignore_digest {
        replica.check_digest()?;
        if passed.is_some() && passed != record.complete {
            let problem = "these files are not from the ensemble that the cluster has followed";
            return Err(Error::in_file(files.data_dir(), problem));
        }
    }
    // If the files pass through the position of the copy, only the nodes that changed later are written.
    let dirty = replica.tree.take_dirty().filter(|_| passed == record.complete);
    match &dirty {
        Some(dirty) => check_nodes(cluster, dirty.paths.iter().filter_map(|path| replica.tree.entry(path)))?,
        None => check_nodes(cluster, replica.tree.entries())?,
    }
    let epoch = files.accepted_epoch()?.max(record.epoch);

    let mut target = Target::take_over(cluster, report).await?;
    // The observer may have written more while the files were read.
    check_complete(files, &replica, &target.record)?;
    let dirty = dirty.filter(|_| target.record.complete.is_some() && target.record.epoch == record.epoch);
    target.record.complete = target.record.complete.filter(|_| dirty.is_some());
    target.record.seen = target.record.seen.max(replica.zxid);
    target.save().await?;
    match dirty {
        Some(dirty) => target.copy_dirty(&replica.tree, &dirty).await?,
        None => target.copy_all(&replica.tree).await?,
    }
    target.save().await?;
    check_stopped(&ensemble, options)?;
    let summary = complete(target, &replica, epoch, options.enforce_quota, report).await?;
    // A directory may be a read-only copy.
    for error in servers.values().filter_map(|files| files.directory()?.take_over(None).err()) {
        report.warn(&format!("cannot fence {error}"));
    }
    report.note("run `quorate migrate fence` on each ZooKeeper server, so that none can serve the old data");
    Ok(summary)
}

fn check_stopped(ensemble: &Ensemble, options: CutoverOptions) -> Result<(), Error> {
    match ensemble.check_stopped()?.first() {
        Some(id) if !options.is_stop_confirmed => Err(Error::conflict(format!(
            "cannot reach the host of ZooKeeper server {id} to check that it has stopped"
        ))
        .with_hint("if that server has stopped, pass --confirm-stopped")),
        _ => Ok(()),
    }
}

/// Checks that each server's `myid` file has been renamed, so that it cannot restart. Returns the servers'
/// files by server id.
fn retired_servers<'a>(
    servers: &'a [ServerFiles],
    ensemble: &Ensemble,
) -> Result<BTreeMap<u64, &'a ServerFiles>, Error> {
    let mut by_id = BTreeMap::new();
    for files in servers {
        let directory = files.data_dir();
        if directory.join("myid").exists() {
            let message = format!(
                "{}: this ZooKeeper server can start again, because its myid file still exists",
                directory.display()
            );
            let hint = format!("on every server, rename myid to {RETIRED_ID_FILE}");
            return Err(Error::conflict(message).with_hint(hint));
        }
        let id = read_number(&directory.join(RETIRED_ID_FILE))?;
        if !ensemble.voters.iter().any(|voter| voter.id == id) {
            return Err(Error::in_file(directory, format!("server {id} is not a voter of the ensemble")));
        }
        if by_id.insert(id, files).is_some() {
            return Err(Error::in_file(
                directory,
                format!("the data directory of server {id} was given twice"),
            ));
        }
    }
    Ok(by_id)
}

/// Returns the server that would win an election among these.
fn most_recent<'a>(servers: &BTreeMap<u64, &'a ServerFiles>) -> Result<&'a ServerFiles, Error> {
    let mut ranked = Vec::new();
    for files in servers.values() {
        let logged = files.last_logged_zxid()?;
        ranked.push(((files.current_epoch()?, logged.max(files.snapshot_zxid()), logged), *files));
    }
    Ok(ranked.into_iter().max_by_key(|(rank, _)| *rank).expect("an ensemble has a voter").1)
}

/// Returns the data files of the ZooKeeper server that was the ensemble's last leader. Fails if the last
/// leader is uncertain, or is not in `servers`. Also fails unless the operator has confirmed that the leader
/// was stopped after its followers.
fn last_leader<'a>(
    servers: &BTreeMap<u64, &'a ServerFiles>,
    record: &Record,
    ensemble: &Ensemble,
    options: CutoverOptions,
) -> Result<&'a ServerFiles, Error> {
    let alternative = format!("pass --data-dir for {} of the servers", ensemble.blocking_count());
    if !options.is_stop_confirmed {
        return Err(Error::conflict(
            "the data directories passed with --data-dir do not prove that no transaction is missing: \
             another ZooKeeper server may have newer transactions",
        )
        .with_hint(format!(
            "if the followers stopped before the leader and no server can start again, pass \
             --confirm-stopped; otherwise {alternative}"
        )));
    }
    let Some(leader) = record.leader.filter(|_| record.phase == Phase::Stopped) else {
        let error = Error::conflict(
            "the last ZooKeeper leader is unknown: `quorate migrate follow` has not seen which \
             server led last",
        );
        return Err(error.with_hint(alternative));
    };
    let Some(files) = servers.get(&leader) else {
        let error = Error::conflict(format!(
            "server {leader} was the last leader, but no --data-dir option names its directory"
        ));
        return Err(error.with_hint(format!("pass that server's dataDir, or {alternative}")));
    };
    if files.accepted_epoch()? != record.epoch {
        let error = Error::conflict(format!(
            "ZooKeeper server {leader} may not be the last leader: it did not stop in epoch {}, in which \
             it was the leader (its acceptedEpoch file has a different epoch)",
            record.epoch
        ));
        return Err(error.with_hint(alternative));
    }
    Ok(files)
}

/// Checks a ZooKeeper server's data files against `record`, which holds what the migration saw while it
/// followed the ensemble. Fails if the files lack a transaction or an epoch that the migration saw, or if
/// they contain a membership change that it missed.
fn check_complete(files: &ServerFiles, replica: &Replica, record: &Record) -> Result<(), Error> {
    if replica.reconfigured > record.seen {
        let error = Error::conflict(
            "the list of ZooKeeper servers changed after `quorate migrate follow` lost contact \
             with the ensemble",
        );
        return Err(error.with_hint("run `quorate migrate abort`, then import the last leader's files"));
    }
    let (last, seen, epoch) = (replica.zxid, record.seen, files.current_epoch()?);
    let problem = if is_transaction(seen) && last < seen {
        format!("the logs end at zxid {last:#x}, but the ensemble has committed {seen:#x}")
    } else if epoch < record.epoch {
        format!("the files are from epoch {epoch}, but the ensemble has reached epoch {}", record.epoch)
    } else {
        return Ok(());
    };
    Err(Error::in_file(files.data_dir(), problem).with_hint(
        "use files that were copied after the server stopped, or pass --data-dir for more servers",
    ))
}
