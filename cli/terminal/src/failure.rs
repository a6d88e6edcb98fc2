//! Command errors, with their messages and exit codes.
//!
//! `--help` lists the exit codes. Only `classify` maps the cluster's error kinds to them.

use std::fmt;
use std::process::ExitCode;

use quorate::admin;
use quorate_backup::Cause;
use quorate_core::error::ErrorKind;
use quorate_core::text::without_tokens;
use serde_json::json;

use crate::output::Format;
use crate::output::human::block;
use crate::output::style::Style;

/// The client addresses of `quorated dev`.
pub const DEFAULT_ENDPOINTS: &str = "127.0.0.1:7400,127.0.0.1:7410,127.0.0.1:7420";

/// Exit code: the node or other object does not exist.
pub const NOT_FOUND: u8 = 3;
/// Exit code: the node exists, has a different version or has children, or a guard failed.
pub const CONFLICT: u8 = 4;
/// Exit code: there is no quorum, or no member is reachable.
pub const UNAVAILABLE: u8 = 5;
/// Exit code: permission denied or authentication failed.
pub const DENIED: u8 = 6;
/// Exit code: any other error.
pub const OTHER: u8 = 1;
const USAGE: u8 = 2;
/// The exit code by which shells report SIGPIPE.
const CLOSED_PIPE: u8 = 141;

/// The reason that a command failed.
#[derive(Debug)]
pub enum Failure {
    /// Prints a message and exits with `code`.
    Message {
        /// The error kind in JSON output.
        kind: &'static str,
        code: u8,
        message: String,
        /// A suggested remedy.
        hint: Option<String>,
        /// The node to which access was denied.
        denied: Option<Box<str>>,
        /// The cause that the cluster has given.
        cause: quorate::ErrorCause,
    },
    /// Exits with this code without a message, for example to pass on a child command's exit code.
    Silent(u8),
    /// A signal has stopped the command, which has cleaned up. The process ends by that signal.
    Signalled(crate::job::Signal),
    /// Standard output was closed. Exits without a message, as other Unix tools do.
    ClosedPipe,
}

