//! Waits for one member's responses, and converts their errors.

use std::time::Duration;

use quorate::failover::{Connection, classify};
use quorate_core::error::ErrorKind;

use crate::{Error, Result};

/// Waits for `response` from `member` and returns its message. Fails if the call fails or times out.
pub async fn respond<T>(
    member: &Connection,
    timeout: Duration,
    response: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T> {
    match member.unless_stalled(timeout, response).await {
        Some(response) => response.map(tonic::Response::into_inner).map_err(|status| read_error(&status)),
        None => Err(Error::unavailable("timed out waiting for the member to respond")),
    }
}

/// Converts the failure of a read. A broken connection counts as unavailable, since no write is in doubt.
pub fn read_error(status: &tonic::Status) -> Error {
    let mut error = classify(status);
    if error.kind == ErrorKind::OutcomeUnknown {
        error.kind = ErrorKind::Unavailable;
    }
    error.into()
}
