//! Why an administrative call failed.

use crate::failover::Unreachable;
use crate::{ErrorKind, Rejection};

/// The reason why a call of an [`Admin`](super::Admin) failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No member could be reached. The request had no effect.
    #[error("cannot reach any member at {}{}", endpoints.join(","), tls.as_ref().map(|tls| format!(": {tls}")).unwrap_or_default())]
    #[non_exhaustive]
    Unreachable {
        /// The endpoints that were tried.
        endpoints: Vec<String>,
        /// Why the TLS handshake failed, if that was the cause.
        tls: Option<String>,
    },
    /// The error from the last member that was tried. Its kind is `OutcomeUnknown` if a write may have taken effect.
    #[error("{0}")]
    Rejected(Rejection),
    /// The operating system provided no random bytes. The request was not sent.
    #[error("cannot generate a random request id: {0}")]
    Randomness(String),
}

impl Error {
    /// Returns the error's kind.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Unreachable { .. } => ErrorKind::Unavailable,
            Error::Rejected(error) => error.kind,
            Error::Randomness(_) => ErrorKind::Internal,
        }
    }

    pub(super) fn unreachable(endpoints: &[String], cause: Unreachable, is_denied: bool) -> Error {
        match cause.tls {
            Some(reason) if is_denied => Error::Rejected(crate::tls::denial(reason)),
            tls => Error::Unreachable { endpoints: endpoints.to_vec(), tls },
        }
    }
}

/// The result of an administrative call.
pub type Result<T, E = Error> = std::result::Result<T, E>;