/// A command's result.
pub type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    fn new(kind: &'static str, code: u8, message: impl Into<String>) -> Failure {
        Failure::Message {
            kind,
            code,
            message: message.into(),
            hint: None,
            denied: None,
            cause: quorate::ErrorCause::Other,
        }
    }

    /// Creates a usage error (exit code 2).
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new("usage", USAGE, message)
    }

    /// Creates an error for a cluster that is unreachable or cannot serve the request (exit code 5).
    pub fn unavailable(message: impl Into<String>) -> Failure {
        Failure::new("unavailable", UNAVAILABLE, message)
    }

    /// Returns whether this error has the given kind.
    pub fn is(&self, expected: ErrorKind) -> bool {
        matches!(self, Failure::Message { kind, .. } if *kind == classify(expected).0)
    }

    /// Returns whether the error is transient, so that a retry may succeed.
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Failure::Message { code: UNAVAILABLE, .. })
    }

    /// Returns whether a long-running command that has once worked should report this failure and try again. See
    /// [`quorate::Error::is_final`].
    pub fn is_outage(&self) -> bool {
        matches!(self, Failure::Message { code: UNAVAILABLE | DENIED, .. })
            || self.is(ErrorKind::QuotaExceeded)
    }

    /// Creates a not-found error (exit code 3).
    pub fn not_found(message: impl Into<String>) -> Failure {
        Failure::new("no_node", NOT_FOUND, message)
    }

    /// Creates a conflict error (exit code 4).
    pub fn conflict(message: impl Into<String>) -> Failure {
        Failure::new("conflict", CONFLICT, message)
    }

    /// Creates the error of a command that has stopped before it did `harm`, which `--force` confirms (exit code 4).
    pub fn harm(harm: impl Into<String>) -> Failure {
        Failure::conflict(harm).with_hint("nothing was changed; if this is intended, pass --force")
    }

    /// Creates the error of a command whose result lacks the parts that its warnings name.
    pub(crate) fn incomplete(code: u8) -> Failure {
        let kind = if code == DENIED { "no_auth" } else { "incomplete" };
        Failure::new(kind, code, "the result is incomplete").with_hint("the warnings name what is missing")
    }

    /// Creates a general error with an exit code that follows the conventions of shells.
    pub fn with_code(code: u8, message: impl Into<String>) -> Failure {
        Failure::new("other", code, message)
    }

    /// Creates a general error (exit code 1).
    pub fn other(message: impl Into<String>) -> Failure {
        Failure::new("other", OTHER, message)
    }

    /// Creates the general error for a response that cannot be decoded.
    pub fn invalid_response(error: impl fmt::Display) -> Failure {
        Failure::other(format!("invalid response from a member: {error}"))
    }

    /// Converts an error returned by the cluster. If the error has no detail text, the message names
    /// `subject` instead, which is usually the request's path.
    pub fn from_cluster(error: &quorate_core::error::Error, subject: &str) -> Failure {
        let mut message = message_of(error.kind).to_string();
        let about = if error.detail.is_empty() { subject } else { &error.detail };
        if !about.is_empty() {
            message = format!("{message}: {about}");
        }
        if let Some(index) = error.operation {
            message = format!("operation {} of the transaction: {message}", index + 1);
        }
        // A `NoAuth` error for a request without a path means that the caller lacks a role. Omit the hint
        // about node ACLs in that case; the message already names the role.
        let is_about_node = error.kind != ErrorKind::NoAuth || !subject.is_empty();
        let (kind, code) = classify(error.kind);
        Failure::Message {
            kind,
            code,
            message,
            hint: hint_of_path(subject)
                .or_else(|| hint_of(error.kind).filter(|_| is_about_node))
                .map(Into::into),
            denied: (error.kind == ErrorKind::NoAuth && quorate_core::tree::path::validate(about).is_ok())
                .then(|| about.into()),
            cause: quorate::ErrorCause::of(error),
        }
    }

    /// Converts an SDK error. `subject`, usually the request's path, is named in the message if the cluster
    /// gave no detail.
    pub fn from_client(error: &quorate::Error, subject: &str) -> Failure {
        match error {
            quorate::Error::Refused { error, .. } => Failure::from_cluster(error, subject),
            quorate::Error::BadArguments(message) => Failure::usage(message.clone()),
            other => {
                let (kind, code) = classify(other.kind());
                let failure = Failure::new(kind, code, other.to_string());
                hint_of(other.kind()).into_iter().fold(failure, Failure::with_hint)
            }
        }
    }

    /// Attaches a suggested remedy to the error.
    pub fn with_hint(mut self, text: impl Into<String>) -> Failure {
        if let Failure::Message { hint, .. } = &mut self {
            *hint = Some(text.into());
        }
        self
    }

    /// Adds to the message what the command had done before it failed.
    pub fn after(mut self, done: &str) -> Failure {
        if let Failure::Message { message, .. } = &mut self {
            *message = format!("{message}; {done}");
        }
        self
    }

    /// Returns the process exit code.
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Message { code, .. } | Failure::Silent(code) => *code,
            Failure::Signalled(signal) => signal.exit_code(),
            Failure::ClosedPipe => CLOSED_PIPE,
        }
    }

    /// Prints the error to standard error and returns the exit code.
    pub fn report(&self, format: Format) -> ExitCode {
        if let Failure::Message { kind, code, message, hint, .. } = self {
            let text = match format {
                Format::Table => {
                    let style = Style::of_stderr();
                    let hint = hint
                        .as_ref()
                        .map(|hint| format!("\n  {}", style.dim(&block(hint.as_bytes()))))
                        .unwrap_or_default();
                    format!("{} {}{hint}", style.bad("quorate:"), block(message.as_bytes()))
                }
                Format::Json => {
                    let mut error = json!({ "kind": kind, "message": message, "exit_code": code });
                    if let Some(hint) = hint {
                        error["hint"] = json!(hint);
                    }
                    quorate_core::text::escape_json(json!({ "error": error }).to_string())
                }
            };
            let text = without_tokens(&text);
            // Ignore a failed write: if standard error is closed, the error cannot be reported anywhere else.
            let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{text}\n"));
        }
        ExitCode::from(self.exit_code())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Message { message, .. } => f.write_str(message),
            Failure::Silent(_) | Failure::Signalled(_) => write!(f, "exit code {}", self.exit_code()),
            Failure::ClosedPipe => f.write_str("the output pipe was closed"),
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => Failure::ClosedPipe,
            _ => Failure::other(error.to_string()),
        }
    }
}

impl From<quorate::Error> for Failure {
    fn from(error: quorate::Error) -> Failure {
        Failure::from_client(&error, "")
    }
}

