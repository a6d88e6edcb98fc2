//! Disaster recovery: rebuilds the state from one member's disk after a majority has been lost permanently.
//!
//! The whole log is applied, including entries not known to be committed, because they may have been
//! acknowledged to a client. Opening a log or a checkpoint writes to it, so recovery opens a temporary copy,
//! and the surviving directory is only read.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::FutureExt;
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::batch::Batch;
use quorate_core::state::State;
use quorate_runtime::metrics::Metrics;
use quorate_storage::bootstrap_file::{self, BootstrapRecord};
use quorate_storage::checkpoint::Sled;
use quorate_storage::damaged_files;
use quorate_storage::data_dir_copy::DataDirCopy;
use quorate_storage::files::DiskFiles;
use quorate_storage::log_store::{WriterMode, salvage};
use quorate_storage::snapshot_store::{SnapshotStore, open_or_rebuild};
use quorate_storage::types::{Entry, EntryPayload, LogId};

use crate::bootstrap::BootstrapError;
use crate::config::ReplicaConfig;
use crate::repair::RepairError;
use crate::startup::{self, CHECKPOINT, Disk, LOG, Opened, SNAPSHOTS, StorageError};

/// The approximate number of log bytes read at once.
const READ_BYTES: usize = 4 << 20;

/// The data recovered from one member's disk.
#[derive(Debug)]
pub struct Survivor {
    /// The state after applying the whole log.
    pub state: State,
    /// The position of the end of the log.
    pub log_end: LogEnd,
}

/// The end of a member's log. Among several members, the one with the highest term, and then index, is the
/// most up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The member's id.
    pub member: u64,
    /// The cluster id.
    pub cluster: u128,
    /// The term of the last log entry.
    pub term: u64,
    /// The index of the last log entry.
    pub index: u64,
    /// The number of trailing entries that are not known to be committed.
    pub unconfirmed: u64,
    /// The zxid of the last transaction.
    pub zxid: Zxid,
    /// The timestamp of the recovered state, according to the leader's clock as recorded in the log entries.
    pub time: Timestamp,
    /// Whether the log was damaged, and so may lack entries that the member has acknowledged.
    pub is_damaged: bool,
}

/// Loads the checkpoint in `config.data_dir` and applies the whole log to it. Meanwhile, the directory `scratch`
/// holds a copy of the data.
///
/// # Errors
/// The directory is in use, is corrupt, or does not belong to a member.
pub fn survivor(config: &ReplicaConfig, scratch: &Path) -> Result<Survivor, StorageError> {
    let directory = &config.data_dir;
    let missing = || StorageError::NoMember { directory: directory.clone() };
    let copy = DataDirCopy::create(directory, scratch)?.ok_or_else(missing)?;
    // Errors name the original's files, because the copy no longer exists when the operator reads them.
    let in_original = |error| match error {
        error @ StorageError::NoMember { .. } => error,
        error => {
            let (copy, original) = (copy.path().to_string_lossy(), directory.to_string_lossy());
            StorageError::State(error.to_string().replace(&*copy, &original))
        }
    };
    read(&ReplicaConfig { data_dir: copy.path().into(), ..config.clone() }, directory).map_err(in_original)
}

/// Recovers the state from `config.data_dir`, a temporary copy of the member's data directory. `directory` is
/// the path of the original, and is used only in error messages.
fn read(config: &ReplicaConfig, directory: &Path) -> Result<Survivor, StorageError> {
    let record = bootstrap_file::read(&DiskFiles, &config.data_dir).map_err(BootstrapError::from)?;
    let record = record.filter(|record| record.is_member);
    let record = record.ok_or_else(|| StorageError::NoMember { directory: directory.into() })?;
    let log = config.data_dir.join(LOG);
    let disk = Disk { writer: WriterMode::Inline, ..Disk::real() };
    match startup::open(config, &disk, false, &Metrics::new(), 0) {
        Ok(opened) if !record.is_repairing => return replay(opened, &record, directory),
        Ok(opened) => drop(opened),
        Err(StorageError::Log(error)) if error.damage().is_some() => {}
        Err(error) => return Err(error),
    }
    let mut logs = vec![log.clone()];
    if record.is_repairing {
        // An unfinished repair may have fetched less than it has set aside.
        let numbers = damaged_files::numbers(&DiskFiles, &log).map_err(RepairError::io(&log))?;
        logs.extend(numbers.into_iter().map(|number| damaged_files::path(&log, number)));
    }
    salvage_newest(config, &logs, &record, directory)
}

