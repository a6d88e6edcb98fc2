//! How the backup and migration libraries talk to the operator: an [`Error`] with a remedy, and a [`Report`] of
//! progress. The libraries print nothing and choose no exit code; the program that calls them does.

mod error;
mod report;

use std::time::{SystemTime, UNIX_EPOCH};

pub use error::{CallerError, Cause, Error, Result};
pub use report::{Report, Silent};

/// Returns the local time in milliseconds since the Unix epoch.
pub fn now_ms() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)
}
