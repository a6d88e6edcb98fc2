//! Offline restore: creates the data directory of a *new* single-member cluster, from a snapshot file or from
//! the state recovered from a surviving member's disk.
//!
//! The data directory must be absent or empty. Afterwards it looks like that of a freshly bootstrapped member
//! after its first checkpoint: it has a new random incarnation id, an empty log, and a durable checkpoint
//! whose membership is this member alone. Further members are added as to any running cluster.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use futures_util::FutureExt;
use openraft::storage::RaftLogStorage;
use openraft::vote::RaftLeaderId;
use quorate_core::state::State;
use quorate_runtime::environment::Environment;
use quorate_storage::bootstrap_file::{self, BootstrapRecord};
use quorate_storage::checkpoint::{
    CheckpointError, CheckpointMeta, SledCheckpoints, load_state, store_state,
};
use quorate_storage::data_dir::lock_data_dir;
use quorate_storage::files::{DiskFiles, temporary_name};
use quorate_storage::log_store::{LogError, LogOptions, LogStore, OpenMode, WriterMode, synced_end_path};
use quorate_storage::snapshot_store::SnapshotReader;
use quorate_storage::types::{CommittedLeaderId, LogId, Membership, StoredMembership};

use crate::bootstrap::cluster_id;
use crate::bootstrap::{self, BootstrapError};
use crate::config::ReplicaConfig;
use crate::startup::StorageError;

/// A summary of the restored state.
#[derive(Clone, Copy, Debug)]
pub struct Restored {
    /// The number of znodes.
    pub znodes: u64,
    /// The zxid at which the new cluster starts.
    pub zxid: u64,
}

/// Creates the data directory of a new single-member cluster from a snapshot file.
///
/// # Errors
/// Fails if the directory is not empty or cannot be written, or if the snapshot is corrupt, in which case the
/// error names the file and the offset. A failed restore never leaves a directory from which a member could
/// start.
pub fn restore(
    config: &ReplicaConfig,
    snapshot: &Path,
    environment: &Environment,
) -> Result<Restored, StorageError> {
    begin(config, environment, || read(config, snapshot), cluster_id::by_name(&config.cluster_name))
}

/// Creates the data directory of a new cluster that starts with the data of an old cluster. The `state`
/// callback loads that data. `old` is the old cluster's id, and is used only if the data does not include the
/// id.
///
/// # Errors
/// Fails if the data directory is not empty or cannot be written, or if the `state` callback fails. Any files
/// already written are removed, so that the restore can be repeated.
pub fn begin(
    config: &ReplicaConfig,
    environment: &Environment,
    state: impl FnOnce() -> Result<State, StorageError>,
    old: u128,
) -> Result<Restored, StorageError> {
    let _lock = lock_data_dir(&config.data_dir)?;
    check_target(config)?;
    // Nothing records the locks that were taken after the state, so no restore can protect them.
    tracing::warn!(
        "the new cluster has no sessions, so it grants locks that clients of the old one may still believe in. \
         Start it only once the old cluster has been stopped for the longest session timeout (for Consul's \
         sessions, twice the TTL plus the lock-delay), or stop those clients first"
    );
    tracing::warn!(
        "roles, users and tokens return to the saved state, so access that was revoked since is valid again"
    );
    write(config, environment, state, old).inspect_err(|_| remove_written(&config.data_dir))
}

