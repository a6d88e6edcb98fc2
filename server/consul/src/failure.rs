//! Error responses. As in Consul they are plain text, and some clients match parts of that text.

use std::time::Duration;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use quorate_core::codec::reason::Reason;
use quorate_core::error::{Error, ErrorKind};
use quorate_runtime::backoff::Backoff;
use tokio::time::Instant;

/// How long a request waits for a full queue or a rate limit. It outlasts the window of the limit on registrations.
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(12);

/// Maps the registry's field names to their names in Consul's API, for error messages. If one name is a
/// prefix of another, the longer one must come first.
const FIELD_NAMES: [(&str, &str); 19] = [
    ("instance.checks.host", "the check's host"),
    ("instance.checks.timeout_ms", "Check.Timeout in milliseconds"),
    ("instance.checks.tls.server_name", "Check.TLSServerName"),
    ("instance.address", "Address"),
    ("instance.alias.id", "ID"),
    ("instance.alias.service", "Name"),
    ("instance.tags", "Tags"),
    ("instance.metadata", "Meta"),
    ("instance.maintenance_reason", "reason"),
    ("instance.checks.id", "CheckID"),
    ("instance.checks.name", "Check.Name"),
    ("instance.checks.notes", "Check.Notes"),
    ("instance.checks.ttl_ms", "Check.TTL in milliseconds"),
    ("instance.checks.interval_ms", "Check.Interval in milliseconds"),
    ("instance.checks.http.path", "the path of Check.HTTP"),
    ("instance.checks.http.method", "Check.Method"),
    ("instance.checks.http.headers", "Check.Header"),
    ("instance.checks.http.body", "Check.Body"),
    ("instance.checks ", "Checks "),
];

/// Why a request failed.
#[derive(Debug)]
pub struct Failure {
    status: StatusCode,
    message: String,
    /// Whether the request had no effect, and may succeed in a moment.
    is_transient: bool,
}

impl Failure {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Failure {
        Failure { status, message: message.into(), is_transient: false }
    }

    /// Returns a failure with status 400.
    pub fn invalid(message: impl Into<String>) -> Failure {
        Failure::new(StatusCode::BAD_REQUEST, message)
    }

    /// Returns a failure with status 500, which Consul uses for whatever its servers reject.
    pub fn internal(message: impl Into<String>) -> Failure {
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Replaces 503 with 500. Consul's lock clients ride out a 500, but give up their lock after any other error.
    pub fn for_lock_clients(self) -> Failure {
        if self.status == StatusCode::SERVICE_UNAVAILABLE { Failure::internal(self.message) } else { self }
    }

    /// Makes [`retry_transient`] repeat a request that has met a concurrent change.
    pub fn retrying_conflicts(self) -> Failure {
        Failure { is_transient: self.is_transient || self.status == StatusCode::CONFLICT, ..self }
    }

    /// Returns whether [`retry_transient`] repeats the request.
    pub fn is_transient(&self) -> bool {
        self.is_transient
    }

    /// Keeps [`retry_transient`] from repeating the request.
    pub fn without_retries(self) -> Failure {
        Failure { is_transient: false, ..self }
    }

    /// Returns a failure with status 403, in Consul's wording.
    pub fn denied() -> Failure {
        Failure::new(StatusCode::FORBIDDEN, "Permission denied")
    }

    pub fn denied_because(reason: &str) -> Failure {
        Failure::new(StatusCode::FORBIDDEN, format!("Permission denied: {reason}"))
    }

    /// Returns a failure with status 404.
    pub fn not_found(message: impl Into<String>) -> Failure {
        Failure::new(StatusCode::NOT_FOUND, message)
    }

    /// Returns this failure's `outcome` label for the `quorate_requests_total` metric. The label is the name
    /// of a gRPC status code, even for HTTP requests.
    pub fn outcome(&self) -> &'static str {
        match self.status.as_u16() {
            403 => "permission_denied",
            404 => "not_found",
            408 => "deadline_exceeded",
            409 => "aborted",
            429 => "resource_exhausted",
            500 => "internal",
            501 => "unimplemented",
            503 => "unavailable",
            _ => "invalid_argument",
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let status = match error.kind {
            ErrorKind::BadArguments | ErrorKind::TooLarge => {
                let rename = |text: String, (own, consul): &(&str, &str)| text.replacen(own, consul, 1);
                return Failure::invalid(FIELD_NAMES.iter().fold(error.detail, rename));
            }
            ErrorKind::AuthFailed => {
                return Failure::new(StatusCode::FORBIDDEN, format!("ACL not found: {}", error.detail));
            }
            // The path was resolved from an id, and may name a service that the caller cannot read.
            ErrorKind::NoAuth if matches!(Reason::of(&error), Reason::Node(_)) => {
                return Failure::denied();
            }
            ErrorKind::NoAuth => return Failure::denied_because(&error.detail),
            ErrorKind::NoNode => StatusCode::NOT_FOUND,
            ErrorKind::NoChildrenForEphemerals
            | ErrorKind::NodeExists
            | ErrorKind::BadVersion
            | ErrorKind::GuardFailed => StatusCode::CONFLICT,
            ErrorKind::Throttled | ErrorKind::Overloaded | ErrorKind::QuotaExceeded => {
                StatusCode::TOO_MANY_REQUESTS
            }
            ErrorKind::Unavailable | ErrorKind::MemberBehind | ErrorKind::OutcomeUnknown => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            ErrorKind::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let is_shortage = matches!(Reason::of(&error), Reason::Shortage(_));
        let is_transient = matches!(error.kind, ErrorKind::Throttled | ErrorKind::Overloaded) && !is_shortage;
        Failure { status, message: error.to_string(), is_transient }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.status, self.message).into_response()
    }
}

/// Repeats `attempt` while a queue is full or a rate limit applies. Consul's clients treat a 429 as final.
pub async fn retry_transient<T, F: Future<Output = Result<T, Failure>>>(
    mut attempt: impl FnMut() -> F,
) -> Result<T, Failure> {
    let (started, mut backoff) = (Instant::now(), Backoff::BACKGROUND);
    loop {
        match attempt().await {
            Err(failure) if failure.is_transient && started.elapsed() < OVERLOAD_TIMEOUT => {}
            result => return result,
        }
        backoff.wait().await;
    }
}

/// Quotes a client's text for an error message, truncated if it is long.
pub fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(300)])
}
