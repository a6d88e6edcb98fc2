//! Errors of the ZooKeeper client.

use quorate::ErrorKind;
use quorate_proto::zookeeper::jute::Malformed;
use thiserror::Error;

/// Why a connection attempt or a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Error {
    /// The connect string is invalid.
    #[error("bad arguments: {0}")]
    BadArguments(&'static str),
    /// Every server was tried, and none accepted the session.
    #[error("no ZooKeeper server accepted the session")]
    NoHosts,
    /// No server responded in time.
    #[error("timed out waiting for a ZooKeeper server")]
    Timeout,
    /// The connection broke: a request may or may not have taken effect.
    #[error("{0}")]
    Connection(String),
    /// The TLS handshake failed, or the server rejected this client's certificate.
    #[error("TLS: {0}")]
    Tls(String),
    /// The session has expired, or the client gave up reconnecting because the session timeout ran out.
    #[error("session expired")]
    Expired,
    /// The server rejected a credential.
    #[error("authentication failed")]
    AuthFailed,
    /// The client was dropped.
    #[error("the ZooKeeper client has been closed")]
    Closed,
    /// A reply could not be decoded or did not match its request.
    #[error("malformed response from the server")]
    Malformed,
    /// The server rejected the request.
    #[error("{}", message_of(*.0))]
    Rejected(ErrorKind),
    /// The server rejected the request with an unknown error code.
    #[error("unexpected error code: {0}")]
    Unknown(i32),
}

/// The message for each error that a ZooKeeper server can return.
const ERROR_MESSAGES: [(ErrorKind, &str); 15] = [
    (ErrorKind::NoNode, "no such node"),
    (ErrorKind::NoAuth, "not authorized"),
    (ErrorKind::BadVersion, "version mismatch"),
    (ErrorKind::NoChildrenForEphemerals, "an ephemeral node cannot have children"),
    (ErrorKind::NodeExists, "node already exists"),
    (ErrorKind::NotEmpty, "node has children"),
    (ErrorKind::InvalidAcl, "invalid ACL"),
    (ErrorKind::SessionMoved, "the session moved to another server"),
    (ErrorKind::NotReadOnly, "the server is read-only"),
    (ErrorKind::NoWatcher, "no such watch"),
    (ErrorKind::QuotaExceeded, "quota exceeded"),
    (ErrorKind::Throttled, "request throttled because the server is overloaded"),
    (ErrorKind::MarshallingError, "the server cannot decode the request"),
    (ErrorKind::Unimplemented, "the server does not implement this operation"),
    (ErrorKind::BadArguments, "the server rejected the arguments"),
];

/// The error code that ZooKeeper returns if it requires SASL and the client has not authenticated with SASL.
const SASL_REQUIRED: i32 = -124;

impl Error {
    /// Converts a ZooKeeper error code.
    pub fn of_code(code: i32) -> Error {
        if code == SASL_REQUIRED || code == ErrorKind::AuthFailed.zookeeper_code() {
            return Error::AuthFailed;
        }
        if code == ErrorKind::SessionExpired.zookeeper_code() {
            return Error::Expired;
        }
        let entry = ERROR_MESSAGES.iter().find(|(kind, _)| kind.zookeeper_code() == code);
        entry.map_or(Error::Unknown(code), |(kind, _)| Error::Rejected(*kind))
    }

    /// Returns whether the error ends the session.
    pub fn is_fatal(&self) -> bool {
        matches!(self, Error::Expired | Error::AuthFailed | Error::Closed)
    }
}

impl From<Malformed> for Error {
    fn from(_: Malformed) -> Error {
        Error::Malformed
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        match error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()) {
            true => Error::Tls(error.to_string()),
            false => Error::Connection(error.to_string()),
        }
    }
}

fn message_of(kind: ErrorKind) -> &'static str {
    ERROR_MESSAGES.iter().find(|(known, _)| *known == kind).map_or("request rejected", |(_, phrase)| phrase)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_map_to_errors() {
        assert_eq!(Error::of_code(-101), Error::Rejected(ErrorKind::NoNode));
        assert_eq!(Error::of_code(-101).to_string(), "no such node");
        assert_eq!(Error::of_code(-124), Error::AuthFailed);
        assert!(Error::of_code(-112).is_fatal());
        assert_eq!(Error::of_code(-99).to_string(), "unexpected error code: -99");
    }
}