/// Applies an intact log to the checkpoint.
fn replay(opened: Opened, record: &BootstrapRecord, directory: &Path) -> Result<Survivor, StorageError> {
    let Opened { state, mut stores, .. } = opened;
    let failed = |error: std::io::Error| StorageError::State(error.to_string());
    let applied = stores.durable.as_ref().map(|meta| meta.applied);
    if let Some(applied) = applied {
        let settled = stores.log.reconcile_with_checkpoint(applied).now_or_never();
        settled.expect("an inline writer does not wait").map_err(failed)?;
    }
    let (reader, mut replayed) = (stores.log.reader(), Replayed { state, last: applied });
    loop {
        let next = replayed.last.map_or(0, |last| last.index + 1);
        let entries = reader.read(next..u64::MAX, READ_BYTES).map_err(failed)?;
        if entries.is_empty() {
            let confirmed = reader.stats().committed.max(applied.map(|applied| applied.index));
            return Ok(replayed.finish(record, confirmed, false));
        }
        replayed.apply(entries, directory)?;
    }
}

/// Applies the usable entries of the most recent of several damaged `logs` to the checkpoint.
fn salvage_newest(
    config: &ReplicaConfig,
    logs: &[PathBuf],
    record: &BootstrapRecord,
    directory: &Path,
) -> Result<Survivor, StorageError> {
    let snapshots = SnapshotStore::open(Arc::new(DiskFiles), config.data_dir.join(SNAPSHOTS))?;
    let loaded = open_or_rebuild(&Sled, &config.data_dir.join(CHECKPOINT), &snapshots, None, 0)?.loaded;
    let (state, applied) =
        loaded.map_or_else(|| (State::new(), None), |(state, meta)| (state, Some(meta.applied)));
    let salvaged = logs.iter().map(|log| salvage(&DiskFiles, log, applied)).collect::<Result<Vec<_>, _>>()?;
    let newest = salvaged.into_iter().max_by_key(|entries| entries.last().map(|entry| entry.log_id));
    let mut replayed = Replayed { state, last: applied };
    replayed.apply(newest.unwrap_or_default(), directory)?;
    if replayed.last.is_none() {
        return Err(StorageError::State(format!(
            "{}: neither a checkpoint nor the start of the log is intact; recover from another member, or restore a backup",
            directory.display()
        )));
    }
    Ok(replayed.finish(record, applied.map(|applied| applied.index), true))
}

/// A state, and the last entry that was applied to it.
struct Replayed {
    state: State,
    last: Option<LogId>,
}

impl Replayed {
    fn apply(&mut self, entries: Vec<Entry>, directory: &Path) -> Result<(), StorageError> {
        for entry in entries {
            self.last = Some(entry.log_id);
            let EntryPayload::Normal(payload) = &entry.payload else { continue };
            let (header, commands) = Batch::decode_all(&payload.0).map_err(|error| {
                let (index, path) = (entry.log_id.index, directory.display());
                StorageError::State(format!("{path}: log entry {index} cannot be applied: {error}"))
            })?;
            for command in &commands {
                self.state.apply(&header, command);
            }
        }
        Ok(())
    }

    fn finish(self, record: &BootstrapRecord, confirmed: Option<u64>, is_damaged: bool) -> Survivor {
        let (term, index) = self.last.map_or((0, 0), |last| (last.leader_id.term, last.index));
        let log_end = LogEnd {
            member: record.id,
            cluster: record.cluster,
            term,
            index,
            unconfirmed: index.saturating_sub(confirmed.unwrap_or(0)),
            zxid: self.state.zxid(),
            time: self.state.time(),
            is_damaged,
        };
        Survivor { state: self.state, log_end }
    }
}
