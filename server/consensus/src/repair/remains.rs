//! Reads whatever is usable in a stopped member's data directory, for `quorated verify` and `quorated recover`.
//!
//! A start ends at the first fault. This goes on around wrong bytes and unreadable blocks, and writes nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::state::State;
use quorate_runtime::metrics::Metrics;
use quorate_storage::bootstrap_file::{self, BootstrapFileError, BootstrapRecord};
use quorate_storage::checkpoint::{CheckpointError, ReadOnlySled, check_covers_purged};
use quorate_storage::damaged_files;
use quorate_storage::data_dir::lock_shared;
use quorate_storage::files::{self, Files, ReadOnlyFiles};
use quorate_storage::log_store::{GapContents, InspectedLog, LogError, LogStore, Salvaged, salvage};
use quorate_storage::snapshot_store::SnapshotStore;
use quorate_storage::types::LogId;

use super::inspection::{check_generation, read_generations};
use super::{NO_GENERATION, RepairError};
use crate::startup::{self, CHECKPOINT, Disk, LOG, OFFLINE_INDEX_SEED, SNAPSHOTS, StorageError};

/// Whether damage affects writes that a member has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// The intact files have all of those writes.
    None,
    /// The files do not show whether writes are lost.
    Unknown,
    /// Data is lost that the member had synced.
    Lost,
}

/// The usable contents of a data directory. No member can start there while this exists.
pub(crate) struct Remains {
    /// The member's identity, unless that is lost.
    pub record: Option<BootstrapRecord>,
    /// The newest intact checkpoint or snapshot file.
    pub base: Base,
    /// The log that continues `base` the furthest.
    pub log: Salvaged,
    /// The first damage of the current log.
    pub log_error: Option<LogError>,
    /// The damage of the current checkpoint.
    pub checkpoint_error: Option<CheckpointError>,
    /// Why the log may not be this member's current one.
    pub owner_error: Option<RepairError>,
    _lock: Option<fs::File>,
}

/// A state, and the last entry that it includes.
pub(crate) struct Base {
    pub state: State,
    pub applied: Option<LogId>,
}

/// Returns a disk that reads through `files`. See [`ReadOnlySled`] for `spare_scratch`.
pub(crate) fn read_only_disk(files: ReadOnlyFiles, spare_scratch: Option<PathBuf>) -> Disk {
    let checkpoints = Arc::new(ReadOnlySled { files: files.clone(), spare_scratch });
    Disk { files: Arc::new(files), checkpoints, ..Disk::real() }
}

impl Remains {
    /// Reads `directory` from a [`read_only_disk`].
    ///
    /// # Errors
    /// The directory is in use, is not a member's, needs a newer release, or may not be read.
    pub fn read(directory: &Path, disk: &Disk) -> Result<Remains, StorageError> {
        let files = disk.files.as_ref();
        let lock = lock_shared(directory)?;
        let record = read_record(files, directory)?;
        let is_repairing = record.as_ref().is_some_and(|record| record.is_repairing);
        let has_vote_file = record.as_ref().is_some_and(|record| record.generation != NO_GENERATION);
        let log_directory = directory.join(LOG);

        let options = startup::log_options(&log_directory, disk, &Metrics::new());
        let inspected = InspectedLog::read(options, has_vote_file);
        let owner_error = record.as_ref().and_then(|record| {
            let generations = read_generations(files, directory, record, inspected.as_ref().ok());
            generations.and_then(|[of_log, _]| check_generation(&log_directory, of_log, record)).err()
        });
        let (purged, log_error) = match inspected {
            Ok(log) => (log.purged(), None),
            Err(error) if error.damage().is_some() => (None, Some(error)),
            Err(error) => return Err(error.into()),
        };
        let (base, checkpoint_error) = read_base(directory, disk, purged, is_repairing)?;

        let mut log = salvage(&disk.files, &log_directory, base.applied)?;
        if log_error.is_none() {
            // What a crash has left unfinished is no damage.
            log.gaps.clear();
        }
        // An unfinished repair may have fetched less than it has set aside.
        for kept in damaged_files::newest_first(files, &log_directory).iter().filter(|_| is_repairing) {
            let kept = salvage(&disk.files, kept, base.applied)?;
            if last_of(&kept) > last_of(&log) {
                log = kept;
            }
        }
        Ok(Remains { record, base, log, log_error, checkpoint_error, owner_error, _lock: lock })
    }

