//! Converts `quorate_core` errors to and from protobuf `ErrorDetail` messages and the gRPC statuses that
//! carry them.

use prost::Message;
use quorate_core::error::{Error, ErrorCause, ErrorKind};
use tonic::{Code, Status};

use super::WireError;
use crate::v1;

/// The type URL of the error detail inside google.rpc.Status.
const DETAIL_TYPE: &str = "type.googleapis.com/quorate.v1.ErrorDetail";

/// google.rpc.Status, which gRPC sends in the `grpc-status-details-bin` trailer.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

/// Generates the conversions between core and wire error kinds, and the mapping to gRPC codes. All come from
/// one list, so that they cannot diverge.
macro_rules! kinds {
    ($($kind:ident => $code:ident,)*) => {
        impl From<ErrorKind> for v1::ErrorKind {
            fn from(kind: ErrorKind) -> v1::ErrorKind {
                match kind { $(ErrorKind::$kind => v1::ErrorKind::$kind,)* }
            }
        }

        impl TryFrom<v1::ErrorKind> for ErrorKind {
            type Error = WireError;

            fn try_from(kind: v1::ErrorKind) -> Result<ErrorKind, WireError> {
                match kind {
                    $(v1::ErrorKind::$kind => Ok(ErrorKind::$kind),)*
                    v1::ErrorKind::Unspecified => Err(WireError::Missing { field: "error.kind" }),
                }
            }
        }

        /// Returns the gRPC code for an error kind, chosen so that generic clients and proxies react
        /// correctly. Only errors that are always safe to retry map to UNAVAILABLE.
        pub fn code(kind: ErrorKind) -> Code {
            match kind { $(ErrorKind::$kind => Code::$code,)* }
        }

        #[cfg(test)]
        pub(super) const ALL_KINDS: &[ErrorKind] = &[$(ErrorKind::$kind,)*];
    };
}

kinds! {
    NoNode => NotFound,
    NodeExists => AlreadyExists,
    BadVersion => FailedPrecondition,
    NotEmpty => FailedPrecondition,
    NoChildrenForEphemerals => FailedPrecondition,
    BadArguments => InvalidArgument,
    NoAuth => PermissionDenied,
    InvalidAcl => InvalidArgument,
    AuthFailed => Unauthenticated,
    SessionExpired => FailedPrecondition,
    SessionMoved => Aborted,
    QuotaExceeded => ResourceExhausted,
    NoWatcher => NotFound,
    RuntimeInconsistency => Aborted,
    MarshallingError => InvalidArgument,
    Unimplemented => Unimplemented,
    NotReadOnly => FailedPrecondition,
    ReconfigDisabled => FailedPrecondition,
    ReconfigInProgress => Aborted,
    NewConfigNoQuorum => FailedPrecondition,
    Throttled => ResourceExhausted,
    GuardFailed => FailedPrecondition,
    TooLarge => InvalidArgument,
    Overloaded => ResourceExhausted,
    OutcomeUnknown => Unknown,
    WatchGap => OutOfRange,
    MemberBehind => Unavailable,
    Unavailable => Unavailable,
    Internal => Internal,
}

/// Returns the metric label value for a gRPC code.
pub fn name_of(code: Code) -> &'static str {
    match code {
        Code::Ok => "ok",
        Code::Cancelled => "cancelled",
        Code::Unknown => "unknown",
        Code::InvalidArgument => "invalid_argument",
        Code::DeadlineExceeded => "deadline_exceeded",
        Code::NotFound => "not_found",
        Code::AlreadyExists => "already_exists",
        Code::PermissionDenied => "permission_denied",
        Code::ResourceExhausted => "resource_exhausted",
        Code::FailedPrecondition => "failed_precondition",
        Code::Aborted => "aborted",
        Code::OutOfRange => "out_of_range",
        Code::Unimplemented => "unimplemented",
        Code::Internal => "internal",
        Code::Unavailable => "unavailable",
        Code::DataLoss => "data_loss",
        Code::Unauthenticated => "unauthenticated",
    }
}

