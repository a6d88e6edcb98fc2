//! Errors that reject a request.
//!
//! These errors are sent to the client as replies, and all members compute the same error for the same write.
//! Local failures, such as a broken disk or socket, are not represented here: the server handles them by
//! stopping the member or closing the connection.
//!
//! Replies to writes, including [`Error::detail`], are cached in the replicated state, which must be
//! identical on all members. Rewording an error that the state machine can return therefore requires a new
//! [cluster version](crate::cluster::version). `codec/error_texts.rs` holds the texts that older cluster
//! versions still use.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Why a request was rejected. The kind determines what the caller can do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ErrorKind {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    /// The node does not exist.
    NoNode,
    /// The node exists already.
    NodeExists,
    /// The node's version is not the expected one.
    BadVersion,
    /// The node has children.
    NotEmpty,
    /// An ephemeral node can have no children.
    NoChildrenForEphemerals,
    /// A field is malformed or beyond its limit; the detail names it.
    BadArguments,
    /// The caller's identities do not carry the needed permission.
    NoAuth,
    /// The ACL is empty, has an unknown scheme, or uses "auth" although the caller is not authenticated.
    InvalidAcl,
    /// Authentication failed.
    AuthFailed,
    /// The session has expired, was closed, or never existed.
    SessionExpired,
    /// The session is attached elsewhere; this connection no longer owns it.
    SessionMoved,
    /// A hard quota would be exceeded.
    QuotaExceeded,
    /// A watch to remove does not exist.
    NoWatcher,
    /// The operation was skipped because an earlier operation of the same multi failed.
    RuntimeInconsistency,
    /// A message could not be decoded.
    MarshallingError,
    /// The operation is not known.
    Unimplemented,
    /// A write reached a read-only member.
    NotReadOnly,
    /// Reconfiguration is disabled.
    ReconfigDisabled,
    /// A reconfiguration is in progress.
    ReconfigInProgress,
    /// The new configuration has no quorum.
    NewConfigNoQuorum,
    /// The request was rate-limited. Retry later.
    Throttled,
    /// A guard (precondition) of the transaction failed.
    GuardFailed,
    /// The request or transaction is larger than a limit; the detail names it.
    TooLarge,
    /// A queue is full and the request had no effect. Retry with backoff.
    Overloaded,
    /// The request may or may not have taken effect.
    OutcomeUnknown,
    /// A watch cannot resume from the requested position, because the changes after it are no longer
    /// retained. Read the current state, then watch again.
    WatchGap,
    /// This member has not yet applied all transactions that the client has seen. Retry, or try another
    /// member.
    MemberBehind,
    /// There is no leader or no quorum, and the request had no effect. Retry later.
    Unavailable,
    /// An unexpected internal error; the detail describes it.
    Internal,
}

impl ErrorKind {
    /// Returns ZooKeeper's error code (`KeeperException.Code`) for this kind.
    pub fn zookeeper_code(self) -> i32 {
        use ErrorKind::*;
        match self {
            NoNode => -101,
            NodeExists => -110,
            BadVersion => -103,
            NotEmpty => -111,
            NoChildrenForEphemerals => -108,
            BadArguments => -8,
            NoAuth => -102,
            InvalidAcl => -114,
            AuthFailed => -115,
            SessionExpired => -112,
            SessionMoved => -118,
            QuotaExceeded => -125,
            NoWatcher => -121,
            RuntimeInconsistency => -2,
            MarshallingError => -5,
            Unimplemented => -6,
            NotReadOnly => -119,
            ReconfigDisabled => -123,
            ReconfigInProgress => -14,
            NewConfigNoQuorum => -13,
            Throttled | Overloaded => -127,
            GuardFailed => -103,
            TooLarge => -8,
            OutcomeUnknown | MemberBehind | Unavailable => -4,
            WatchGap | Internal => -1,
        }
    }

    /// Returns whether the error is transient, so that the same request may succeed when retried.
    pub fn is_retryable(self) -> bool {
        self.recovery() == Recovery::Retry
    }

    /// Returns what can make a request succeed after this error. Every decision on a retry starts here.
    pub fn recovery(self) -> Recovery {
        use ErrorKind::*;
        match self {
            Throttled | Overloaded | MemberBehind | Unavailable => Recovery::Retry,
            OutcomeUnknown => Recovery::RetryIfIdempotent,
            SessionExpired | SessionMoved => Recovery::NewSession,
            NoNode | NodeExists | BadVersion | GuardFailed => Recovery::ReadAgain,
            AuthFailed | NoAuth | QuotaExceeded => Recovery::AwaitAccess,
            BadArguments | InvalidAcl | MarshallingError | TooLarge | Unimplemented => Recovery::Never,
            NotEmpty
            | NoChildrenForEphemerals
            | NoWatcher
            | RuntimeInconsistency
            | NotReadOnly
            | ReconfigDisabled
            | ReconfigInProgress
            | NewConfigNoQuorum
            | WatchGap
            | Internal => Recovery::Unknown,
        }
    }
}

/// What can make a failed request succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recovery {
    /// Sending it again. It had no effect.
    Retry,
    /// Sending it again, if it does no harm that it may have taken effect.
    RetryIfIdempotent,
    /// Sending it in a new session.
    NewSession,
    /// Reading what another client has changed, and adapting the request.
    ReadAgain,
    /// A renewed credential, a restored right or a raised budget.
    AwaitAccess,
    /// Nothing, because the request itself is wrong.
    Never,
    /// That depends on the request.
    Unknown,
}

impl Recovery {
    /// Returns whether an idempotent request may succeed later, or at another member.
    pub fn is_transient(self) -> bool {
        matches!(self, Recovery::Retry | Recovery::RetryIfIdempotent)
    }
}

/// Distinguishes errors of one kind to which a client reacts differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorCause {
    /// The kind says all that is known.
    Other,
    /// `AuthFailed`: the credential may have been valid, but has expired or was revoked.
    CredentialExpired,
    /// `AuthFailed`: the token or password is wrong.
    CredentialInvalid,
    /// `QuotaExceeded`: the caller may have no further watch.
    WatchLimit,
}

/// A rejected request: the kind of error, a human-readable detail, and the failing operation of a multi.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Error {
    /// The kind of error.
    pub kind: ErrorKind,
    /// A human-readable description that names the path, or the field and its limit. May be empty.
    pub detail: String,
    /// The failing operation's index, if the request was a multi.
    pub operation: Option<u32>,
}

impl Error {
    /// Creates an error with a human-readable detail.
    pub fn new(kind: ErrorKind, detail: impl Into<String>) -> Error {
        Error { kind, detail: detail.into(), operation: None }
    }

    /// Creates an error of the kind [`ErrorKind::BadArguments`].
    pub fn bad_arguments(detail: impl Into<String>) -> Error {
        Error::new(ErrorKind::BadArguments, detail)
    }

    /// Sets the index of the multi operation that failed.
    pub fn at_operation(mut self, index: u32) -> Error {
        self.operation = Some(index);
        self
    }
}

impl From<ErrorKind> for Error {
    fn from(kind: ErrorKind) -> Error {
        Error { kind, detail: String::new(), operation: None }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.kind)?;
        if !self.detail.is_empty() {
            write!(f, ": {}", self.detail)?;
        }
        if let Some(index) = self.operation {
            write!(f, " (operation {index})")?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}
