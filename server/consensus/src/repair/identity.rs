//! A member's bootstrap file and owner files, which together say which files are its current ones.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_storage::bootstrap_file::{self, BootstrapFileError, BootstrapRecord};
use quorate_storage::files::Files;
use quorate_storage::owner_file::{self, Owner, OwnerFileError};

use super::{NO_GENERATION, RepairError};
use crate::startup::{CHECKPOINT, LOG};

/// The identity of an open data directory. The methods block on the disk.
///
/// The record is kept in memory, so that an older copy of the file never becomes the base of a change.
pub(crate) struct Identity {
    files: Arc<dyn Files>,
    directory: PathBuf,
    record: Mutex<BootstrapRecord>,
}

impl Identity {
    pub fn load(files: Arc<dyn Files>, directory: &Path) -> Result<Identity, RepairError> {
        let record = Mutex::new(read_record(files.as_ref(), directory)?);
        Ok(Identity { files, directory: directory.into(), record })
    }

    /// Creates the owner files of a directory that need not have them yet.
    pub fn create_owner_files(&self) -> Result<(), RepairError> {
        let record = self.record.lock();
        if record.generation == NO_GENERATION { self.write_owner_files(&record) } else { Ok(()) }
    }

    /// Records that the owner files, the vote file and the boot counter exist, and must exist from now on.
    pub fn begin_first_generation(&self) -> Result<(), RepairError> {
        let mut record = self.record.lock();
        if record.generation != NO_GENERATION {
            return Ok(());
        }
        record.generation = 1;
        self.write(&record)
    }

    /// Sets the marker of a repair, and raises the generation. `replace_files` gets the new generation.
    ///
    /// The bootstrap file changes first, and the owner files last. A crash in between leaves files of an earlier
    /// generation, which a start does not trust.
    pub fn begin_repair<E: From<RepairError>>(
        &self,
        replace_files: impl FnOnce(u64) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut record = self.record.lock();
        // The owner files are ahead if the bootstrap file is an older copy.
        let owners = self.owned_directories().map(|directory| Owner::read(self.files.as_ref(), &directory));
        let generations = owners.into_iter().flatten().flatten().map(|owner| owner.generation);
        record.generation = generations.fold(Owner::of(&record).generation, u64::max) + 1;
        record.is_repairing = true;
        self.write(&record)?;
        replace_files(record.generation)?;
        Ok(self.write_owner_files(&record)?)
    }

    /// Removes the marker of a repair.
    pub fn end_repair(&self) -> Result<(), RepairError> {
        // Release 0.5.0 began its repairs without raising the generation.
        if self.record.lock().generation == NO_GENERATION {
            self.begin_repair(|_| Ok::<(), RepairError>(()))?;
        }
        let mut record = self.record.lock();
        record.is_repairing = false;
        self.write(&record)
    }

    /// Rewrites the files that are damaged, and returns the path of one that was.
    pub fn repair(&self) -> Result<Option<PathBuf>, RepairError> {
        let record = self.record.lock();
        let files = self.files.as_ref();
        let mut repaired = None;
        match bootstrap_file::read(files, &self.directory) {
            // An older copy has been put back.
            Ok(Some(stored)) if stored != *record && stored.incarnation_id == record.incarnation_id => {
                repaired = Some(self.directory.join(bootstrap_file::NAME))
            }
            Err(BootstrapFileError::Damaged { path, .. }) => repaired = Some(path),
            Ok(_) | Err(BootstrapFileError::Io { .. }) => {}
        }
        if repaired.is_some() {
            self.write(&record)?;
        }
        for directory in self.owned_directories() {
            // A file that is missing or has other contents may be on a volume that was just mounted here. Rewriting
            // it would make the next start trust that volume.
            if let Err(OwnerFileError::Damaged { path }) = Owner::read(files, &directory) {
                Owner::of(&record).write(files, &directory)?;
                repaired = Some(path);
            }
        }
        Ok(repaired)
    }

    /// Returns the files without which the next start would wait.
    pub fn paths(&self) -> Vec<PathBuf> {
        let mut paths = vec![self.directory.join(bootstrap_file::NAME)];
        // The lock is held during writes, which this call must not wait for.
        if self.record.try_lock().is_some_and(|record| record.generation != NO_GENERATION) {
            paths.extend(self.owned_directories().map(|directory| directory.join(owner_file::NAME)));
        }
        paths
    }

    fn write(&self, record: &BootstrapRecord) -> Result<(), RepairError> {
        Ok(bootstrap_file::write(self.files.as_ref(), &self.directory, record)?)
    }

    fn write_owner_files(&self, record: &BootstrapRecord) -> Result<(), RepairError> {
        for directory in self.owned_directories() {
            Owner::of(record).write(self.files.as_ref(), &directory)?;
        }
        Ok(())
    }

    fn owned_directories(&self) -> [PathBuf; 2] {
        [CHECKPOINT, LOG].map(|name| self.directory.join(name))
    }
}

/// Reads the bootstrap file of a directory that must have one.
pub(super) fn read_record(files: &dyn Files, directory: &Path) -> Result<BootstrapRecord, RepairError> {
    let record = bootstrap_file::read(files, directory)?;
    record.ok_or_else(|| RepairError::NoIdentity { path: directory.join(bootstrap_file::NAME) })
}
