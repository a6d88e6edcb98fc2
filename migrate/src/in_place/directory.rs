//! Records which of the two programs owns a ZooKeeper server's directory, and keeps the other one out.
//!
//! The marker is outside Quorate's own data directory, so that it outlives the loss of that directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_backup::{Error, Result};
use serde::{Deserialize, Serialize};

use super::Plan;
use crate::files::{History, ServerFiles, read_number};

/// The name that `myid` has while ZooKeeper must not start.
pub const RETIRED_ID_FILE: &str = "myid.retired";
const ID_FILE: &str = "myid";
const MARKER_FILE: &str = "moved-to-quorate.json";
/// A standalone server needs no `myid`, but fails on one that is no number, and prints it.
const INVALID_ID: &str = "(this data has moved to Quorate; see `quorate migrate back`)\n";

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
        let path = self.marker_path();
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| Error::in_file(&path, error)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::in_file(&path, error)),
        }
    }

    pub fn mark(&self, stage: Stage, plan: Plan) -> Result {
        let write = || {
            let log_dir = self.log_dir.as_ref().map(std::path::absolute).transpose()?;
            self.replace(MARKER_FILE, &serde_json::to_vec(&Marker { stage, plan, log_dir })?)
        };
        write().map_err(|error| Error::in_file(&self.marker_path(), error))
    }

    /// Returns whether a move in place or a cutover has retired `myid`.
    pub fn is_taken_over(&self) -> bool {
        self.data_dir.join(RETIRED_ID_FILE).exists()
    }

    /// Returns whether there is a `myid`, retired or not.
    pub(crate) fn has_id(&self) -> bool {
        self.is_taken_over() || self.data_dir.join(ID_FILE).exists()
    }

    /// Returns whether a member holds the lock of its default data directory.
    pub(crate) fn has_running_member(&self) -> bool {
        File::open(self.data_dir.join("quorate/LOCK")).is_ok_and(|lock| lock.try_lock_shared().is_err())
    }

    /// Keeps ZooKeeper from starting here. `standalone` is the id of a server without peers.
    pub fn take_over(&self, standalone: Option<u64>) -> Result {
        let id_file = self.data_dir.join(ID_FILE);
        let retire = || {
            if read_number(&id_file).is_ok() {
                rename(&id_file, &self.data_dir.join(RETIRED_ID_FILE))?;
            }
            let Some(id) = standalone.filter(|_| !id_file.exists()) else { return Ok(()) };
            if !self.is_taken_over() {
                self.replace(RETIRED_ID_FILE, format!("{id}\n").as_bytes())?;
            }
            self.replace(ID_FILE, INVALID_ID.as_bytes())
        };
        retire().map_err(|error| Error::in_file(&id_file, error))
    }

    /// Lets ZooKeeper start here again, and no longer Quorate.
    pub(crate) fn hand_back(&self) -> Result {
        if let Some(marker) = self.marker()? {
            self.mark(Stage::Returned, marker.plan)?;
        }
        let retired = self.data_dir.join(RETIRED_ID_FILE);
        if self.is_taken_over() {
            rename(&retired, &self.data_dir.join(ID_FILE))
                .map_err(|error| Error::in_file(&retired, error))?;
        }
        Ok(())
    }

    /// Creates a file for the owner of `dataDir`, and makes its contents durable.
    pub(crate) fn create(&self, path: &Path, fill: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        let file = File::create_new(path)?;
        fill(&file)?;
        self.give_to_owner(path)?;
        file.sync_all()
    }

    /// Gives what root has created to the owner of `dataDir`, who runs the servers.
    pub(crate) fn give_to_owner(&self, path: &Path) -> io::Result<()> {
        #[cfg(unix)]
        {
            use std::os::unix::fs::{MetadataExt, lchown};
            let owner = self.data_dir.metadata()?;
            if path.metadata()?.uid() == 0 {
                lchown(path, Some(owner.uid()), Some(owner.gid()))?;
            }
        }
        Ok(())
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let temporary = self.data_dir.join(format!("{name}.tmp"));
        if temporary.exists() {
            fs::remove_file(&temporary)?;
        }
        self.create(&temporary, |mut file| file.write_all(bytes))?;
        rename(&temporary, &self.data_dir.join(name))
    }
}

/// Renames durably within one directory.
pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent().map_or(Ok(()), sync_directory)
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(path)?.sync_all() } else { Ok(()) }
}