/// Fills the empty, locked data directory.
fn write(
    config: &ReplicaConfig,
    environment: &Environment,
    state: impl FnOnce() -> Result<State, StorageError>,
    old: u128,
) -> Result<Restored, StorageError> {
    let incarnation_id = u128::from_le_bytes(environment.entropy());
    let incarnation_ids = BTreeMap::from([(config.member.0, incarnation_id)]);
    let cluster = cluster_id::by_initial_members(&config.cluster_name, &incarnation_ids);
    let state = state()?.into_restored(cluster, old, environment.wall_clock());
    let restored = Restored { znodes: state.counts().znodes, zxid: state.zxid().0 };
    let member = config.member.0;
    let nodes = BTreeMap::from([(member, config.advertise.clone().into())]);
    let membership = Membership::new(vec![[member].into()], nodes)
        .map_err(|error| StorageError::RaftConfig(error.to_string()))?;
    let leader: CommittedLeaderId = quorate_storage::types::LeaderId::new(1, member).to_committed();
    let applied = LogId { leader_id: leader, index: 1 };
    let meta = CheckpointMeta {
        applied,
        membership: StoredMembership::new(Some(applied), membership),
        zxid: state.zxid(),
        digest: state.digest(),
        cluster_version: state.cluster_version(),
    };
    let directory = config.data_dir.join("checkpoint");
    let store = SledCheckpoints::open(&directory)?;
    store_state(&store, &state, &meta)?;
    // Check that a member can load the checkpoint, without holding two trees in memory.
    drop(state);
    load_state(&store, &directory, 0)?;
    begin_log(config.data_dir.join("log"), applied)?;
    // Write the bootstrap file last, because no member starts from a directory without it.
    let record = BootstrapRecord {
        cluster,
        id: member,
        incarnation_id,
        incarnation_ids,
        is_member: true,
        repair: None,
    };
    bootstrap_file::write(&DiskFiles, &config.data_dir, &record).map_err(BootstrapError::from)?;
    Ok(restored)
}

/// Removes the files left by a failed [`write()`]. The bootstrap file is removed first, so that no member can
/// start from the incomplete directory.
fn remove_written(directory: &Path) {
    let bootstrap = directory.join(bootstrap_file::NAME);
    let temporary = temporary_name(&bootstrap);
    let log = directory.join("log");
    let synced_end = synced_end_path(&log);
    for path in
        [bootstrap, temporary, temporary_name(&synced_end), synced_end, log, directory.join("checkpoint")]
    {
        let removed =
            if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        if let Err(error) = removed
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %path.display(), "failed to remove a partly restored file");
            return;
        }
    }
}

/// Checks that the new data directory is empty or does not exist.
///
/// # Errors
/// The directory is not empty.
pub fn check_target(config: &ReplicaConfig) -> Result<(), BootstrapError> {
    bootstrap::check_empty(&DiskFiles, &config.data_dir).map_err(|error| match error {
        BootstrapError::Foreign { directory } => BootstrapError::NotEmpty { directory },
        error => error,
    })
}

/// Creates an empty log that is durably marked as purged up to the checkpoint. Without that marker, the empty
/// log would be mistaken for the complete history if the checkpoint were later corrupted.
fn begin_log(directory: PathBuf, applied: LogId) -> Result<(), StorageError> {
    let options = LogOptions { writer: WriterMode::Inline, ..LogOptions::new(&directory) };
    let (mut log, _) = LogStore::open(options, OpenMode::New)?;
    let purged = async {
        log.purge(applied).await?;
        log.flush().await
    };
    let purged = purged.now_or_never().expect("an inline writer does not wait");
    Ok(purged.map_err(|source| LogError::Io { action: "purge", path: directory, source })?)
}

/// Reads and verifies the snapshot.
fn read(config: &ReplicaConfig, snapshot: &Path) -> Result<State, StorageError> {
    let scratch = config.data_dir.join("restoring");
    let outcome = std::fs::create_dir_all(&scratch)
        .and_then(|()| spool(snapshot, &scratch))
        .map_err(|source| CheckpointError::Io { action: "copy", path: snapshot.into(), source })
        .and_then(|seekable| SnapshotReader::open(&DiskFiles, &seekable)?.load());
    if let Err(error) = std::fs::remove_dir_all(&scratch) {
        tracing::warn!(%error, directory = %scratch.display(), "failed to remove a temporary directory");
    }
    Ok(outcome?)
}

/// Returns a path at which the snapshot can be read by offset. Standard input (`-`) and pipes are first copied
/// into `scratch`.
fn spool(snapshot: &Path, scratch: &Path) -> std::io::Result<PathBuf> {
    let mut input: Box<dyn std::io::Read> = match snapshot.metadata() {
        _ if snapshot == Path::new("-") => Box::new(std::io::stdin()),
        Ok(found) if !found.is_file() && !found.is_dir() => Box::new(File::open(snapshot)?),
        _ => return Ok(snapshot.into()),
    };
    let (copy, mut options) = (scratch.join("piped-snapshot"), File::options());
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    std::io::copy(&mut input, &mut options.write(true).create(true).truncate(true).open(&copy)?)?;
    Ok(copy)
}
