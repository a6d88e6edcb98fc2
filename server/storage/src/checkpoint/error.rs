//! Checkpoint and snapshot errors, with recovery advice for the operator.

use std::io;
use std::path::{Path, PathBuf};

use quorate_core::cluster::version::VersionPrefixError;

/// Recovery advice for a corrupt checkpoint that cannot be rebuilt.
const ADVICE: &str = "The member cannot start: rebuilding its state requires either the full log, or a \
     valid snapshot and all log entries after it, and it has neither. Move the directory aside, and \
     add the member again under a new id with `quorate cluster replace`, or with the setting peers \
     `quorate cluster reconcile`. If no quorum is left, recover from another member or restore a backup";

/// An error while reading or writing a checkpoint. It is local to this member and never sent to a client.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// An I/O operation failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The failed operation, as a verb such as "open".
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The checkpoint is corrupt.
    #[error("the checkpoint in {} is damaged: {what}. {ADVICE}", directory.display())]
    Damaged {
        /// The checkpoint's directory.
        directory: PathBuf,
        /// A description of the corruption.
        what: String,
    },
    /// Files of the checkpoint are missing, or are older than the log needs.
    #[error("the checkpoint in {} is incomplete: {what}. {ADVICE}", directory.display())]
    Missing {
        /// The checkpoint's directory.
        directory: PathBuf,
        /// What is missing.
        what: String,
    },
    /// The temporary copy on which a checkpoint is validated cannot be written.
    #[error("cannot write a temporary copy of the checkpoint to {}: {source}; set TMPDIR to another directory", path.display())]
    NoScratch {
        /// The temporary file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A checkpoint file outside sled is corrupt, such as a snapshot or a file of sorted changes.
    #[error("{} is damaged at offset {offset}: {what}. The file was not loaded", path.display())]
    DamagedFile {
        /// The file's path, or a label for a snapshot that is being received from a peer.
        path: PathBuf,
        /// The byte offset in the file at which the corruption was found.
        offset: u64,
        /// A description of the corruption.
        what: String,
    },
    /// The file was written by a newer release.
    #[error(
        "{} has format {version}, but this release reads format {known}: start the release that wrote it, \
         or a newer one",
        path.display()
    )]
    UnknownFormat {
        /// The path of the file.
        path: PathBuf,
        /// The file's format version.
        version: u32,
        /// The format version that this release reads.
        known: u32,
    },
    /// The checkpoint's cluster version or metadata format requires a newer release.
    #[error("{}: {reason}", path.display())]
    Newer {
        /// The file or directory.
        path: PathBuf,
        /// The error that names the unsupported version.
        reason: VersionPrefixError,
    },
    /// A snapshot was installed while the checkpoint was being written or read.
    #[error("the checkpoint was superseded by an installed snapshot")]
    Superseded,
    /// A compaction ran out of disk space, and has left the checkpoint unchanged.
    #[error("checkpoint compaction was postponed")]
    Postponed,
    /// A received snapshot has become the checkpoint, but its state is not in memory.
    #[error(
        "the received snapshot does not fit in memory beside the current tree, and is loaded at the next start"
    )]
    NotLoaded,
    /// A snapshot file was abandoned, because it would use disk space that the log needs.
    #[error(
        "not enough disk space for a snapshot file, beside the {} MiB that must stay free (see disk_reserve_mb); \
         free up at least {} MiB on the member that sends it, or delete that much data",
        free_min >> 20,
        missing.div_ceil(1 << 20)
    )]
    LowDisk {
        /// The number of further bytes that the file needs, at least.
        missing: u64,
        /// The number of bytes that must stay free.
        free_min: u64,
    },
    /// There is no checkpoint to make a snapshot from.
    #[error("no checkpoint has been written yet")]
    Empty,
    /// The checkpoint thread ended: the member is stopping.
    #[error("the member is stopping")]
    Stopped,
}

impl CheckpointError {
    /// Describes the damage without advice, if the error means that stored data is corrupt or missing.
    pub fn damage(&self) -> Option<String> {
        match self {
            CheckpointError::Damaged { directory, what } => {
                Some(format!("the checkpoint in {} is damaged: {what}", directory.display()))
            }
            CheckpointError::Missing { directory, what } => {
                Some(format!("the checkpoint in {} is incomplete: {what}", directory.display()))
            }
            CheckpointError::DamagedFile { path, offset, what } => {
                Some(format!("{} is damaged at offset {offset}: {what}", path.display()))
            }
            CheckpointError::Io { source, .. } => {
                crate::files::is_unavailable(source).then(|| self.to_string())
            }
            _ => None,
        }
    }

    /// Returns a function that adds the failed action and its path to an I/O error.
    pub fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CheckpointError {
        let path = path.to_path_buf();
        move |source| CheckpointError::Io { action, path, source }
    }

    /// Returns whether a write failed for lack of disk space. Optional work, such as compaction, is postponed
    /// after such an error instead of stopping the member.
    pub fn is_out_of_space(&self) -> bool {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        let CheckpointError::Io { source, .. } = self else { return false };
        matches!(source.kind(), StorageFull | QuotaExceeded | FileTooLarge)
    }

    pub(crate) fn damaged(directory: &Path, what: impl Into<String>) -> CheckpointError {
        CheckpointError::Damaged { directory: directory.to_path_buf(), what: what.into() }
    }

    pub(crate) fn missing(directory: &Path, what: impl Into<String>) -> CheckpointError {
        CheckpointError::Missing { directory: directory.to_path_buf(), what: what.into() }
    }

    /// Returns the error with the directory `from` replaced by `to` in its path.
    pub(super) fn moved(mut self, from: &Path, to: &Path) -> CheckpointError {
        use CheckpointError::{Damaged, DamagedFile, Io, Missing, Newer, UnknownFormat};
        if let Io { path, .. }
        | Damaged { directory: path, .. }
        | Missing { directory: path, .. }
        | DamagedFile { path, .. }
        | UnknownFormat { path, .. }
        | Newer { path, .. } = &mut self
            && let Ok(rest) = path.strip_prefix(from)
        {
            *path = to.components().chain(rest.components()).collect();
        }
        self
    }

    pub(crate) fn damaged_file(path: &Path, offset: u64, what: impl Into<String>) -> CheckpointError {
        CheckpointError::DamagedFile { path: path.to_path_buf(), offset, what: what.into() }
    }
}
