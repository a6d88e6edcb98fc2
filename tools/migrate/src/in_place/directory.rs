//! Records which of the two programs owns a ZooKeeper server's directory, and keeps the other one out.
//!
//! The marker is outside Quorate's own data directory, so that it outlives the loss of that directory.
//!
//! ZooKeeper is kept out by a *fence*: files that it takes for its newest transaction logs, and cannot read. Renaming
//! `myid` is not enough, because packages and entry points put that file back.

use std::fs::{File, TryLockError};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::disk::{create_directory, read_json, remove_if_present, rename, replace, try_moving};
use super::{Command, Host, MemberRecord, Plan};
use crate::files::{History, ServerFiles, VERSION_DIR, read_number};
use crate::{Error, Result};

/// The name that `myid` has while ZooKeeper must not start.
pub const RETIRED_ID_FILE: &str = "myid.retired";
const ID_FILE: &str = "myid";
const MARKER_FILE: &str = "moved-to-quorate.json";
/// A standalone server needs no `myid`, but fails on one that is no number, and prints it.
const INVALID_ID: &str = "(this data has moved to Quorate; see `quorate migrate back`)\n";
/// The default data directory of a member, within `dataDir`.
pub const MEMBER_DIR: &str = "quorate";
/// The files of the fence. ZooKeeper names the first in its error, but reads a log with a suffix only since 3.6. Every
/// release reads the second, because Java drops the empty suffix. No release of Quorate takes either for a log.
pub(crate) const FENCE_FILES: [&str; 2] = ["log.7ffffffffffffffe.moved-to-quorate", "log.7fffffffffffffff."];
const FENCE_TEXT: &str = "This data has moved to Quorate and is outdated. This file keeps ZooKeeper from serving it.\n\
     To return with all writes, run `quorate migrate back`. To discard them, run `quorate migrate reset`.\n";

/// A server's `dataDir` and `dataLogDir`.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    pub data_dir: PathBuf,
    pub log_dir: Option<PathBuf>,
}

/// The record of a move in place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    pub stage: Stage,
    pub plan: Plan,
    /// The `dataLogDir`, which the way back must clear.
    pub log_dir: Option<PathBuf>,
    /// Whether an abandoned move has imported the same files. Their sessions may have taken locks since.
    #[serde(default)]
    pub is_repeated: bool,
}

/// How far a move has come on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// This member has served no client yet.
    Importing,
    /// ZooKeeper's files are outdated by the cluster with this id.
    Imported(u128),
    /// Quorate's files are outdated, because the data has moved back.
    Returned,
}

impl Directory {
    pub(crate) fn files(&self) -> Result<ServerFiles> {
        ServerFiles::find(&self.data_dir, self.log_dir.as_ref().unwrap_or(&self.data_dir))
    }

    /// Returns how far ZooKeeper's files reach, without verifying them.
    pub fn history(&self) -> Result<History> {
        // The operator may have reclaimed the disk of the logs after the move.
        let files = self.files().or_else(|_| ServerFiles::find(&self.data_dir, &self.data_dir))?;
        Ok(files.history())
    }

    pub fn marker_path(&self) -> PathBuf {
        self.data_dir.join(MARKER_FILE)
    }

    pub fn marker(&self) -> Result<Option<Marker>> {
        read_json(&self.marker_path())
    }

    /// Records that this host takes part in the import of `plan`.
    pub fn begin_import(&self, plan: Plan, is_repeated: bool) -> Result {
        self.write_marker(Marker { stage: Stage::Importing, plan, log_dir: None, is_repeated })
    }

    /// Advances the marker, if there is one.
    pub fn mark(&self, stage: Stage) -> Result {
        self.marker()?.map_or(Ok(()), |marker| self.write_marker(Marker { stage, ..marker }))
    }

    fn write_marker(&self, marker: Marker) -> Result {
        let write = || {
            let log_dir = self.log_dir.as_ref().map(std::path::absolute).transpose()?;
            replace(&self.marker_path(), &serde_json::to_vec(&Marker { log_dir, ..marker })?)
        };
        write().map_err(|error| Error::in_file(&self.marker_path(), error))
    }

    /// Returns whether a move in place or a cutover has retired `myid`.
    pub fn is_taken_over(&self) -> bool {
        // It may be a link into a package that has been removed.
        self.data_dir.join(RETIRED_ID_FILE).symlink_metadata().is_ok()
    }

    /// Returns whether ZooKeeper cannot have been started here since a move.
    pub(crate) fn is_locked_out(&self) -> bool {
        self.is_taken_over()
            || FENCE_FILES.iter().any(|name| self.data_dir.join(VERSION_DIR).join(name).exists())
    }

    /// Returns the directories that the fence is written to. The operator may have reclaimed the disk of the logs.
    pub fn fenced_directories(&self) -> impl Iterator<Item = PathBuf> {
        let logs = self.log_dir.as_ref().map(|parent| parent.join(VERSION_DIR)).filter(|logs| logs.is_dir());
        logs.into_iter().chain([self.data_dir.join(VERSION_DIR)])
    }

