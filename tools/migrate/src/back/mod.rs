//! The way back: writes a cluster's state as a ZooKeeper server's data directory.
//!
//! A live cluster is retired first. Its state then never changes, so the command gives the same files on
//! every host, and can be repeated. Each run waits out the sessions that cannot resume, on its own monotonic clock.

mod contents;
pub(crate) mod installation;
mod output;

use std::path::PathBuf;
use std::time::Duration;

use quorate::admin::Admin;
use quorate_backup::destination::Destination;
use quorate_backup::encryption::{PrivateKeys, PublicKeys};
use quorate_backup::{download, snapshot_file};
use quorate_core::id::Zxid;
use quorate_core::operations::bulk::{BulkOperation, RETIREMENT_MARK, ZXID_MAX};
use quorate_core::state::State;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use self::contents::Contents;
use self::installation::Receipt;
use self::output::Output;
use crate::in_place::{Directory, Host, member_dir};
use crate::replica::epoch_of;
use crate::{BulkApi, Error, Finding, Loader, Report, Result};

/// How often the remaining wait is shown.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// How often a host checks whether another one has retired the cluster first.
const RETIREMENT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The options of the way back.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub directory: Directory,
    /// ZooKeeper's epoch. For a retired cluster, it defaults to the one after the cluster's.
    pub epoch: Option<u64>,
    /// Whether to only report what would be written.
    pub is_dry_run: bool,
    /// Whether to continue although nodes lose the protection of roles.
    pub drops_roles: bool,
}

/// What was written, or would be.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Written {
    pub data_dir: PathBuf,
    pub nodes: u64,
    pub sessions: u64,
    /// The last transaction of Quorate that the files contain.
    pub zxid: u64,
    pub epoch: u64,
    /// What ZooKeeper cannot represent.
    pub findings: Vec<Finding>,
}

/// Returns the admin socket of the member that runs in ZooKeeper's place on this host, if there is one.
pub fn local_socket(directory: &Directory) -> Option<PathBuf> {
    member_dir::socket(&Host::read(directory).ok()?.member_dir)
}

/// Retires the cluster, unless it is retired already, and writes its final state.
///
/// # Errors
/// Checks the state, the options and the directory before it retires the cluster. After a later failure, a
/// second call continues.
pub async fn from_cluster(admin: Admin, options: &Options, report: &dyn Report) -> Result<Written> {
    let mut output = Output::open(options)?;
    if let Some(written) = output.resume(|receipt| receipt.is_final, report)? {
        return Ok(written);
    }
    output.prepare()?;
    let mut reader = admin.duplicate();
    let mut download = async || -> Result<State> {
        let path = output.scratch_file()?;
        let mut destination = Destination::file(path.clone())?;
        download::newest(&mut reader, &mut destination, &PublicKeys::default(), true, report).await?;
        destination.finish()?;
        let snapshot = snapshot_file::read(&path, &PrivateKeys::default());
        std::fs::remove_file(&path).map_err(|error| Error::in_file(&path, error))?;
        Ok(snapshot?.state)
    };
    let mut state = download().await?;
    if !state.cluster().is_retired() {
        if !state.cluster_version().supports_retirement() {
            let error = Error::conflict("retiring a cluster needs cluster version 4");
            return Err(error.with_hint("run `quorate cluster upgrade`"));
        }
        let mut cluster = Loader::connect(admin.duplicate()).await?;
        let planned = stage(&Contents::new(&state, true), &output, options)?;
        if options.is_dry_run {
            return Ok(planned);
        }
        drop(state);
        // The snapshot decides, because the response may be lost, or another host may have been first.
        let retired = tokio::select! {
            retired = retire(&mut cluster) => retired,
            () = until_retired(admin) => Ok(()),
        };
        state = download().await?;
        if !state.cluster().is_retired() {
            retired?;
            return Err(
                Error::unavailable("no member has sent the final state").with_hint("run the command again")
            );
        }
        report.note("the cluster is retired, and serves no more clients");
    }
    write(&Contents::new(&state, true), &output, options, report).await
}

