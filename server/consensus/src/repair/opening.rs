//! Opens a data directory, and begins or resumes a repair if it is damaged.
//!
//! The log is replaced by an empty one that has the same vote. An intact checkpoint stays, because it holds only
//! committed entries. A damaged one is set aside too, since an empty log does not depend on it.

use quorate_runtime::metrics::Metrics;
use quorate_storage::bootstrap_file::{self, BootstrapRecord, RepairStage};
use quorate_storage::damaged_files;
use quorate_storage::log_store::{LogStore, OpenMode};

use super::{RepairError, RepairHistory};
use crate::config::ReplicaConfig;
use crate::startup::{self, CHECKPOINT, Disk, LOG, Opened, StorageError};

/// Like [`startup::open`] for an existing member, but replaces damaged files if the member's vote is intact.
///
/// # Errors
/// The files are inaccessible, are damaged without an intact vote file, or were damaged too often.
pub fn open(
    config: &ReplicaConfig,
    disk: &Disk,
    history: &RepairHistory,
    metrics: &Metrics,
    index_seed: u64,
) -> Result<Opened, StorageError> {
    history.check()?;
    let log = config.data_dir.join(LOG);
    let open = |mode| startup::open_as(config, disk, mode, metrics, index_seed);
    let mode = match read_record(history)?.repair {
        None => OpenMode::Existing,
        Some(RepairStage::Moving(number)) => set_log_aside(history, number).map(|()| OpenMode::Repair)?,
        Some(RepairStage::Fetching) => OpenMode::Repair,
    };
    let error = match open(mode) {
        Ok(opened) => {
            if let Some(damage) = opened.repaired.as_ref().filter(|_| mode == OpenMode::Existing) {
                tracing::warn!("repaired damage from this member's other files: {damage}");
                history.record(damage)?;
            }
            return Ok(opened);
        }
        Err(error) => error,
    };
    let damage = match &error {
        _ if !LogStore::has_vote_file(&disk.files, &log) => None,
        StorageError::Log(error) => error.damage(),
        StorageError::Checkpoint(error) => error.damage(),
        _ => None,
    };
    begin(history, &damage.ok_or(error)?)?;
    open(OpenMode::Repair)
}

fn begin(history: &RepairHistory, damage: &str) -> Result<(), RepairError> {
    let log = history.directory.join(LOG);
    let number = damaged_files::next_number(history.files.as_ref(), &log).map_err(RepairError::io(&log))?;
    if history.is_full() {
        // This fails, and leaves the files as they are.
        history.record(damage)?;
    }
    // The marker comes first, so that a crash does not count the same damage again.
    set_stage(history, Some(RepairStage::Moving(number)))?;
    history.record(damage)?;
    let kept = damaged_files::path(&log, number);
    tracing::error!(kept = %kept.display(), "repairing this member from its peers: {damage}");
    set_log_aside(history, number)
}

fn set_log_aside(history: &RepairHistory, number: u32) -> Result<(), RepairError> {
    let log = history.directory.join(LOG);
    LogStore::set_aside(&history.files, &log, &damaged_files::path(&log, number))?;
    set_stage(history, Some(RepairStage::Fetching))
}

/// Removes what repairs have set aside. Call this only if this member or a quorum has the data.
pub(super) fn remove_damaged_files(history: &RepairHistory) {
    for directory in [LOG, CHECKPOINT].map(|name| history.directory.join(name)) {
        if let Err(error) = damaged_files::remove_all(history.files.as_ref(), &directory) {
            tracing::warn!(%error, directory = %directory.display(), "failed to remove damaged files");
        }
    }
}

/// Durably sets or removes the marker.
pub(super) fn set_stage(history: &RepairHistory, repair: Option<RepairStage>) -> Result<(), RepairError> {
    let record = BootstrapRecord { repair, ..read_record(history)? };
    Ok(bootstrap_file::write(history.files.as_ref(), &history.directory, &record)?)
}

pub(super) fn read_record(history: &RepairHistory) -> Result<BootstrapRecord, RepairError> {
    let record = bootstrap_file::read(history.files.as_ref(), &history.directory)?;
    let path = history.directory.join(bootstrap_file::NAME);
    record.ok_or(RepairError::Io { path, source: std::io::ErrorKind::NotFound.into() })
}
