//! Offline restore: creates the data directory of a *new* single-member cluster, from a snapshot file or from
//! the state recovered from a surviving member's disk.
//!
//! The data directory must be absent or empty. Afterwards it looks like that of a freshly bootstrapped member
//! after its first checkpoint: it has a new random incarnation id, an empty log, and a durable checkpoint
//! whose membership is this member alone. Further members are added as to any running cluster.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use futures_util::FutureExt;
use openraft::storage::RaftLogStorage;
use openraft::vote::RaftLeaderId;
use quorate_core::id::Timestamp;
use quorate_core::state::State;
use quorate_runtime::environment::Environment;
use quorate_storage::bootstrap_file::{self, BootstrapRecord};
use quorate_storage::checkpoint::{
    CheckpointError, CheckpointMeta, SledCheckpoints, load_state, store_state,
};
use quorate_storage::data_dir::{DataDirLock, LOCK, lock_data_dir};
use quorate_storage::files::{DiskFiles, Files, ReadOnlyFiles, ignore_missing, temporary_name};
use quorate_storage::log_store::{LogError, LogOptions, LogStore, OpenMode, WriterMode, synced_end_path};
use quorate_storage::snapshot_store::SnapshotReader;
use quorate_storage::types::{CommittedLeaderId, LogId, Membership, StoredMembership, Vote};

use crate::bootstrap::cluster_id;
use crate::bootstrap::{self, BootstrapError};
use crate::config::ReplicaConfig;
use crate::repair::NO_GENERATION;
use crate::startup::{CHECKPOINT, LOG, OFFLINE_INDEX_SEED, SNAPSHOTS, StorageError};

/// The directory for a restore's temporary files. It also marks the other files as those of an unfinished restore.
pub(crate) const UNFINISHED: &str = "unfinished-restore";

/// A summary of the restored state.
#[derive(Clone, Copy, Debug)]
pub struct Restored {
    /// The number of znodes.
    pub znodes: u64,
    /// The zxid at which the new cluster starts.
    pub zxid: u64,
    /// The time of the last restored transaction.
    pub time: Timestamp,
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
    let lock = config.data_dir.join(LOCK);
    let had_lock = lock.exists();
    let target = Target::open(config, snapshot)?;
    let state = read(snapshot, &target.scratch()).inspect_err(|_| {
        if !had_lock {
            // The snapshot's error is the one to report.
            let _ = std::fs::remove_file(&lock);
        }
    })?;
    warn_of_losses();
    target.write(environment, state, cluster_id::by_name(&config.cluster_name))
}

/// Logs what the new cluster does not inherit from the old one.
pub fn warn_of_losses() {
    tracing::warn!(
        "the new cluster has no sessions, and clients of the old one may still believe in their locks, so it grants \
         none for 40 s. First stop the clients that have a longer session timeout, or a Consul session"
    );
    tracing::warn!(
        "roles return to the saved state, and access that was revoked after the end of the snapshot or backup is valid again"
    );
    tracing::warn!(
        "versions and sequence numbers from after that end will repeat; restart all clients that \
         remember them, such as Kafka's brokers"
    );
}

/// The locked data directory of the new cluster's first member. Dropping it unfinished removes what was written.
pub struct Target<'a> {
    config: &'a ReplicaConfig,
    is_finished: bool,
    _lock: DataDirLock,
}

impl<'a> Target<'a> {
    /// Locks the data directory, and removes the files of an earlier restore that was killed.
    ///
    /// # Errors
    /// Fails if the directory has other files or the restore's `source`, is in use, or cannot be written.
    pub fn open(config: &'a ReplicaConfig, source: &Path) -> Result<Target<'a>, StorageError> {
        // A directory with other data must not get a lock file, but only the check under the lock is final.
        if !config.data_dir.join(LOCK).exists() {
            check_target(config, source)?;
        }
        let lock = lock_data_dir(&config.data_dir)?;
        check_target(config, source)?;
        let target = Target { config, is_finished: false, _lock: lock };
        remove_written(&config.data_dir)?;
        let scratch = target.scratch();
        std::fs::create_dir(&scratch).map_err(CheckpointError::io("create", &scratch))?;
        Ok(target)
    }

    /// Returns a directory for temporary files, on the disk that is known to have space for the data.
    fn scratch(&self) -> PathBuf {
        self.config.data_dir.join(UNFINISHED)
    }

    /// Stores `state` as the data of a new cluster. `old` is the old cluster's id, and is used only if the data does
    /// not include the id.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub fn write(
        mut self,
        environment: &Environment,
        state: State,
        old: u128,
    ) -> Result<Restored, StorageError> {
        let restored = write(self.config, environment, state, old)?;
        remove_marker(&self.config.data_dir)?;
        self.is_finished = true;
        Ok(restored)
    }
}