impl From<quorate_core::error::Error> for Failure {
    fn from(error: quorate_core::error::Error) -> Failure {
        Failure::from_cluster(&error, "")
    }
}

impl From<admin::Error> for Failure {
    fn from(error: admin::Error) -> Failure {
        match &error {
            admin::Error::Rejected(error) => Failure::from_cluster(error, ""),
            admin::Error::Unreachable { tls: Some(_), .. } => Failure::unavailable(error.to_string()),
            admin::Error::Unreachable { endpoints, .. } => {
                Failure::unavailable(error.to_string()).with_hint(hint_of_endpoints(endpoints))
            }
            _ => Failure::other(error.to_string()),
        }
    }
}

impl From<quorate_backup::Error> for Failure {
    fn from(quorate_backup::Error { cause, hint }: quorate_backup::Error) -> Failure {
        let failure = match *cause {
            Cause::Usage(message) => Failure::usage(message),
            Cause::NotFound(message) => Failure::not_found(message),
            Cause::Conflict(message) => Failure::conflict(message),
            Cause::Unavailable(message) => Failure::unavailable(message),
            Cause::Credentials(message) | Cause::Other(message) => Failure::other(message),
            Cause::Rejected { error } => Failure::from_cluster(&error, ""),
            Cause::Client { error, subject } => Failure::from_client(&error, &subject),
            Cause::Admin(error) => error.into(),
            Cause::ClosedPipe => Failure::ClosedPipe,
        };
        hint.into_iter().fold(failure, Failure::with_hint)
    }
}

/// Returns the name of an error kind in JSON output, and its exit code.
fn classify(kind: ErrorKind) -> (&'static str, u8) {
    use ErrorKind::*;
    match kind {
        NoNode => ("no_node", NOT_FOUND),
        NodeExists => ("node_exists", CONFLICT),
        BadVersion => ("bad_version", CONFLICT),
        NotEmpty => ("not_empty", CONFLICT),
        NoChildrenForEphemerals => ("no_children_for_ephemerals", CONFLICT),
        BadArguments => ("bad_arguments", USAGE),
        NoAuth => ("no_auth", DENIED),
        InvalidAcl => ("invalid_acl", USAGE),
        AuthFailed => ("auth_failed", DENIED),
        SessionExpired => ("session_expired", UNAVAILABLE),
        SessionMoved => ("session_moved", UNAVAILABLE),
        QuotaExceeded => ("quota_exceeded", OTHER),
        NoWatcher => ("no_watcher", NOT_FOUND),
        RuntimeInconsistency => ("runtime_inconsistency", OTHER),
        MarshallingError => ("marshalling_error", OTHER),
        Unimplemented => ("unimplemented", OTHER),
        NotReadOnly => ("not_read_only", UNAVAILABLE),
        ReconfigDisabled => ("reconfig_disabled", DENIED),
        ReconfigInProgress => ("reconfig_in_progress", CONFLICT),
        NewConfigNoQuorum => ("new_config_no_quorum", UNAVAILABLE),
        Throttled => ("throttled", UNAVAILABLE),
        GuardFailed => ("guard_failed", CONFLICT),
        TooLarge => ("too_large", OTHER),
        Overloaded => ("overloaded", UNAVAILABLE),
        OutcomeUnknown => ("outcome_unknown", UNAVAILABLE),
        WatchGap => ("watch_gap", OTHER),
        MemberBehind => ("member_behind", UNAVAILABLE),
        Unavailable => ("unavailable", UNAVAILABLE),
        Internal => ("internal", OTHER),
    }
}

/// Returns the message for an error kind.
fn message_of(kind: ErrorKind) -> &'static str {
    use ErrorKind::*;
    match kind {
        NoNode => "no such node",
        NodeExists => "the node already exists",
        BadVersion => "version mismatch",
        NotEmpty => "the node has children",
        NoChildrenForEphemerals => "an ephemeral node cannot have children",
        BadArguments => "invalid argument",
        NoAuth => "permission denied",
        InvalidAcl => "invalid ACL",
        AuthFailed => "authentication failed",
        SessionExpired => "the session has expired",
        SessionMoved => "the session has moved to another connection",
        QuotaExceeded => "request rejected because the quota would be exceeded",
        NoWatcher => "no such watch",
        RuntimeInconsistency => {
            "the operation was skipped because an earlier operation of the transaction failed"
        }
        MarshallingError => "the member cannot decode the request",
        Unimplemented => {
            "the member's release does not support this operation; `quorate cluster status` shows each member's release"
        }
        NotReadOnly => "this member serves only reads",
        ReconfigDisabled => "membership changes are disabled",
        ReconfigInProgress => "another membership change is in progress",
        NewConfigNoQuorum => "membership change rejected: the new membership would have no quorum",
        Throttled => "too many requests",
        GuardFailed => "a transaction guard failed",
        TooLarge => "too large",
        Overloaded => "the cluster is overloaded",
        OutcomeUnknown => "the outcome is unknown: the request may or may not have taken effect",
        WatchGap => "the requested history is no longer retained",
        MemberBehind => "the member has not caught up with the cluster",
        Unavailable => "unavailable",
        Internal => "internal error on the member",
    }
}

