//! Records which of the two programs owns a ZooKeeper server's directory, and keeps the other one out.
//!
//! The marker is outside Quorate's own data directory, so that it outlives the loss of that directory.
//!
//! ZooKeeper is kept out by a *fence*: files that it takes for its newest transaction logs, and cannot read. Renaming
//! `myid` is not enough, because packages and entry points put that file back.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Plan;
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
const FENCE_FILES: [&str; 2] = ["log.7ffffffffffffffe.moved-to-quorate", "log.7fffffffffffffff."];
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
            self.replace(&self.marker_path(), &serde_json::to_vec(&Marker { stage, plan, log_dir })?)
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

    /// Takes the `dataLogDir` from the marker unless it is set, and checks for mistyped paths.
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
        self.log_dir = self.log_dir.or(marked);
        Ok(self)
    }

    /// Returns whether there is a `myid`, retired or not.
    pub(crate) fn has_id(&self) -> bool {
        [ID_FILE, RETIRED_ID_FILE].iter().any(|name| self.data_dir.join(name).exists())
    }

    /// Returns whether a member holds the lock of its default data directory.
    pub(crate) fn has_running_member(&self) -> bool {
        File::open(self.data_dir.join(MEMBER_DIR).join("LOCK"))
            .is_ok_and(|lock| lock.try_lock_shared().is_err())
    }

    /// Keeps ZooKeeper from starting here. `standalone` is the id of a server without peers.
    pub fn take_over(&self, standalone: Option<u64>) -> Result {
        for directory in self.fenced_directories() {
            self.write_fence(&directory).map_err(|error| Error::in_file(&directory, error))?;
        }
        let id_file = self.data_dir.join(ID_FILE);
        let retire = || {
            if read_number(&id_file).is_ok() {
                rename(&id_file, &self.data_dir.join(RETIRED_ID_FILE))?;
            }
            let Some(id) = standalone.filter(|_| !id_file.exists()) else { return Ok(()) };
            if !self.is_taken_over() {
                self.replace(&self.data_dir.join(RETIRED_ID_FILE), format!("{id}\n").as_bytes())?;
            }
            self.replace(&id_file, INVALID_ID.as_bytes())
        };
        retire().map_err(|error| Error::in_file(&id_file, error))
    }

    /// Keeps a stopped ZooKeeper server from starting again, after its data has been copied to other hosts.
    ///
    /// # Errors
    /// Fails if the directory has no files of ZooKeeper, or is not writable.
    pub fn fence(self) -> Result {
        let directory = self.resolve()?;
        if ServerFiles::open(&directory.data_dir, directory.log_dir.as_deref())?.directory().is_none() {
            return Err(Error::usage(format!(
                "--data-dir must be the dataDir of zoo.cfg, which has {VERSION_DIR}"
            )));
        }
        directory.take_over(None)
    }

    /// Abandons a move on this host, so that ZooKeeper can start from the files that it had before. Returns where
    /// the member's data was set aside, if it was in `dataDir`. It can be repeated after an interruption.
    ///
    /// # Errors
    /// Fails without a change if the member is running, or the operator has not confirmed the loss of later writes.
    pub fn reset(self, is_confirmed: bool) -> Result<Option<PathBuf>> {
        let directory = self.resolve()?;
        let (path, marker) = (directory.data_dir.display(), directory.marker_path());
        if directory.has_running_member() {
            return Err(Error::conflict(format!("the member on {path} is running")).with_hint("stop it"));
        }
        if directory.is_locked_out() && !is_confirmed {
            return Err(Error::conflict(format!(
                "ZooKeeper's files in {path} lack all writes and locks since the move. Unless a leader with newer \
                 files synchronizes this server, the writes are lost, and locks that are held can be given again"
            ))
            .with_hint(
                "use `quorate migrate back`, which loses nothing; or pass --discard-writes, and stop all members one \
                 session timeout before ZooKeeper starts",
            ));
        }
        let member = directory.data_dir.join(MEMBER_DIR);
        let kept = set_aside(&member).map_err(|error| Error::in_file(&member, error))?;
        directory.release()?;
        remove_if_present(&marker).map_err(|error| Error::in_file(&marker, error))?;
        Ok(kept)
    }

    /// Lets ZooKeeper start here again, and no longer Quorate.
    pub(crate) fn hand_back(&self) -> Result {
        if let Some(marker) = self.marker()? {
            self.mark(Stage::Returned, marker.plan)?;
        }
        self.release()
    }

    /// Undoes [`Directory::take_over`].
    fn release(&self) -> Result {
        for path in
            self.fenced_directories().flat_map(|directory| FENCE_FILES.map(|name| directory.join(name)))
        {
            remove_if_present(&path).map_err(|error| Error::in_file(&path, error))?;
        }
        let (retired, id_file) = (self.data_dir.join(RETIRED_ID_FILE), self.data_dir.join(ID_FILE));
        let restored = match self.is_taken_over() {
            true if retired.exists() || read_number(&id_file).is_err() => rename(&retired, &id_file),
            _ => remove_if_present(&retired),
        };
        restored.map_err(|error| Error::in_file(&retired, error))
    }

    fn write_fence(&self, directory: &Path) -> io::Result<()> {
        if !directory.exists() {
            fs::create_dir(directory)?;
            self.give_to_owner(directory)?;
            sync_directory(&self.data_dir)?;
        }
        let paths = FENCE_FILES.map(|name| directory.join(name));
        paths
            .iter()
            .filter(|path| !path.exists())
            .try_for_each(|path| self.replace(path, FENCE_TEXT.as_bytes()))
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

    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        // ZooKeeper would read a temporary file whose name starts like a log's.
        let temporary = path.with_file_name("quorate.tmp");
        remove_if_present(&temporary)?;
        self.create(&temporary, |mut file| file.write_all(bytes))?;
        rename(&temporary, path)
    }
}

/// Renames `path`, if it exists, to an unused name that ends in `.old-N`. Returns the new path.
pub fn set_aside(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut names = (1..u32::MAX).map(|number| path.with_added_extension(format!("old-{number}")));
    let unused = names.find(|name| !name.exists()).filter(|_| path.exists());
    unused.map(|unused| rename(path, &unused).map(|()| unused)).transpose()
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| path.parent().map_or(Ok(()), sync_directory)),
    }
}

/// Renames durably within one directory.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent().map_or(Ok(()), sync_directory)
}

/// Makes the entries of a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(path)?.sync_all() } else { Ok(()) }
}
