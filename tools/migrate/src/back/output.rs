//! Replaces the files in a ZooKeeper server's directory. The old ones are renamed, never deleted.
//!
//! The new files are first staged beside them, which a dry run does too. The fence leaves with the old files in
//! `dataDir`, which go last, so that ZooKeeper cannot start on a directory that is partly replaced.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_core::cluster::ClusterRecord;
use quorate_core::id::Zxid;

use super::Options;
use super::contents::Contents;
use crate::files::{History, VERSION_DIR, snapshot_writer};
use crate::in_place::directory::{rename, set_aside, sync_directory};
use crate::in_place::{Directory, Stage};
use crate::{Error, Result};

/// The start of a staging directory's name.
const STAGING_PREFIX: &str = "version-2.new-";

pub(super) struct Output {
    directory: Directory,
    stage: Option<Stage>,
    /// A private directory for the new files, which is removed on drop.
    staging: PathBuf,
    /// The lock on that directory, which shows other runs that it is in use.
    _lock: Option<File>,
}

impl Output {
    /// Checks that the directories are writable, and creates the staging directory.
    pub fn open(options: &Options) -> Result<Output> {
        let directory = options.directory.clone().resolve()?;
        let stage = directory.marker()?.map(|marker| marker.stage);
        let name = format!("{STAGING_PREFIX}{}-{}", quorate_backup::now_ms(), std::process::id());
        for parent in directory.log_dir.iter().chain([&directory.data_dir]) {
            let probe = parent.ancestors().find(|path| path.exists()).unwrap_or(Path::new(".")).join(&name);
            let probed = fs::create_dir(&probe).and_then(|()| fs::remove_dir(&probe));
            probed.map_err(|error| Error::in_file(parent, error))?;
            check_movable(&parent.join(VERSION_DIR))?;
        }
        remove_abandoned(&directory.data_dir);
        let staging = directory.data_dir.join(name);
        let mut builder = fs::DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.create(&staging).map_err(|error| Error::in_file(&staging, error))?;
        Ok(Output { directory, stage, _lock: lock(&staging), staging })
    }

    /// Empties the staging directory, and returns a path in it.
    pub fn scratch_file(&self) -> Result<PathBuf> {
        self.clear().map_err(|error| self.failure(error))?;
        Ok(self.staging.join("cluster.qsnap"))
    }

    /// Checks that the state of `cluster` supersedes what the directory holds.
    pub fn check(&self, cluster: &ClusterRecord, epoch: u64) -> Result {
        let (path, found) = (self.directory.data_dir.display(), self.directory.history()?);
        if matches!(self.stage, Some(Stage::Imported(id)) if id != cluster.id && !cluster.ancestors.contains(&id))
        {
            let error = Error::conflict(format!("the data of {path} has moved to another cluster"));
            return Err(error.with_hint("check --endpoints, or the backup's location"));
        }
        let is_superseded = self.directory.is_locked_out() && found.epoch < epoch;
        if found == History::default() || is_superseded || self.is_repeat(epoch) {
            return Ok(());
        }
        Err(Error::conflict(format!("{path} has ZooKeeper's files ({found}), which may be in use"))
            .with_hint(format!("if they are not, move {VERSION_DIR} out of dataDir and dataLogDir")))
    }

    /// Returns whether an earlier run has installed the files of this epoch.
    pub fn is_repeat(&self, epoch: u64) -> bool {
        self.directory.history().is_ok_and(|found| found == History { epoch, zxid: epoch << 32 })
    }

    /// Writes the new files into the staging directory, in place of earlier ones.
    pub fn stage(&self, contents: &Contents<'_>, epoch: u64) -> Result {
        let (directory, zxid) = (&self.directory, epoch << 32);
        let write = || {
            self.clear()?;
            directory.create(&self.staging.join(format!("snapshot.{zxid:x}")), |file| {
                snapshot_writer::write(file, zxid, &contents.sessions(), || contents.nodes(Zxid(zxid)))
            })?;
            for name in ["currentEpoch", "acceptedEpoch"] {
                directory.create(&self.staging.join(name), |mut file| write!(file, "{epoch}"))?;
            }
            directory.give_to_owner(&self.staging)?;
            sync_directory(&self.staging)
        };
        write().map_err(|error| self.failure(error))
    }

    /// Replaces ZooKeeper's files with the staged ones.
    pub fn install(&self) -> Result {
        let directory = &self.directory;
        let replace = || {
            // With its old logs, a leader would send an outdated server only those, and not the snapshot.
            for parent in directory.log_dir.iter().chain([&directory.data_dir]) {
                set_aside(&parent.join(VERSION_DIR))?;
            }
            rename(&self.staging, &directory.data_dir.join(VERSION_DIR))?;
            if let Some(logs) = directory.log_dir.as_ref().map(|parent| parent.join(VERSION_DIR)) {
                fs::create_dir_all(&logs)?;
                directory.give_to_owner(&logs)?;
            }
            Ok(())
        };
        replace().map_err(|error| self.failure(error))?;
        directory.hand_back()
    }

    fn clear(&self) -> io::Result<()> {
        fs::read_dir(&self.staging)?.try_for_each(|entry| fs::remove_file(entry?.path()))
    }

    fn failure(&self, error: io::Error) -> Error {
        Error::in_file(&self.directory.data_dir, error)
            .with_hint("remove the cause, and run the command again")
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // It no longer exists after a success.
        let _ = fs::remove_dir_all(&self.staging);
    }
}

/// Removes the staging directories of interrupted runs, each of which can hold a whole snapshot.
fn remove_abandoned(data_dir: &Path) {
    for entry in fs::read_dir(data_dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(STAGING_PREFIX)
            && let Some(_lock) = lock(&entry.path())
        {
            // One that stays only takes space.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn lock(directory: &Path) -> Option<File> {
    File::open(directory).ok().filter(|directory| directory.try_lock().is_ok())
}

/// Checks that `path` is no mount point, which cannot be renamed.
fn check_movable(path: &Path) -> Result {
    #[cfg(unix)]
    {
        let device =
            |path: &Path| path.symlink_metadata().ok().map(|file| std::os::unix::fs::MetadataExt::dev(&file));
        if device(path).is_some_and(|own| Some(own) != device(&path.with_file_name("."))) {
            let error = Error::in_file(path, "is a mount point, so it cannot be set aside");
            return Err(error.with_hint("mount that disk at dataDir or dataLogDir instead"));
        }
    }
    Ok(())
}