    /// Takes the `dataLogDir` from the marker or the member's record unless it is set, and checks for mistyped paths.
    pub(crate) fn resolve(mut self) -> Result<Directory> {
        if self.data_dir.ends_with(VERSION_DIR) {
            return Err(Error::usage(format!(
                "--data-dir must be the dataDir of zoo.cfg, without {VERSION_DIR}"
            )));
        }
        if !self.data_dir.is_dir() {
            let error = Error::usage(format!("--data-dir {} is not a directory", self.data_dir.display()));
            return Err(error.with_hint("pass the dataDir of zoo.cfg, or create it for a new server"));
        }
        let marked = self.marker()?.and_then(|marker| marker.log_dir);
        let record = MemberRecord::read(&self.data_dir)?.unwrap_or_default();
        let is_copy = record.is_in_copy(&self.data_dir);
        let recorded = marked.or(record.log_dir);
        if is_copy && recorded.is_some() && self.log_dir.is_none() {
            let problem = format!("--data-dir is a copy of {}", record.written_to.display());
            return Err(Error::usage(problem).with_hint("pass its own dataLogDir as --log-dir"));
        }
        self.log_dir = self.log_dir.or(recorded);
        Ok(self)
    }

    /// Returns whether there is a `myid`, retired or not.
    pub(crate) fn has_id(&self) -> bool {
        [ID_FILE, RETIRED_ID_FILE].iter().any(|name| self.data_dir.join(name).exists())
    }

    /// Keeps other commands from changing this directory until the result is dropped.
    pub fn lock(&self) -> Result<Option<File>> {
        let Ok(lock) = File::open(&self.data_dir) else { return Ok(None) };
        // Some network file systems cannot lock a directory, which must not prevent the way back.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            let problem =
                format!("another `quorate migrate` command is working on {}", self.data_dir.display());
            return Err(Error::conflict(problem).with_hint("wait until it has ended"));
        }
        Ok(Some(lock))
    }

    /// Keeps ZooKeeper from starting here. `standalone` is the id of a server without peers.
    pub fn take_over(&self, standalone: Option<u64>) -> Result {
        self.write_fence()?;
        let id_file = self.data_dir.join(ID_FILE);
        let retire = || {
            if let Ok(id) = read_number(&id_file) {
                let retired = self.data_dir.join(RETIRED_ID_FILE);
                // A `myid` that is a mount point stays. The fence suffices.
                rename(&id_file, &retired).or_else(|_| replace(&retired, format!("{id}\n").as_bytes()))?;
            }
            let Some(id) = standalone.filter(|_| !id_file.exists()) else { return Ok(()) };
            if !self.is_taken_over() {
                replace(&self.data_dir.join(RETIRED_ID_FILE), format!("{id}\n").as_bytes())?;
            }
            replace(&id_file, INVALID_ID.as_bytes())
        };
        retire().map_err(|error| Error::in_file(&id_file, error))
    }

    /// Keeps a stopped ZooKeeper server from starting again, after its data has been copied to other hosts.
    ///
    /// # Errors
    /// Fails if the directory has no files of ZooKeeper, or is not writable.
    pub fn fence(self) -> Result {
        let directory = self.resolve()?;
        let _lock = directory.lock()?;
        let host = Host::read(&directory)?;
        host.admit(Command::Fence)?;
        if ServerFiles::open(&directory.data_dir, directory.log_dir.as_deref())?.directory().is_none() {
            return Err(Error::usage(format!(
                "--data-dir must be the dataDir of zoo.cfg, which has {VERSION_DIR}"
            )));
        }
        directory.take_over(None)?;
        host.remove_obsolete_marker()
    }

    /// Tries the steps of [`Directory::release`] and of a change to the marker, and leaves everything as it was.
    pub(crate) fn try_release(&self) -> Result {
        let mut files = vec![self.marker_path(), self.data_dir.join(RETIRED_ID_FILE)];
        files.extend(self.needs_id().then(|| self.data_dir.join(ID_FILE)));
        try_moving(&self.data_dir, &files)?;
        for directory in self.fenced_directories().filter(|directory| directory.exists()) {
            try_moving(&directory, &FENCE_FILES.map(|name| directory.join(name)))?;
        }
        Ok(())
    }

    /// Undoes [`Directory::take_over`].
    pub(crate) fn release(&self) -> Result {
        for path in
            self.fenced_directories().flat_map(|directory| FENCE_FILES.map(|name| directory.join(name)))
        {
            remove_if_present(&path).map_err(|error| Error::in_file(&path, error))?;
        }
        let (retired, id_file) = (self.data_dir.join(RETIRED_ID_FILE), self.data_dir.join(ID_FILE));
        let restored = match self.needs_id() {
            true => rename(&retired, &id_file),
            false => remove_if_present(&retired),
        };
        restored.map_err(|error| Error::in_file(&retired, error))
    }

    /// Returns whether `myid.retired` must replace `myid`. A `myid` that is right already stays, because it may be a
    /// mount point.
    fn needs_id(&self) -> bool {
        let retired = self.data_dir.join(RETIRED_ID_FILE);
        match read_number(&self.data_dir.join(ID_FILE)) {
            Ok(id) => read_number(&retired).is_ok_and(|original| original != id),
            Err(_) => self.is_taken_over(),
        }
    }

    pub(crate) fn write_fence(&self) -> Result {
        for directory in self.fenced_directories() {
            create_directory(&directory).map_err(|error| Error::in_file(&directory, error))?;
            for path in FENCE_FILES.map(|name| directory.join(name)).iter().filter(|path| !path.exists()) {
                replace(path, FENCE_TEXT.as_bytes()).map_err(|error| Error::in_file(&directory, error))?;
            }
        }
        Ok(())
    }
}
