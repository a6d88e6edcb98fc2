//! A backward compatibility test: a program that uses the API that release 0.8.0 added to the SDK.
//! It is not run: it only has to compile.

#![allow(deprecated)]
#![allow(dead_code)]

use quorate::admin::Admin;
use quorate::{Error, ErrorCause, ErrorKind, Recovery};

fn causes(admin: &Admin, error: &Error) -> bool {
    let cause: ErrorCause = error.error_cause();
    let _ = [ErrorCause::Other, ErrorCause::CredentialExpired, ErrorCause::CredentialInvalid];
    let _ = ErrorCause::WatchLimit;
    admin.is_locked_out_by(cause)
}

fn recoveries(error: &Error, kind: ErrorKind) -> [Recovery; 7] {
    let _: bool = error.recovery().is_transient();
    let _: Recovery = kind.recovery();
    [
        Recovery::Retry,
        Recovery::RetryIfIdempotent,
        Recovery::NewSession,
        Recovery::ReadAgain,
        Recovery::AwaitAccess,
        Recovery::Never,
        Recovery::Unknown,
    ]
}
