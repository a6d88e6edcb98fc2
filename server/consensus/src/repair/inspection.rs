//! Reads and validates a member's data directory, and changes nothing in it.

use std::io;
use std::path::Path;

use quorate_runtime::metrics::Metrics;
use quorate_storage::boot_counter_file::{BootCounter, BootCounterFile, BootCounterFileError};
use quorate_storage::bootstrap_file::{BootstrapFileError, BootstrapRecord};
use quorate_storage::checkpoint::CheckpointError;
use quorate_storage::files::{self, Files};
use quorate_storage::log_store::{InspectedLog, LogError};
use quorate_storage::owner_file::{Owner, OwnerFileError};
use quorate_storage::snapshot_store::UsableCheckpoint;

use super::{NO_GENERATION, RepairError, identity, lost_writes};
use crate::bootstrap::BootstrapError;
use crate::startup::{self, CHECKPOINT, Disk, LOG, Opened, StorageError};

/// A data directory from which its member can start without its peers' data.
pub struct Inspection {
    /// The member's identity.
    pub record: BootstrapRecord,
    /// The log.
    pub log: InspectedLog,
    /// The checkpoint, with the state loaded from it.
    pub checkpoint: UsableCheckpoint,
    /// Whether the checkpoint's directory has lost its owner file, together with the checkpoint.
    lacks_owner: bool,
}

/// A fault of a member's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// A description without advice.
    pub what: String,
    /// What may end the fault.
    pub kind: FaultKind,
}

/// What may end a [`Fault`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The log or the checkpoint has wrong bytes. Only a repair from the peers ends that.
    Corrupt,
    /// The log or the checkpoint is missing, unreadable or outdated. It may come back, or the peers replace it.
    Unavailable,
    /// The member's identity, or the target of a link, is missing or unreadable. It may come back, but no peer can help.
    Irreplaceable,
    /// The files are another member's, which a repair must not touch.
    Foreign,
}

impl Inspection {
    /// Reads all files in `directory`, and loads the checkpoint. For `index_seed`, see
    /// [`quorate_core::state::State::with_index_seed`].
    ///
    /// # Errors
    /// The member cannot start from these files. [`Fault::of`] says whether that may change.
    pub fn read(
        directory: &Path,
        disk: &Disk,
        metrics: &Metrics,
        index_seed: u64,
    ) -> Result<Inspection, StorageError> {
        let files = disk.files.as_ref();
        lost_writes::check(files, directory)?;
        let record = identity::read_record(files, directory)?;
        check_boot_counter(&BootCounterFile::new(disk.files.clone(), directory), &record)?;

        let log_directory = directory.join(LOG);
        let checkpoint_directory = directory.join(CHECKPOINT);
        check_links(files, directory)?;
        let log = InspectedLog::read(
            startup::log_options(&log_directory, disk, metrics),
            record.generation != NO_GENERATION,
        );
        let [log_generation, checkpoint_generation] =
            read_generations(files, directory, &record, log.as_ref().ok())?;
        check_generation(&log_directory, log_generation, &record)?;
        // A checkpoint that is gone altogether has no generation, and can often be rebuilt.
        if checkpoint_generation.is_some() {
            check_generation(&checkpoint_directory, checkpoint_generation, &record)?;
        }

        let log = log?;
        let checkpoint = startup::inspect_checkpoint(directory, disk, log.purged(), index_seed)?;
        if checkpoint.stored_meta().is_some() {
            check_generation(&checkpoint_directory, checkpoint_generation, &record)?;
        }
        let lacks_owner = record.generation != NO_GENERATION && checkpoint_generation.is_none();
        Ok(Inspection { record, log, checkpoint, lacks_owner })
    }

    /// Returns the damage that opening the directory repairs from its other files, if any.
    pub fn damage(&self) -> Option<String> {
        self.checkpoint.damage().or_else(|| self.log.vote_damage())
    }

    /// Opens the files for writing, which cleans up after a crash and repairs [`Inspection::damage`].
    pub(super) fn open(self, directory: &Path, disk: &Disk, index_seed: u64) -> Result<Opened, StorageError> {
        if self.lacks_owner {
            let owner = Owner::of(&self.record);
            owner.write(disk.files.as_ref(), &directory.join(CHECKPOINT)).map_err(RepairError::from)?;
        }
        let mut opened =
            startup::open_inspected(directory, disk, self.log.open()?, self.checkpoint, index_seed)?;
        opened.stores.is_repairing = self.record.is_repairing;
        Ok(opened)
    }
}

