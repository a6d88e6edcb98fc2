//! The SDK's error type. Its variants differ in what the caller should do next.

use quorate_core::error::{ErrorCause, ErrorKind, Recovery};
use quorate_core::id::Zxid;

/// The reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster rejected the request. A rejected write has not been applied and never will be.
    #[error("{error}")]
    Refused {
        /// The error kind and details.
        error: quorate_core::error::Error,
        /// The zxid of the rejected write. For a read, the last zxid that the member had applied.
        zxid: Zxid,
    },
    /// The session has expired, and this request had no effect. The session's ephemeral nodes and locks are
    /// lost. [`crate::Client`] says when its calls continue in the next session.
    #[error("the session has expired")]
    SessionExpired,
    /// The session ended before the write's response arrived. The write may or may not have been applied, and
    /// is not retried.
    #[error("outcome unknown: the session ended before the write's response arrived")]
    OutcomeUnknown,
    /// The connection failed before the response to a pipelined read (`.send()`) arrived, and later writes of
    /// this session have been applied since. A retry would see those writes, so the SDK does not retry. Read
    /// again to get the current state.
    #[error(
        "the connection failed during a read; the read was not retried, because it would see writes \
         that this session sent after it: read again to get the current data"
    )]
    Overtaken,
    /// The client was closed.
    #[error("the client is closed")]
    Closed,
    /// The request queue is full (see [`crate::ClientBuilder::outstanding_max`]), so this request was not
    /// sent. Await some of the earlier requests first.
    #[error("too many outstanding requests (limit {limit}): wait for earlier requests to complete")]
    TooManyRequests {
        /// The configured maximum number of outstanding requests.
        limit: usize,
    },
    /// No member could be reached in time, or none accepted the session.
    #[error("could not connect: {0}")]
    Connect(String),
    /// An invalid argument.
    #[error("{0}")]
    BadArguments(String),
    /// A member sent a response that this SDK version cannot decode or did not expect.
    #[error("invalid response from a member: {0}")]
    Protocol(String),
}

impl Error {
    /// Returns the error's kind, for checks such as `error.kind() == ErrorKind::NoNode`.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Refused { error, .. } => error.kind,
            Error::SessionExpired => ErrorKind::SessionExpired,
            Error::OutcomeUnknown => ErrorKind::OutcomeUnknown,
            Error::Closed | Error::Connect(_) | Error::Overtaken => ErrorKind::Unavailable,
            Error::TooManyRequests { .. } => ErrorKind::Overloaded,
            Error::BadArguments(_) => ErrorKind::BadArguments,
            Error::Protocol(_) => ErrorKind::MarshallingError,
        }
    }

    /// Returns the cause within the error's kind.
    pub fn error_cause(&self) -> ErrorCause {
        match self {
            Error::Refused { error, .. } => ErrorCause::of(error),
            _ => ErrorCause::Other,
        }
    }

    /// Returns what can make the call succeed.
    pub fn recovery(&self) -> Recovery {
        if *self == Error::Closed { Recovery::Never } else { self.kind().recovery() }
    }

    /// Returns whether the cluster has rejected the client's credential, or denied it a right.
    pub fn is_denial(&self) -> bool {
        matches!(self.kind(), ErrorKind::AuthFailed | ErrorKind::NoAuth)
    }

    /// Returns whether long-lived work that has once succeeded must stop after this error.
    ///
    /// Any other error is an outage. A token can be renewed, a right restored and a budget raised, so such work
    /// reports the error and tries again, if necessary in a [new session](crate::Client::ensure_session).
    pub fn is_final(&self) -> bool {
        self.recovery() == Recovery::Never
    }

    /// Returns whether retrying the call is safe and may succeed.
    pub fn is_retryable(&self) -> bool {
        self.recovery() == Recovery::Retry
    }
}

/// The result of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Returns the error for a rejection that has no zxid.
pub(crate) fn rejected(error: quorate_core::error::Error) -> Error {
    Error::Refused { error, zxid: Zxid(0) }
}

/// Turns the error `NoNode` into `None`.
pub(crate) fn if_exists<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NoNode => Ok(None),
        result => result.map(Some),
    }
}

/// Returns an error, followed by its sources.
pub(crate) fn chain<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}

/// Formats an error with its chain of sources, which tonic's own message omits.
pub(crate) fn with_sources(error: &(dyn std::error::Error + 'static)) -> String {
    chain(error).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
