//! Why a migration cannot continue.

use std::fmt::Display;
use std::path::Path;

/// A failure, with what the operator can do about it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The class of the failure.
    pub kind: ErrorKind,
    /// What failed, and on which file, server or node.
    pub message: String,
    /// A suggested remedy.
    pub hint: Option<String>,
}

/// The class of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// ZooKeeper's data is unreadable or incomplete, or the Quorate cluster cannot store it, for example
    /// because a node is too large.
    Invalid,
    /// The ensemble cannot be reached.
    Unreachable,
    /// The Quorate cluster or the ZooKeeper ensemble is in the wrong state for the migration command. For
    /// example, the cluster is not empty.
    Conflict,
}

impl Error {
    pub(crate) fn invalid(message: impl Into<String>) -> Error {
        Error { kind: ErrorKind::Invalid, message: message.into(), hint: None }
    }

    pub(crate) fn unreachable(message: impl Into<String>) -> Error {
        Error { kind: ErrorKind::Unreachable, message: message.into(), hint: None }
    }

    pub(crate) fn conflict(message: impl Into<String>) -> Error {
        Error { kind: ErrorKind::Conflict, message: message.into(), hint: None }
    }

    pub(crate) fn in_file(path: &Path, problem: impl Display) -> Error {
        Error::invalid(format!("{}: {problem}", path.display()))
    }

    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Error {
        Error { hint: Some(hint.into()), ..self }
    }
}