impl Fault {
    /// Returns the fault that `error` shows. Returns `None` if neither time nor a repair ends the error, as with a
    /// missing permission or a newer release's files.
    pub fn of(error: &StorageError) -> Option<Fault> {
        use FaultKind::{Corrupt, Foreign, Irreplaceable, Unavailable};
        let (what, kind) = match error {
            StorageError::Log(error @ (LogError::Missing { .. } | LogError::Io { .. })) => {
                (error.damage()?, Unavailable)
            }
            StorageError::Log(error) => (error.damage()?, Corrupt),
            StorageError::Checkpoint(
                error @ (CheckpointError::Missing { .. } | CheckpointError::Io { .. }),
            ) => (error.damage()?, Unavailable),
            StorageError::Checkpoint(error) => (error.damage()?, Corrupt),
            StorageError::Repair(error) => {
                let if_unreadable = |source: &io::Error, kind| files::is_unavailable(source).then_some(kind);
                let kind = match error {
                    RepairError::Generation { .. } => Unavailable,
                    RepairError::OwnerFile(OwnerFileError::Damaged { .. }) => Corrupt,
                    RepairError::OwnerFile(OwnerFileError::Io { source, .. }) => {
                        if_unreadable(source, Unavailable)?
                    }
                    RepairError::Foreign { .. } => Foreign,
                    RepairError::NoIdentity { .. } | RepairError::DanglingLink { .. } => Irreplaceable,
                    RepairError::BootstrapFile(BootstrapFileError::Io { source, .. })
                    | RepairError::BootCounter(BootCounterFileError::Io { source, .. }) => {
                        if_unreadable(source, Irreplaceable)?
                    }
                    _ => return None,
                };
                (error.to_string(), kind)
            }
            _ => return None,
        };
        Some(Fault { what, kind })
    }
}

/// Fails if the log's or the checkpoint's directory is a link to a volume that is absent. A repair could not write there.
fn check_links(files: &dyn Files, directory: &Path) -> Result<(), RepairError> {
    let names = files.list(directory).unwrap_or_default();
    for name in names.iter().filter(|name| [LOG, CHECKPOINT].contains(&name.as_str())) {
        let path = directory.join(name);
        if files.list(&path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Err(RepairError::DanglingLink { path });
        }
    }
    Ok(())
}

fn check_boot_counter(file: &BootCounterFile, record: &BootstrapRecord) -> Result<(), StorageError> {
    match file.read_if_exists().map_err(RepairError::from)? {
        // A missing file would count as no boot, and the peers would then reject the whole directory as an older copy.
        None if record.generation != NO_GENERATION => {
            Err(RepairError::NoIdentity { path: file.path().into() }.into())
        }
        Some(BootCounter::RolledBack { known }) => {
            Err(BootstrapError::rolled_back(record.id, file.directory(), known).into())
        }
        _ => Ok(()),
    }
}

/// Returns the generations in the owner files of the log and the checkpoint. Another member's files outrank every other
/// fault, because a repair would set them aside.
pub(super) fn read_generations(
    files: &dyn Files,
    data_dir: &Path,
    record: &BootstrapRecord,
    log: Option<&InspectedLog>,
) -> Result<[Option<u64>; 2], RepairError> {
    let directories = [LOG, CHECKPOINT].map(|name| data_dir.join(name));
    let owners = directories.each_ref().map(|directory| Owner::read(files, directory));
    for (directory, owner) in directories.iter().zip(&owners) {
        if let Ok(Some(owner)) = owner
            && owner.incarnation_id != record.incarnation_id
        {
            return Err(RepairError::Foreign { directory: directory.into(), member: owner.member });
        }
    }
    // A repair by release 0.5.0, after a rollback, drops the generation from the bootstrap file and the log, but leaves
    // the owner files. The member writes those again.
    if record.generation == NO_GENERATION && log.is_some_and(|log| !log.has_generation()) {
        return Ok([None, None]);
    }
    let [first, second] = owners.map(|owner| match owner {
        // The member does not depend on the file yet, and writes it again.
        Err(OwnerFileError::Damaged { .. }) if record.generation == NO_GENERATION => Ok(None),
        owner => owner.map(|owner| owner.map(|owner| owner.generation)),
    });
    Ok([first?, second?])
}

/// Checks the generation that was `found` in the owner file of `directory`.
pub(super) fn check_generation(
    directory: &Path,
    found: Option<u64>,
    record: &BootstrapRecord,
) -> Result<(), RepairError> {
    let expected = Owner::of(record).generation;
    match found {
        Some(found) if found == expected => Ok(()),
        None if record.generation == NO_GENERATION => Ok(()),
        found => Err(RepairError::Generation { directory: directory.into(), found, expected }),
    }
}
