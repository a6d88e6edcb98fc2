//! Maps errors to the exceptions of `quorate._errors`.

use std::time::Duration;

use pyo3::prelude::*;
use quorate::Error as Sdk;

pub type Result<T> = std::result::Result<T, Error>;

pub enum Error {
    Sdk(Sdk),
    LockLost { path: String, cause: Sdk },
    Timeout(Duration),
    Forked,
}

impl Error {
    pub fn bad_arguments(message: impl ToString) -> Error {
        Sdk::BadArguments(message.to_string()).into()
    }

    /// Returns the exception's name without `Error`, and its message.
    fn describe(&self) -> (String, String) {
        let (kind, message) = match self {
            Error::Sdk(Sdk::Closed) => ("Closed", "this object or its client is closed".into()),
            Error::Sdk(error @ Sdk::SessionExpired) => (
                "SessionExpired",
                format!("{error}: release lost locks; if ephemeral nodes were lost, call ensure_session()"),
            ),
            Error::Sdk(error) => return (format!("{:?}", error.kind()), error.to_string()),
            Error::LockLost { path, cause } => {
                let cause = match cause {
                    Sdk::Closed => "it was released, or its client was closed".into(),
                    Sdk::SessionExpired => "its session was not renewed in time".into(),
                    cause => cause.to_string(),
                };
                ("LockLost", format!("{path} is no longer held: {cause}"))
            }
            Error::Timeout(timeout) => ("WaitTimeout", format!("timed out after {timeout:?}")),
            Error::Forked => {
                ("Fork", "this object belongs to the parent process: call connect() after the fork".into())
            }
        };
        (kind.into(), message)
    }
}

impl From<Sdk> for Error {
    fn from(error: Sdk) -> Error {
        Error::Sdk(error)
    }
}

impl From<Error> for PyErr {
    fn from(error: Error) -> PyErr {
        let (kind, message) = error.describe();
        let operation = match error {
            Error::Sdk(Sdk::Refused { error, .. }) => error.operation,
            _ => None,
        };
        Python::attach(|py| {
            py.import("quorate._errors")
                .and_then(|errors| errors.call_method1("create", (kind, message, operation)))
                .map_or_else(|error| error, PyErr::from_value)
        })
    }
}
