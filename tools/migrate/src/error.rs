//! Why a migration or the copy of a subtree cannot continue.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use quorate::admin;
use quorate_core::error::{Error as Rejection, ErrorKind};

pub type Result<T = (), E = Error> = std::result::Result<T, E>;

/// A failed step, with what the operator can do about it.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct Error {
    pub cause: Box<Cause>,
    /// A suggested remedy.
    pub hint: Option<String>,
}

/// Where a step has failed.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// An option or a location is invalid.
    #[error("{0}")]
    Usage(String),
    /// The source lacks the requested node.
    #[error("{0}")]
    NotFound(String),
    /// The ensemble or the cluster is not in the state that this step needs.
    #[error("{0}")]
    Conflict(String),
    /// A server does not respond. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// A file, such as one of ZooKeeper's logs, cannot be read, understood or written.
    #[error("{}: {problem}", path.display())]
    File { path: PathBuf, problem: String },
    /// The source or the target has rejected, or would reject, a request about the path `subject`.
    #[error("{}", if error.detail.is_empty() { error.to_string() } else { error.detail.clone() })]
    Rejected { error: Rejection, subject: String },
    /// A call of the SDK about the path `subject` has failed.
    #[error("{error}")]
    Client { error: quorate::Error, subject: String },
    /// A bulk write or another administrative call got no response.
    #[error("{0}")]
    Admin(admin::Error),
    /// One of Quorate's snapshots cannot be downloaded, read or written.
    #[error("{0}")]
    Snapshot(quorate_backup::Error),
    /// The reader of an exported subtree has gone away.
    #[error("the output pipe was closed")]
    ClosedPipe,
    /// Any other failure, such as a violation of ZooKeeper's protocol.
    #[error("{0}")]
    Other(String),
}

impl<C: Into<Cause>> From<C> for Error {
    fn from(cause: C) -> Error {
        let cause = cause.into();
        let hint = if let Cause::Snapshot(error) = &cause { error.hint.clone() } else { None };
        Error { cause: Box::new(cause), hint }
    }
}

impl From<quorate_backup::Error> for Cause {
    fn from(error: quorate_backup::Error) -> Cause {
        Cause::Snapshot(error)
    }
}

impl From<Rejection> for Cause {
    fn from(error: Rejection) -> Cause {
        Cause::Rejected { error, subject: String::new() }
    }
}

impl From<admin::Error> for Cause {
    fn from(error: admin::Error) -> Cause {
        if let admin::Error::Rejected(rejection) = error { rejection.into() } else { Cause::Admin(error) }
    }
}

impl Error {
    pub fn usage(message: impl Into<String>) -> Error {
        Cause::Usage(message.into()).into()
    }

    pub fn not_found(message: impl Into<String>) -> Error {
        Cause::NotFound(message.into()).into()
    }

    pub fn conflict(message: impl Into<String>) -> Error {
        Cause::Conflict(message.into()).into()
    }

    pub fn unavailable(message: impl Into<String>) -> Error {
        Cause::Unavailable(message.into()).into()
    }

    pub fn other(message: impl Into<String>) -> Error {
        Cause::Other(message.into()).into()
    }

    pub fn in_file(path: &Path, problem: impl Display) -> Error {
        Cause::File { path: path.into(), problem: problem.to_string() }.into()
    }

    pub fn rejected(kind: ErrorKind, detail: impl Into<String>) -> Error {
        Rejection::new(kind, detail).into()
    }

    pub fn from_cluster(error: &Rejection, subject: &str) -> Error {
        Cause::Rejected { error: error.clone(), subject: subject.into() }.into()
    }

    pub fn from_client(error: &quorate::Error, subject: &str) -> Error {
        Cause::Client { error: error.clone(), subject: subject.into() }.into()
    }

    pub fn with_hint(self, hint: impl Into<String>) -> Error {
        Error { hint: Some(hint.into()), ..self }
    }

    /// Returns whether a request failed with `kind`.
    pub fn is(&self, kind: ErrorKind) -> bool {
        self.kind() == Some(kind)
    }

    /// Returns whether a retry may succeed, if need be in a new session.
    pub fn is_unavailable(&self) -> bool {
        self.kind().is_some_and(quorate_backup::is_transient)
    }

    fn kind(&self) -> Option<ErrorKind> {
        match &*self.cause {
            Cause::Unavailable(_) => Some(ErrorKind::Unavailable),
            Cause::Rejected { error, .. } => Some(error.kind),
            Cause::Client { error, .. } => Some(error.kind()),
            Cause::Admin(error) => Some(error.kind()),
            Cause::Snapshot(error) => error.kind(),
            _ => None,
        }
    }
}
