//! Log storage errors, with recovery advice for the operator.

use std::io;
use std::path::{Path, PathBuf};

/// Recovery advice for a corrupt or incomplete log.
const ADVICE: &str = "The member cannot start, because running with an incomplete Raft log could lose \
     acknowledged writes. Move the directory aside, and add the member again under a new id with `quorate cluster \
     replace`, or with the setting peers `quorate cluster reconcile`. If no quorum is left, `quorated recover` \
     creates a new cluster from the most complete member";

/// An error while opening or using the log. It is local to this member and never sent to a client.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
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
    /// Data that was previously synced is corrupt.
    #[error("{} is damaged at offset {offset}: {what}. {ADVICE}", path.display())]
    Damaged {
        /// The path of the corrupt segment file.
        path: PathBuf,
        /// The byte offset of the first corrupt batch or field.
        offset: u64,
        /// A description of the corruption.
        what: String,
    },
    /// The log ends before a batch that is known to have been synced.
    #[error(
        "{} is damaged at offset {offset}: the log ends with batch {last}, but batch {synced} was synced. {ADVICE}",
        path.display()
    )]
    Shortened {
        /// The path of the segment file in which the log ends.
        path: PathBuf,
        /// The byte offset at which the log ends.
        offset: u64,
        /// The sequence number of the last valid batch.
        last: u64,
        /// The sequence number of the last batch that is known to have been synced.
        synced: u64,
    },
    /// A required segment is missing.
    #[error("{} is missing: {what}. {ADVICE}", path.display())]
    Missing {
        /// The path of the missing segment file, or of the log's directory if there are no segments.
        path: PathBuf,
        /// An explanation of why the segment must exist.
        what: String,
    },
    /// The segment was written by a newer release.
    #[error(
        "{} has log format {version}, but this release reads format {}: start the release that wrote it, or \
         a newer one",
        path.display(), super::format::VERSION
    )]
    UnknownFormat {
        /// The path of the segment file.
        path: PathBuf,
        /// The segment's format version.
        version: u32,
    },
    /// A new log was requested, but the directory already contains segments.
    #[error(
        "{} already contains a log, but this member has not been initialised yet: the directory belongs to \
         another member or to an interrupted restore. Choose an empty data directory, or move this one \
         aside",
        path.display()
    )]
    NotEmpty {
        /// The log's directory.
        path: PathBuf,
    },
}

impl LogError {
    /// Describes the damage without advice, if the error means that stored data is corrupt or missing.
    pub fn damage(&self) -> Option<String> {
        match self {
            LogError::Damaged { path, offset, what } => {
                Some(format!("{} is damaged at offset {offset}: {what}", path.display()))
            }
            LogError::Shortened { path, offset, .. } => {
                Some(format!("{} is damaged at offset {offset}: the log has lost its end", path.display()))
            }
            LogError::Missing { path, .. } => Some(format!("{} is missing", path.display())),
            LogError::Io { source, .. } => crate::files::is_unavailable(source).then(|| self.to_string()),
            LogError::UnknownFormat { .. } | LogError::NotEmpty { .. } => None,
        }
    }

    /// Returns the file or directory that the error is about.
    pub fn path(&self) -> &Path {
        use LogError::{Damaged, Io, Missing, NotEmpty, Shortened, UnknownFormat};
        let (Io { path, .. }
        | Damaged { path, .. }
        | Shortened { path, .. }
        | Missing { path, .. }
        | UnknownFormat { path, .. }
        | NotEmpty { path }) = self;
        path
    }

    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LogError {
        let path = path.to_path_buf();
        move |source| LogError::Io { action, path, source }
    }

    pub(super) fn damaged(path: &Path, offset: u64, what: impl Into<String>) -> LogError {
        LogError::Damaged { path: path.to_path_buf(), offset, what: what.into() }
    }
}

/// Wraps the error in the `io::Error` that openraft's storage traits require, keeping its message.
impl From<LogError> for io::Error {
    fn from(error: LogError) -> io::Error {
        let kind = match &error {
            LogError::Io { source, .. } => source.kind(),
            _ => io::ErrorKind::InvalidData,
        };
        io::Error::new(kind, error)
    }
}
