//! Checks a ZooKeeper server's directory, and stages its new files for the [`installation`]. A dry run does that too.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use quorate_core::cluster::ClusterRecord;
use quorate_core::id::Zxid;

use super::contents::Contents;
use super::installation::{self, RECEIPT, Receipt, STAGED};
use super::{Options, Written};
use crate::files::{History, VERSION_DIR, snapshot_writer};
use crate::in_place::disk::{copy_owner, create, create_directory, list, sync_directory};
use crate::in_place::{Command, Host, Phase, Stage};
use crate::{Error, Report, Result};

/// The staging directory of a dry run, which leaves even the files of an interrupted run alone.
const DRY_RUN: &str = "quorate.dry-run";

pub(super) struct Output {
    pub host: Host,
    is_dry_run: bool,
    /// A private directory for the new files, which is removed on drop.
    staging: PathBuf,
    /// `version-2`, if this run has created it.
    created: Option<PathBuf>,
    _lock: Option<File>,
}

impl Output {
    /// Locks the directory, and reads the host's phase.
    pub fn open(options: &Options) -> Result<Output> {
        let directory = options.directory.clone().resolve()?;
        let lock = directory.lock()?;
        let is_dry_run = options.is_dry_run;
        let staging = directory.data_dir.join(VERSION_DIR).join(if is_dry_run { DRY_RUN } else { STAGED });
        Ok(Output { host: Host::read(&directory)?, is_dry_run, staging, created: None, _lock: lock })
    }

    /// Completes an earlier run that was committed. Returns that run's result if this one `is_same`, so that nothing
    /// is left to do.
    pub fn resume(&self, is_same: impl Fn(&Receipt) -> bool, report: &dyn Report) -> Result<Option<Written>> {
        let Host { directory, phase, .. } = &self.host;
        let Some(receipt) = installation::receipt(directory)? else { return Ok(None) };
        match phase {
            Phase::Returning if !is_same(&receipt) => {
                return Err(self.host.reason().with_hint("run it again with the same source and --epoch"));
            }
            Phase::Returning if self.is_dry_run => installation::rehearse(directory)?,
            Phase::Returning => installation::complete(&self.host, report)?,
            _ if !is_same(&receipt) || directory.is_locked_out() => return Ok(None),
            Phase::Returned => report.note("this host has its files already"),
            // A host without a member's data shows no other sign of the earlier run.
            Phase::ZooKeeper if self.is_repeat(receipt.written.epoch) => {
                report.note("this host has its files already");
            }
            _ => return Ok(None),
        }
        Ok(Some(receipt.written))
    }

    /// Creates the staging directory, and tries every step of the installation.
    pub fn prepare(&mut self) -> Result {
        self.host.admit(Command::Back)?;
        let files = self.host.directory.data_dir.join(VERSION_DIR);
        self.created = (!files.exists()).then(|| files.clone());
        create_directory(&files)
            .and_then(|()| fs::DirBuilder::new().mode(0o700).recursive(true).create(&self.staging))
            // ZooKeeper's user owns at least one of the two directories.
            .and_then(|()| copy_owner(&files, &self.staging))
            .and_then(|()| copy_owner(&self.host.directory.data_dir, &self.staging))
            .map_err(|error| self.failure(error))?;
        installation::rehearse(&self.host.directory)
    }

    /// Empties the staging directory, and returns a path in it.
    pub fn scratch_file(&self) -> Result<PathBuf> {
        self.clear().map_err(|error| self.failure(error))?;
        Ok(self.staging.join("cluster.qsnap"))
    }

    /// Checks that the state of `cluster` supersedes what the directory holds.
    pub fn check(&self, cluster: &ClusterRecord, epoch: u64) -> Result {
        let Host { directory, marker, .. } = &self.host;
        let (path, found) = (directory.data_dir.display(), directory.history()?);
        let stage = marker.as_ref().map(|marker| marker.stage);
        if matches!(stage, Some(Stage::Imported(id)) if id != cluster.id && !cluster.ancestors.contains(&id))
        {
            let error = Error::conflict(format!("the data of {path} has moved to another cluster"));
            return Err(error.with_hint("check --endpoints, or the backup's location"));
        }
        let is_superseded = directory.is_locked_out() && found.epoch < epoch;
        if found == History::default() || is_superseded || self.is_repeat(epoch) {
            return Ok(());
        }
        Err(Error::conflict(format!("{path} has ZooKeeper's files ({found}), which may be in use"))
            .with_hint(format!("if they are not, empty {VERSION_DIR} in dataDir and dataLogDir")))
    }

    /// Returns whether an earlier run has installed the files of this epoch.
    pub fn is_repeat(&self, epoch: u64) -> bool {
        self.host.directory.history().is_ok_and(|found| found == History { epoch, zxid: epoch << 32 })
    }

    /// Writes the new files into the staging directory, in place of earlier ones.
    pub fn stage(&self, contents: &Contents<'_>, written: &Written) -> Result {
        let epoch = written.epoch;
        let zxid = epoch << 32;
        let receipt = Receipt { written: written.clone(), is_final: contents.is_final };
        let write = || {
            self.clear()?;
            create(&self.staging.join(format!("snapshot.{zxid:x}")), 0o600, |file| {
                snapshot_writer::write(file, zxid, &contents.sessions(), || contents.nodes(Zxid(zxid)))
            })?;
            for name in ["currentEpoch", "acceptedEpoch"] {
                create(&self.staging.join(name), 0o644, |mut file| write!(file, "{epoch}"))?;
            }
            create(&self.staging.join(RECEIPT), 0o600, |mut file| {
                file.write_all(&serde_json::to_vec(&receipt)?)
            })?;
            sync_directory(&self.staging)
        };
        write().map_err(|error| self.failure(error))
    }

    /// Replaces ZooKeeper's files with the staged ones.
    pub fn commit(&self, report: &dyn Report) -> Result {
        installation::commit(&self.host.directory)?;
        installation::complete(&self.host, report)
    }

    fn clear(&self) -> io::Result<()> {
        list(&self.staging)?.iter().try_for_each(fs::remove_file)
    }

    fn failure(&self, error: io::Error) -> Error {
        Error::in_file(&self.host.directory.data_dir.join(VERSION_DIR), error)
            .with_hint("remove the cause, and run the command again")
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // After a commit, the first no longer exists, and the second is not empty.
        let _ = fs::remove_dir_all(&self.staging);
        let _ = self.created.as_ref().map(fs::remove_dir);
    }
}
