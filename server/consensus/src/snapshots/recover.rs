//! Disaster recovery: rebuilds the state from one member's disk after a majority has been lost permanently.
//!
//! The whole log is applied, including entries not known to be committed, because they may have been
//! acknowledged to a client. Opening a log or a checkpoint writes to it, so recovery opens a temporary copy,
//! and the surviving directory is only read.

use std::ops::Range;
use std::path::{Path, PathBuf};

use futures_util::FutureExt;
use openraft::type_config::alias::LogIdOf;
use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::batch::Batch;
use quorate_core::state::State;
use quorate_runtime::metrics::Metrics;
use quorate_storage::bootstrap_file::{self, BootstrapRecord};
use quorate_storage::damaged_files;
use quorate_storage::data_dir_copy::DataDirCopy;
use quorate_storage::files::DiskFiles;
use quorate_storage::log_store::{LogReader, OpenMode, WriterMode};
use quorate_storage::types::{EntryPayload, TypeConfig};

use crate::bootstrap::BootstrapError;
use crate::config::ReplicaConfig;
use crate::repair::RepairError;
use crate::startup::{self, Disk, LOG, StorageError};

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
    /// Whether the member was under repair, and so may lack entries that it has acknowledged.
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
    let mut newest = replay(config, &record, log.clone(), directory);
    if record.repair.is_none() {
        return newest;
    }
    // An unfinished repair may have fetched less than it has set aside.
    let numbers = damaged_files::numbers(&DiskFiles, &log).map_err(RepairError::io(&log))?;
    let position = |survivor: &Survivor| (survivor.log_end.term, survivor.log_end.index);
    newest = newest.and_then(|survivor| match position(&survivor) {
        (0, 0) => Err(StorageError::NoMember { directory: directory.into() }),
        _ => Ok(survivor),
    });
    for number in numbers {
        newest = match (newest, replay(config, &record, damaged_files::path(&log, number), directory)) {
            (Ok(one), Ok(other)) => Ok(std::cmp::max_by_key(one, other, position)),
            (Ok(one), Err(_)) => Ok(one),
            (Err(_), other) => other,
        };
    }
    newest
}

/// Loads the checkpoint, and applies the log in the directory `log` to it.
fn replay(
    config: &ReplicaConfig,
    record: &BootstrapRecord,
    log: PathBuf,
    directory: &Path,
) -> Result<Survivor, StorageError> {
    let disk = Disk { writer: WriterMode::Inline, ..Disk::real() };
    let startup::Opened { mut state, applied_index, mut stores, .. } =
        startup::open_log(config, &disk, log, OpenMode::Existing, &Metrics::new(), 0)?;
    let mut last = stores.durable.as_ref().map(|meta| meta.applied);
    if let Some(applied) = last {
        let settled = stores
            .log
            .reconcile_with_checkpoint(applied)
            .now_or_never()
            .expect("an inline writer does not wait");
        settled.map_err(|error| StorageError::State(error.to_string()))?;
    }
    let reader = stores.log.reader();
    let confirmed = reader.stats().committed.unwrap_or(0).max(applied_index);
    let first = if last.is_some() { applied_index + 1 } else { 0 };
    apply(&reader, first..u64::MAX, &mut state, &mut last, directory)?;
    let (term, index) = last.map_or((0, 0), |last| (last.leader_id.term, last.index));
    let log_end = LogEnd {
        member: record.id,
        cluster: record.cluster,
        term,
        index,
        unconfirmed: index.saturating_sub(confirmed),
        zxid: state.zxid(),
        time: state.time(),
        is_damaged: record.repair.is_some(),
    };
    Ok(Survivor { state, log_end })
}

/// Applies the log entries in `range` to `state`, and stores the id of the last one in `last`.
fn apply(
    reader: &LogReader,
    mut range: Range<u64>,
    state: &mut State,
    last: &mut Option<LogIdOf<TypeConfig>>,
    directory: &Path,
) -> Result<(), StorageError> {
    loop {
        let entries =
            reader.read(range.clone(), READ_BYTES).map_err(|error| StorageError::State(error.to_string()))?;
        let Some(end) = entries.last().map(|entry| entry.log_id) else { return Ok(()) };
        for entry in entries {
            let EntryPayload::Normal(payload) = &entry.payload else { continue };
            let (header, commands) = Batch::decode_all(&payload.0).map_err(|error| {
                let (index, path) = (entry.log_id.index, directory.display());
                StorageError::State(format!("{path}: log entry {index} cannot be applied: {error}"))
            })?;
            for command in &commands {
                state.apply(&header, command);
            }
        }
        *last = Some(end);
        range.start = end.index + 1;
    }
}