impl From<Error> for v1::ErrorDetail {
    fn from(error: Error) -> v1::ErrorDetail {
        let cause = match ErrorCause::of(&error) {
            ErrorCause::CredentialExpired => v1::ErrorCause::CredentialExpired,
            ErrorCause::CredentialInvalid => v1::ErrorCause::CredentialInvalid,
            ErrorCause::WatchLimit => v1::ErrorCause::WatchLimit,
            _ => v1::ErrorCause::Other,
        };
        v1::ErrorDetail {
            cause: cause.into(),
            kind: v1::ErrorKind::from(error.kind).into(),
            zookeeper_code: error.kind.zookeeper_code(),
            detail: error.detail,
            operation: error.operation,
            zxid: None,
        }
    }
}

impl TryFrom<v1::ErrorDetail> for Error {
    type Error = WireError;

    fn try_from(detail: v1::ErrorDetail) -> Result<Error, WireError> {
        let kind = v1::ErrorKind::try_from(detail.kind)
            .map_err(|_| WireError::UnknownValue { field: "error.kind", value: detail.kind })?;
        let kind = kind.try_into()?;
        let cause = match v1::ErrorCause::try_from(detail.cause) {
            Ok(v1::ErrorCause::CredentialExpired) => ErrorCause::CredentialExpired,
            Ok(v1::ErrorCause::CredentialInvalid) => ErrorCause::CredentialInvalid,
            Ok(v1::ErrorCause::WatchLimit) => ErrorCause::WatchLimit,
            Ok(v1::ErrorCause::Other | v1::ErrorCause::Unspecified) | Err(_) => ErrorCause::Other,
        };
        Ok(Error { kind, detail: detail.detail, operation: detail.operation }.with_cause(cause))
    }
}

/// Converts an error to a gRPC status that carries a [`v1::ErrorDetail`].
pub fn status_from_error(error: &Error) -> Status {
    status_with_code(code(error.kind), error)
}

/// Like [`status_from_error`], but with an explicit gRPC code. The code is also written into the
/// `google.rpc.Status` details, because clients require it to match the status's own code.
pub fn status_with_code(code: Code, error: &Error) -> Status {
    let message = error.to_string();
    let detail = v1::ErrorDetail::from(error.clone());
    let any = prost_types::Any { type_url: DETAIL_TYPE.into(), value: detail.encode_to_vec() };
    let rpc = RpcStatus { code: code.into(), message: message.clone(), details: vec![any] };
    Status::with_details(code, message, rpc.encode_to_vec().into())
}

/// Extracts the error from a gRPC status.
///
/// A status without an error detail comes from gRPC itself (a lost connection, a deadline, a proxy). Such a
/// call may or may not have taken effect, so the returned error kind never claims that the call had no
/// effect.
pub fn error_from_status(status: &Status) -> Error {
    if let Some(error) = detail_of(status) {
        return error;
    }
    let kind = match status.code() {
        Code::InvalidArgument => ErrorKind::BadArguments,
        Code::Unauthenticated => ErrorKind::AuthFailed,
        Code::PermissionDenied => ErrorKind::NoAuth,
        Code::Unimplemented => ErrorKind::Unimplemented,
        Code::Internal | Code::DataLoss => ErrorKind::Internal,
        _ => ErrorKind::OutcomeUnknown,
    };
    Error::new(kind, format!("{:?}: {}", status.code(), status.message()))
}

fn detail_of(status: &Status) -> Option<Error> {
    let rpc = RpcStatus::decode(status.details()).ok()?;
    let any = rpc.details.into_iter().find(|any| any.type_url == DETAIL_TYPE)?;
    v1::ErrorDetail::decode(any.value.as_slice()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_never_decides_on_a_cause() {
        let received = |cause: i32, text: &str| {
            let sent = v1::ErrorDetail { cause, ..Error::new(ErrorKind::AuthFailed, text).into() };
            ErrorCause::of(&sent.try_into().expect("a valid error"))
        };
        assert_eq!(
            received(v1::ErrorCause::CredentialExpired.into(), "reworded"),
            ErrorCause::CredentialExpired
        );
        assert_eq!(received(v1::ErrorCause::Other.into(), "a password is required"), ErrorCause::Other);
        assert_eq!(received(99, "the token was revoked"), ErrorCause::Other);
        assert_eq!(received(0, "wrong user name or password"), ErrorCause::Other);
    }

    #[test]
    fn a_cause_survives_a_status() {
        let error = Error::new(ErrorKind::QuotaExceeded, "no room").with_cause(ErrorCause::WatchLimit);
        assert_eq!(v1::ErrorDetail::from(error.clone()).cause(), v1::ErrorCause::WatchLimit);
        assert_eq!(error_from_status(&status_from_error(&error)), error);
    }
}
