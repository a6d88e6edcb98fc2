//! Why a backup, a restore, a migration or the copy of a subtree cannot continue.

use std::fmt::Display;
use std::path::Path;

use quorate::admin;
use quorate::{ErrorCause, Recovery};
use quorate_core::error::{Error as Rejection, ErrorKind};

pub type Result<T = (), E = Error> = std::result::Result<T, E>;

/// A failure, with what the operator can do about it.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct Error {
    pub cause: Box<Cause>,
    /// A suggested remedy.
    pub hint: Option<String>,
}

/// What failed. Each text names the file, server or node.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// An argument is invalid, or names a file that cannot be opened.
    #[error("{0}")]
    Usage(String),
    /// The node or restore point does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The source or the target is in the wrong state, such as a cluster that is not empty.
    #[error("{0}")]
    Conflict(String),
    /// A server or a store does not respond. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// A store no longer knows the credentials. They come from the environment, so only a new process has others.
    #[error("{0}")]
    Credentials(String),
    /// Any other failure, such as damaged data or a violation of ZooKeeper's protocol.
    #[error("{0}")]
    Other(String),
    /// The source or the target has rejected, or would reject, a request.
    #[error("{}", if error.detail.is_empty() { error.to_string() } else { error.detail.clone() })]
    Rejected { error: Rejection },
    /// A call of the SDK about the path `subject` has failed.
    #[error("{error}")]
    Client { error: quorate::Error, subject: String },
    /// A bulk write or another administrative call has failed without a response.
    #[error("{0}")]
    Admin(admin::Error),
    /// The reader of the program's output has gone away.
    #[error("the output pipe was closed")]
    ClosedPipe,
}

impl From<Cause> for Error {
    fn from(cause: Cause) -> Error {
        Error { cause: Box::new(cause), hint: None }
    }
}

impl From<Rejection> for Error {
    fn from(error: Rejection) -> Error {
        Cause::Rejected { error }.into()
    }
}

impl From<admin::Error> for Error {
    fn from(error: admin::Error) -> Error {
        match error {
            admin::Error::Rejected(error) => error.into(),
            other => Cause::Admin(other).into(),
        }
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

    /// Returns the error for a file that cannot be read, understood or written.
    pub fn in_file(path: &Path, problem: impl Display) -> Error {
        Error::other(format!("{}: {problem}", path.display()))
    }

    pub fn rejected(kind: ErrorKind, detail: impl Into<String>) -> Error {
        Rejection::new(kind, detail).into()
    }

    pub fn from_client(error: &quorate::Error, subject: &str) -> Error {
        Cause::Client { error: error.clone(), subject: subject.into() }.into()
    }

    pub fn with_hint(self, hint: impl Into<String>) -> Error {
        Error { hint: Some(hint.into()), ..self }
    }

    /// Turns a failure into an outage unless it is final, for a request that is worth repeating even if it was denied.
    pub(crate) fn retryable(self) -> Error {
        if self.is_final() {
            return self;
        }
        Error { hint: self.hint.clone(), ..Error::unavailable(self.to_string()) }
    }

    /// Returns whether a backup job must exit, even if only a check has failed.
    pub(crate) fn is_final(&self) -> bool {
        matches!(*self.cause, Cause::Conflict(_) | Cause::Credentials(_))
    }

    pub(crate) fn is_conflict(&self) -> bool {
        matches!(*self.cause, Cause::Conflict(_))
    }

    /// Returns whether a request failed with `kind`.
    pub fn is(&self, kind: ErrorKind) -> bool {
        self.kind() == Some(kind)
    }

    /// Returns whether a retry may succeed, if need be in a new session.
    pub fn is_unavailable(&self) -> bool {
        let recovery = self.kind().map(ErrorKind::recovery);
        recovery.is_some_and(|recovery| recovery.is_transient() || recovery == Recovery::NewSession)
    }

    /// Returns whether long-running work that has once succeeded should report this error and try again. See
    /// [`quorate::Error::is_final`].
    pub fn is_outage(&self) -> bool {
        self.is_unavailable() || self.kind().map(ErrorKind::recovery) == Some(Recovery::AwaitAccess)
    }

    /// Returns whether the credential of `admin` has ended and cannot be renewed, so that no retry can succeed.
    pub fn locks_out(&self, admin: &admin::Admin) -> bool {
        admin.is_locked_out_by(match &*self.cause {
            Cause::Rejected { error } | Cause::Admin(admin::Error::Rejected(error)) => ErrorCause::of(error),
            Cause::Client { error, .. } => error.error_cause(),
            _ => ErrorCause::Other,
        })
    }

    /// Returns how a request failed, if that is the cause.
    pub fn kind(&self) -> Option<ErrorKind> {
        match &*self.cause {
            Cause::Unavailable(_) => Some(ErrorKind::Unavailable),
            Cause::Rejected { error } => Some(error.kind),
            Cause::Client { error, .. } => Some(error.kind()),
            Cause::Admin(error) => Some(error.kind()),
            _ => None,
        }
    }
}