/// Writes a state from a backup. `live` is the zxid of the running cluster, if that responds.
///
/// # Errors
/// Fails without an epoch above both the state's and the running cluster's.
pub async fn from_backup(
    state: &State,
    live: Option<Zxid>,
    options: &Options,
    report: &dyn Report,
) -> Result<Written> {
    let is_final = state.cluster().is_retired();
    let reached = epoch_of(state.zxid().max(live.unwrap_or_default()).0);
    if !is_final && options.epoch.is_none_or(|epoch| epoch <= reached) {
        return Err(Error::usage(format!(
            "writes after the backup are lost, and their zxids must not repeat: pass an --epoch above the live \
             cluster's, which is at least {reached}"
        ))
        .with_hint("a cluster's epoch is its zxid divided by 2^32; a restore raises it"));
    }
    let mut output = Output::open(options)?;
    // A member that is not retired must not run now, and must never start again.
    let _stopped = (!is_final).then(|| output.host.lock_member()).transpose()?;
    let is_same = |Receipt { written, .. }: &Receipt| {
        written.zxid == state.zxid().0 && options.epoch.is_none_or(|epoch| epoch == written.epoch)
    };
    if let Some(written) = output.resume(is_same, report)? {
        return Ok(written);
    }
    let directory = &options.directory;
    if !is_final && live.is_some() && directory.is_locked_out() {
        return Err(Error::conflict(format!(
            "the cluster on {} is still running",
            directory.data_dir.display()
        ))
        .with_hint("use --retire, which loses nothing, or stop all members first"));
    }
    output.prepare()?;
    if is_final {
        report.warn(
            "this is the final state of a retired cluster, so its imported sessions resume. If ZooKeeper has served \
             clients since, its locks are missing from it: stop all clients before you start ZooKeeper again",
        );
    } else {
        report.warn(
            "locks that were taken after the backup are missing from it. They stay exclusive only if all members \
             stop for good, one session timeout before ZooKeeper starts",
        );
    }
    let mut contents = Contents::new(state, is_final);
    contents.is_cluster_live = !is_final && live.is_some();
    write(&contents, &output, options, report).await
}

pub(crate) async fn retire(cluster: &mut Loader<impl BulkApi>) -> Result {
    // The mark on the root also ends reads, and the opening and expiry of sessions.
    for path in ["/", RETIREMENT_MARK] {
        cluster.push(BulkOperation::BeginImport { path: path.into() }).await?;
    }
    cluster.flush().await
}

/// Resolves once the cluster is retired. A retired cluster rejects a write as unavailable, so a host that comes second
/// would retry its own until the timeout.
async fn until_retired(mut admin: Admin) {
    loop {
        sleep(RETIREMENT_POLL_INTERVAL).await;
        let cluster = admin.describe_bulk().await;
        if cluster.is_ok_and(|cluster| cluster.imports.iter().any(|mark| mark == RETIREMENT_MARK)) {
            return;
        }
    }
}

async fn write(
    contents: &Contents<'_>,
    output: &Output,
    options: &Options,
    report: &dyn Report,
) -> Result<Written> {
    let deadline = Instant::now() + contents.grace_period();
    let written = stage(contents, output, options)?;
    if options.is_dry_run {
        return Ok(written);
    }
    if Instant::now() < deadline && !output.is_repeat(written.epoch) {
        report
            .note("waiting until the sessions that cannot resume have timed out; do not start ZooKeeper yet");
        while let Some(left) = deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
        {
            report.set_status(&format!("{} s left", left.as_secs() + 1));
            sleep(left.min(STATUS_INTERVAL)).await;
        }
        // ZooKeeper may have started meanwhile, on a directory without a fence.
        output.check(contents.state.cluster(), written.epoch)?;
    }
    output.commit(report)?;
    Ok(written)
}

/// Takes all steps that can be undone: checks the state and the directory, and stages the files.
fn stage(contents: &Contents<'_>, output: &Output, options: &Options) -> Result<Written> {
    let (cluster, zxid) = (contents.state.cluster(), contents.state.zxid().0);
    if let Some(root) = cluster.imports.first().filter(|_| !cluster.is_retired()) {
        return Err(Error::conflict(format!("the import of {root} is not complete"))
            .with_hint("complete or abort it"));
    }
    let epochs = epoch_of(zxid) + 1..epoch_of(ZXID_MAX.0);
    let epoch = options.epoch.unwrap_or(epochs.start);
    if !epochs.contains(&epoch) {
        return Err(Error::usage(format!("--epoch must be between {} and {}", epochs.start, epochs.end - 1)));
    }
    output.check(cluster, epoch)?;
    let (nodes, mut findings) = contents.survey();
    if !contents.state.access().is_open() {
        let problem = "ZooKeeper has no roles or access policy, so only ACLs protect the nodes there";
        let remedy = "set ACLs on the nodes that roles protect, and pass --drop-roles";
        if !options.drops_roles && !options.is_dry_run {
            return Err(Error::conflict(problem).with_hint(remedy));
        }
        findings.push(Finding { blocking: !options.drops_roles, ..Finding::notice(problem, remedy) });
    }
    if !options.directory.has_id() {
        let problem = format!("{} has no myid", options.directory.data_dir.display());
        findings.push(Finding::notice(problem, "check --data-dir, or add that file for a new server"));
    }
    let (data_dir, sessions) = (options.directory.data_dir.clone(), contents.sessions().len() as u64);
    let written = Written { data_dir, nodes, sessions, zxid, epoch, findings };
    output.stage(contents, &written)?;
    Ok(written)
}