impl Drop for Target<'_> {
    fn drop(&mut self) {
        if !self.is_finished
            && let Err(error) = remove_written(&self.config.data_dir)
        {
            tracing::warn!(%error, "failed to remove a partly restored file");
        }
    }
}

/// Fills the empty, locked data directory.
fn write(
    config: &ReplicaConfig,
    environment: &Environment,
    state: State,
    old: u128,
) -> Result<Restored, StorageError> {
    let incarnation_id = u128::from_le_bytes(environment.entropy());
    let incarnation_ids = BTreeMap::from([(config.member.0, incarnation_id)]);
    let cluster = cluster_id::by_initial_members(&config.cluster_name, &incarnation_ids);
    let time = state.time();
    let state = state.into_restored(cluster, old, environment.wall_clock());
    let restored = Restored { znodes: state.counts().znodes, zxid: state.zxid().0, time };
    let member = config.member.0;
    let nodes = BTreeMap::from([(member, config.advertise.clone().into())]);
    let membership = Membership::new(vec![[member].into()], nodes)
        .map_err(|error| StorageError::RaftConfig(error.to_string()))?;
    // The checkpoint stands for the new cluster's first entry: index 1 of term 1.
    let leader: CommittedLeaderId = quorate_storage::types::LeaderId::new(1, member).to_committed();
    let applied = LogId { leader_id: leader, index: 1 };
    let meta = CheckpointMeta {
        applied,
        membership: StoredMembership::new(Some(applied), membership),
        zxid: state.zxid(),
        digest: state.digest(),
        cluster_version: state.cluster_version(),
    };
    let directory = config.data_dir.join(CHECKPOINT);
    let store = SledCheckpoints::open(&directory)?;
    store_state(&store, &state, &meta)?;
    // Check that a member can load the checkpoint, without holding two trees in memory.
    drop(state);
    load_state(&store, &directory, OFFLINE_INDEX_SEED)?;
    // Create all the files that a start would, because the start may fail while the old cluster still runs.
    let snapshots = config.data_dir.join(SNAPSHOTS);
    std::fs::create_dir(&snapshots).map_err(CheckpointError::io("create", &snapshots))?;
    begin_log(config.data_dir.join(LOG), applied)?;
    // Write the bootstrap file last, because no member starts from a directory without it.
    let record = BootstrapRecord {
        cluster,
        id: member,
        incarnation_id,
        incarnation_ids,
        is_member: true,
        is_repairing: false,
        generation: NO_GENERATION,
    };
    bootstrap_file::write(&DiskFiles, &config.data_dir, &record).map_err(BootstrapError::from)?;
    Ok(restored)
}

/// Returns the files that a restore writes before the bootstrap file, with [`UNFINISHED`] last.
fn partial_files(directory: &Path) -> [PathBuf; 7] {
    let log = directory.join(LOG);
    let synced_end = synced_end_path(&log);
    [
        temporary_name(&directory.join(bootstrap_file::NAME)),
        temporary_name(&synced_end),
        synced_end,
        log,
        directory.join(CHECKPOINT),
        directory.join(SNAPSHOTS),
        directory.join(UNFINISHED),
    ]
}

/// Removes the files of an unfinished restore. The bootstrap file is removed first, so that no member can start from
/// the incomplete directory.
fn remove_written(directory: &Path) -> Result<(), CheckpointError> {
    for path in [directory.join(bootstrap_file::NAME)].into_iter().chain(partial_files(directory)) {
        let removed =
            if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        ignore_missing(removed).map_err(CheckpointError::io("remove", &path))?;
    }
    Ok(())
}