fn hint_of(kind: ErrorKind) -> Option<&'static str> {
    use ErrorKind::*;
    Some(match kind {
        NotEmpty => "use `delete -r` to delete the node and its children",
        NoAuth => "authenticate with --auth scheme:credential; `quorate acl get PATH` shows the node's ACL",
        WatchGap => "run the command again without --since or --version to start from the current state",
        OutcomeUnknown => "check whether the request took effect before you try again",
        Unavailable => "`quorate cluster status` shows which members run",
        ReconfigInProgress => {
            "try again when the other membership change has finished; `quorate cluster status` shows the members"
        }
        _ => return None,
    })
}

fn hint_of_endpoints(unreachable: &[String]) -> &'static str {
    if unreachable.join(",") == DEFAULT_ENDPOINTS {
        "start `quorated dev`, or select another cluster with --endpoints or QUORATE_ENDPOINTS"
    } else if unreachable.iter().all(|endpoint| endpoint.starts_with("unix:")) {
        "check that you may access the socket, and that the member has finished starting; its log says what it waits for"
    } else {
        "check that the members are running and that --endpoints or QUORATE_ENDPOINTS lists their client addresses (port \
         7400 by default), not their peer or ZooKeeper ports"
    }
}

/// Returns a hint if `path` is malformed, regardless of the error that the cluster returned.
fn hint_of_path(path: &str) -> Option<&'static str> {
    match path {
        "" | "/" => None,
        path if !path.starts_with('/') => Some("a path must begin with /"),
        path if path.ends_with('/') => Some("a path must not end with /"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::error::Error;

    use super::*;

    #[test]
    fn error_kinds_have_the_documented_exit_codes() {
        use ErrorKind::*;
        for (kind, code) in [
            (NoNode, 3),
            (NodeExists, 4),
            (BadVersion, 4),
            (NotEmpty, 4),
            (GuardFailed, 4),
            (Unavailable, 5),
            (Overloaded, 5),
            (SessionExpired, 5),
            (OutcomeUnknown, 5),
            (BadArguments, 2),
            (InvalidAcl, 2),
            (NoAuth, 6),
            (AuthFailed, 6),
            (Internal, 1),
            (TooLarge, 1),
        ] {
            assert_eq!(Failure::from_cluster(&Error::from(kind), "/a").exit_code(), code, "{kind:?}");
        }
    }

    #[test]
    fn an_error_message_names_its_subject() {
        let failure = Failure::from_cluster(&Error::from(ErrorKind::NoNode), "/a");
        assert_eq!(failure.to_string(), "no such node: /a");
        let failure = Failure::from_cluster(&Error::new(ErrorKind::NoNode, "/b"), "/a");
        assert_eq!(failure.to_string(), "no such node: /b");
        let failure = Failure::from_cluster(&Error::new(ErrorKind::BadVersion, "/b").at_operation(1), "");
        assert_eq!(failure.to_string(), "operation 2 of the transaction: version mismatch: /b");
    }

    #[test]
    fn a_malformed_path_gets_a_hint() {
        for (path, explained) in [("a", true), ("/a/", true), ("/a", false), ("/", false), ("", false)] {
            let failure = Failure::from_cluster(&Error::from(ErrorKind::NoNode), path);
            assert_eq!(matches!(failure, Failure::Message { hint: Some(_), .. }), explained, "{path}");
        }
    }

    #[test]
    fn a_closed_pipe_has_the_status_of_its_signal() {
        let failure = Failure::from(std::io::Error::from(std::io::ErrorKind::BrokenPipe));
        assert_eq!(failure.exit_code(), 141);
    }
}
