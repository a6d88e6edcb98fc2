//! Replaces the files in a ZooKeeper server's directory. The old ones are renamed, never deleted.
//!
//! `myid` returns last, so that ZooKeeper cannot start on a directory that is partly replaced.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_backup::{Error, Result};
use quorate_core::cluster::ClusterRecord;

use super::Options;
use super::contents::Contents;
use crate::files::{History, VERSION_DIR, snapshot_writer};
use crate::in_place::directory::{rename, sync_directory};
use crate::in_place::{Directory, Stage};

pub(super) struct Output {
    directory: Directory,
    stage: Option<Stage>,
    /// A private directory for the new files, which is removed on drop.
    staging: PathBuf,
}

impl Output {
    /// Checks that the directories are writable, and creates the staging directory.
    pub fn open(options: &Options) -> Result<Output> {
        let mut directory = options.directory.clone();
        let marker = directory.marker()?;
        let stage = marker.as_ref().map(|marker| marker.stage);
        directory.log_dir = directory.log_dir.or(marker.and_then(|marker| marker.log_dir));
        if directory.data_dir.ends_with(VERSION_DIR) {
            return Err(Error::usage(format!(
                "--data-dir must be the dataDir of zoo.cfg, without {VERSION_DIR}"
            )));
        }
        if !directory.data_dir.is_dir() {
            let error =
                Error::usage(format!("--data-dir {} is not a directory", directory.data_dir.display()));
            return Err(error.with_hint("pass the dataDir of zoo.cfg, or create it for a new server"));
        }
        let name = format!("{VERSION_DIR}.new-{}-{}", quorate_backup::now_ms(), std::process::id());
        for parent in directory.log_dir.iter().chain([&directory.data_dir]) {
            let probe = parent.ancestors().find(|path| path.exists()).unwrap_or(Path::new(".")).join(&name);
            let probed = fs::create_dir(&probe).and_then(|()| fs::remove_dir(&probe));
            probed.map_err(|error| Error::in_file(parent, error))?;
        }
        let parent = if options.is_dry_run { std::env::temp_dir() } else { directory.data_dir.clone() };
        let staging = parent.join(name);
        let mut builder = fs::DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.create(&staging).map_err(|error| Error::in_file(&parent, error))?;
        Ok(Output { directory, stage, staging })
    }

    pub fn scratch_file(&self) -> PathBuf {
        self.staging.join("cluster.qsnap")
    }

    /// Checks that the state of `cluster` supersedes what the directory holds.
    pub fn check(&self, cluster: &ClusterRecord, epoch: u64) -> Result {
        let (path, found) = (self.directory.data_dir.display(), self.directory.history()?);
        if matches!(self.stage, Some(Stage::Imported(id)) if id != cluster.id && !cluster.ancestors.contains(&id))
        {
            let error = Error::conflict(format!("the data of {path} has moved to another cluster"));
            return Err(error.with_hint("check --endpoints, or the backup's location"));
        }
        let is_superseded = self.directory.is_taken_over() && found.epoch < epoch;
        let is_repeat = found == History { epoch, zxid: epoch << 32 };
        if found == History::default() || is_superseded || is_repeat {
            return Ok(());
        }
        Err(Error::conflict(format!("{path} has ZooKeeper's files ({found}), which may be in use"))
            .with_hint(format!("if they are not, move {VERSION_DIR} out of dataDir and dataLogDir")))
    }

    pub fn install(&self, contents: &Contents<'_>, epoch: u64) -> Result {
        self.replace_files(contents, epoch).map_err(|error| {
            Error::in_file(&self.directory.data_dir, error)
                .with_hint("remove the cause, and run the command again")
        })?;
        self.directory.hand_back()
    }

    fn replace_files(&self, contents: &Contents<'_>, epoch: u64) -> io::Result<()> {
        let (directory, zxid) = (&self.directory, epoch << 32);
        directory.create(&self.staging.join(format!("snapshot.{zxid:x}")), |file| {
            snapshot_writer::write(file, zxid, &contents.sessions(), || contents.nodes())
        })?;
        for name in ["currentEpoch", "acceptedEpoch"] {
            directory.create(&self.staging.join(name), |mut file| write!(file, "{epoch}"))?;
        }
        directory.give_to_owner(&self.staging)?;
        sync_directory(&self.staging)?;
        // With its old logs, a leader would send an outdated server only those, and not the snapshot.
        for parent in directory.log_dir.iter().chain([&directory.data_dir]) {
            set_aside(parent)?;
        }
        rename(&self.staging, &directory.data_dir.join(VERSION_DIR))?;
        if let Some(logs) = directory.log_dir.as_ref().map(|parent| parent.join(VERSION_DIR)) {
            fs::create_dir_all(&logs)?;
            directory.give_to_owner(&logs)?;
        }
        Ok(())
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // It no longer exists after a success.
        let _ = fs::remove_dir_all(&self.staging);
    }
}

fn set_aside(parent: &Path) -> io::Result<()> {
    let (current, mut names) =
        (parent.join(VERSION_DIR), (1..u32::MAX).map(|n| format!("{VERSION_DIR}.old-{n}")));
    match names.find(|name| !parent.join(name).exists()) {
        Some(unused) if current.exists() => rename(&current, &parent.join(unused)),
        _ => Ok(()),
    }
}