/// Removes the mark of an unfinished restore from a locked directory that has its bootstrap file. A member calls this
/// too, in case the restore was killed before this last step: the next restore would delete the member's files if it
/// ever lost its bootstrap file.
///
/// # Errors
/// The directory cannot be written.
pub fn remove_marker(directory: &Path) -> Result<(), StorageError> {
    let marker = directory.join(UNFINISHED);
    if marker.is_dir() && directory.join(bootstrap_file::NAME).exists() {
        let removed = std::fs::remove_dir_all(&marker).and_then(|()| DiskFiles.sync_directory(directory));
        removed.map_err(CheckpointError::io("remove", &marker))?;
    }
    Ok(())
}

/// Checks that the new data directory does not exist, is empty, or has only the files of an unfinished restore.
///
/// # Errors
/// The directory has other files, or `source` lies among those of the unfinished restore.
pub fn check_target(config: &ReplicaConfig, source: &Path) -> Result<(), BootstrapError> {
    let directory = &config.data_dir;
    let contains_source = |path: &PathBuf| match (path.canonicalize(), source.canonicalize()) {
        (Ok(path), Ok(source)) => source.starts_with(path),
        _ => false,
    };
    let is_unfinished =
        directory.join(UNFINISHED).is_dir() && !partial_files(directory).iter().any(contains_source);
    let is_partial = |name: &str| is_unfinished && partial_files(directory).contains(&directory.join(name));
    // A missing directory is created later, and any I/O error is reported then.
    let names = DiskFiles.list(directory).unwrap_or_default();
    if names.iter().all(|name| bootstrap::is_ignorable(name) || is_partial(name)) {
        return Ok(());
    }
    Err(BootstrapError::NotEmpty { directory: directory.display().to_string() })
}

/// Creates an empty log that is durably marked as purged up to the checkpoint. Without that marker, the empty
/// log would be mistaken for the complete history if the checkpoint were later corrupted.
fn begin_log(directory: PathBuf, applied: LogId) -> Result<(), StorageError> {
    let options = LogOptions { writer: WriterMode::Inline, ..LogOptions::new(&directory) };
    let (mut log, _) = LogStore::open(options, OpenMode::New)?;
    let purged = async {
        log.save_vote(&Vote::new(applied.leader_id.term, applied.leader_id.node_id)).await?;
        log.purge(applied).await?;
        log.flush().await
    };
    let purged = purged.now_or_never().expect("an inline writer does not wait");
    Ok(purged.map_err(|source| LogError::Io { action: "purge", path: directory, source })?)
}

/// Reads and verifies the snapshot.
fn read(snapshot: &Path, scratch: &Path) -> Result<State, CheckpointError> {
    if snapshot.is_dir() {
        let detail = "it is a directory; to make a snapshot file from a backup, run: \
                      quorate backup restore --from DIR --snapshot FILE";
        return Err(CheckpointError::io("read", snapshot)(io::Error::new(
            io::ErrorKind::IsADirectory,
            detail,
        )));
    }
    let seekable = spool(snapshot, scratch).map_err(CheckpointError::io("copy", snapshot))?;
    let state = SnapshotReader::open(&ReadOnlyFiles::default(), &seekable)?.load()?;
    // The checkpoint needs the space of the copy.
    if seekable != snapshot {
        std::fs::remove_file(&seekable).map_err(CheckpointError::io("remove", &seekable))?;
    }
    Ok(state)
}

/// Returns a path at which the snapshot can be read by offset. Standard input (`-`) and pipes are first copied
/// into `scratch`.
fn spool(snapshot: &Path, scratch: &Path) -> io::Result<PathBuf> {
    let mut input: Box<dyn io::Read> = match snapshot.metadata() {
        _ if snapshot == Path::new("-") => Box::new(io::stdin()),
        Ok(found) if !found.is_file() => Box::new(File::open(snapshot)?),
        _ => return Ok(snapshot.into()),
    };
    let copy = scratch.join("piped-snapshot");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&copy)?;
    io::copy(&mut input, &mut file)?;
    Ok(copy)
}
