//! What a member that came from ZooKeeper has recorded about itself, so that no later command derives it again.
//!
//! The record is in the member's data directory. A copy beside the marker outlives the loss of that directory, and
//! says where the member lives. It is a file of its own, because it holds secrets, and because older releases rewrite
//! the marker without the fields that they do not know.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Plan;
use super::disk::{is_same, read_json, remove_if_present, replace_with_mode};
use crate::{Error, Result};

const NAME: &str = "quorate-member.json";

/// A member's location and effective settings at its last start. Its `Debug` output omits the settings.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberRecord {
    /// The directory that the record was written to.
    pub written_to: PathBuf,
    /// The data directory. It is stored relative to the record if it is below it, so that it stays right where the
    /// disk is mounted at another path.
    pub data_dir: Option<PathBuf>,
    /// ZooKeeper's `dataLogDir`.
    pub log_dir: Option<PathBuf>,
    /// The settings from all sources, as a configuration file with absolute paths.
    pub settings: Option<String>,
    /// The directory at which a relative path in the JAAS file starts.
    pub working_dir: PathBuf,
    /// The environment variables that gave the member some of ZooKeeper's system properties.
    pub variables: Vec<String>,
    /// The last import after which a member on this host has served clients.
    pub served: Option<Plan>,
    /// Where `migrate finish` takes the member. It lives there once `data_dir` has given up its bootstrap file.
    pub destination: Option<Destination>,
}

/// The result of `migrate finish`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    pub data_dir: PathBuf,
    pub config: PathBuf,
    pub unit: PathBuf,
    pub copied: Vec<CopiedFile>,
}

/// A key store or another file that the member now reads from a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopiedFile {
    pub from: PathBuf,
    pub to: PathBuf,
}

impl Destination {
    /// Returns the data directory that the configuration file names now, if it has a plain line for it.
    pub(super) fn configured_data_dir(&self) -> Option<PathBuf> {
        let text = std::fs::read_to_string(&self.config).ok()?;
        let (_, value) =
            text.lines().filter_map(|line| line.split_once('=')).find(|(key, _)| key.trim() == "data_dir")?;
        value.split(['"', '\'']).nth(1).map(PathBuf::from)
    }
}

impl MemberRecord {
    /// Reads the record in a member's data directory, or in ZooKeeper's.
    pub fn read(directory: &Path) -> Result<Option<MemberRecord>> {
        let hint = "run the command as root. If the file is damaged, remove it: the member \
                    writes it again at its next start";
        let record: Option<MemberRecord> =
            read_json(&directory.join(NAME)).map_err(|error| error.with_hint(hint))?;
        Ok(record.map(|record| MemberRecord {
            data_dir: record.data_dir.map(|path| directory.join(path)),
            ..record
        }))
    }

    /// Returns whether `directory` is a copy of the one that this record belongs to, as for a rehearsal. What the
    /// record names outside that directory then belongs to the original.
    pub(super) fn is_in_copy(&self, directory: &Path) -> bool {
        self.written_to.is_absolute()
            && self.written_to.join(NAME).exists()
            && !is_same(&self.written_to, directory)
    }

    /// Replaces the record in `directory`. Only the directory's owner can read it.
    pub fn write(&self, directory: &Path) -> Result {
        let path = directory.join(NAME);
        let write = || {
            let mut record = MemberRecord { written_to: directory.canonicalize()?, ..self.clone() };
            if let Some(data_dir) = &mut record.data_dir {
                let absolute = std::path::absolute(&data_dir)?;
                *data_dir =
                    absolute.strip_prefix(std::path::absolute(directory)?).unwrap_or(&absolute).into();
            }
            let bytes = serde_json::to_vec_pretty(&record)?;
            // An ordinary restart then needs no free space.
            if std::fs::read(&path).is_ok_and(|stored| stored == bytes) {
                return Ok(());
            }
            replace_with_mode(&path, 0o600, &bytes)
        };
        write().map_err(|error| Error::in_file(&path, error))
    }

    /// Removes the record in `directory`, if there is one.
    pub fn remove(directory: &Path) -> Result {
        remove_if_present(&directory.join(NAME)).map_err(|error| Error::in_file(directory, error))
    }
}

impl fmt::Debug for MemberRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberRecord").field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}