    /// Returns the last entry that can be recovered.
    pub fn last(&self) -> Option<LogId> {
        last_of(&self.log).or(self.base.applied)
    }

    /// Returns whether acknowledged writes are missing from what can be recovered.
    pub fn impact(&self) -> Impact {
        let has_gap = |contents| self.log.gaps.iter().any(|gap| gap.contents == contents);
        let recovered = self.last();
        // Entries of an earlier term than the base are obsolete, even if their indexes are higher.
        let has_later_entries =
            self.log.last > recovered && self.log.last.map(|id| id.index) > recovered.map(|id| id.index);
        if has_later_entries || has_gap(GapContents::Synced { next_index: None }) {
            return Impact::Lost;
        }
        // Without its owner and its synced end, an older copy of the log looks complete.
        let may_be_outdated =
            self.owner_error.is_some() || self.record.as_ref().is_none_or(|record| record.is_repairing);
        let has_unknown_end =
            self.log_error.as_ref().is_some_and(|error| !LogStore::is_segment(error.path()));
        if may_be_outdated || has_unknown_end || has_gap(GapContents::LastWrite) {
            return Impact::Unknown;
        }
        Impact::None
    }
}

fn last_of(log: &Salvaged) -> Option<LogId> {
    log.entries.last().map(|entry| entry.log_id)
}

/// Returns `None` for a member whose bootstrap file is lost.
fn read_record(files: &dyn Files, directory: &Path) -> Result<Option<BootstrapRecord>, StorageError> {
    match bootstrap_file::read(files, directory) {
        Ok(Some(record)) if record.is_member => Ok(Some(record)),
        Ok(None) if LogStore::exists(files, &directory.join(LOG)) => Ok(None),
        Ok(_) => Err(StorageError::NoMember { directory: directory.into() }),
        Err(BootstrapFileError::Damaged { .. }) => Ok(None),
        Err(BootstrapFileError::Io { source, .. }) if files::is_unavailable(&source) => Ok(None),
        Err(error) => Err(RepairError::from(error).into()),
    }
}

/// Loads the newest intact state, and returns the damage of the current checkpoint with it.
fn read_base(
    directory: &Path,
    disk: &Disk,
    purged: Option<LogId>,
    is_repairing: bool,
) -> Result<(Base, Option<CheckpointError>), CheckpointError> {
    let current = directory.join(CHECKPOINT);
    let (mut loaded, damage) = match disk.checkpoints.inspect(&current, OFFLINE_INDEX_SEED) {
        Ok(inspected) => {
            let meta = inspected.loaded.as_ref().map(|(_, meta)| meta);
            let damage = check_covers_purged(meta, purged, &current).err();
            (inspected.loaded, damage)
        }
        Err(error) if error.damage().is_some() => (None, Some(error)),
        Err(error) => return Err(error),
    };
    if loaded.is_none() && is_repairing {
        let kept = damaged_files::newest_first(disk.files.as_ref(), &current);
        loaded = kept.iter().find_map(|kept| disk.checkpoints.inspect(kept, OFFLINE_INDEX_SEED).ok()?.loaded);
    }
    let snapshots = SnapshotStore::new(disk.files.clone(), directory.join(SNAPSHOTS));
    if (loaded.is_none() || damage.is_some())
        && let Some(file) = snapshots.newest()?
        && loaded.as_ref().is_none_or(|(_, meta)| meta.applied < file.meta.applied)
    {
        // Two trees may not fit in memory.
        drop(loaded);
        loaded = Some((snapshots.reader(&file.path)?.load()?, file.meta));
    }
    let base = match loaded {
        Some((state, meta)) => Base { state, applied: Some(meta.applied) },
        None => Base { state: State::new(), applied: None },
    };
    Ok((base, damage))
}
