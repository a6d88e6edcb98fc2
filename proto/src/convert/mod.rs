//! Converts between the generated types and the core's. No other code does.
//!
//! Conversions take their argument by value, so that data ([`bytes::Bytes`]) is not copied. A conversion from
//! the wire can fail with a [`WireError`] that names the field.
//!
//! - [`values`]: stats, ACLs, credentials, consistency, kinds, request ids;
//! - [`writes`]: operations and multis; [`reads`]: reads and watches;
//! - [`requests`]: the session stream's requests;
//! - [`results`] and [`replies`]: answers; [`events`]: watch events;
//! - [`registry`], [`ring`](mod@ring): instances, policies and rings;
//! - [`health`]: the members' reports, and their evaluation;
//! - [`errors`]: refusals as error details and as gRPC statuses.
//!
//! The core and the server's admission check paths and limits, not this code.

pub mod errors;
pub mod events;
pub mod health;
pub mod reads;
pub mod registry;
pub mod replies;
pub mod requests;
pub mod results;
pub mod ring;
pub mod values;
pub mod writes;

#[cfg(test)]
mod tests;

pub use errors::{error_from_status, status_from_error, status_with_code};
pub use replies::{SessionReply, reply_to_read, reply_to_write};
pub use requests::{SessionRequest, read_request, write_request};
pub use values::{bytes16, consistency_or_default};

use quorate_core::error::{Error, ErrorKind};

/// A message that cannot be understood: which field, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// A field that must be there is not (or none of a oneof's).
    #[error("{field} is missing")]
    Missing {
        /// The field, or the oneof.
        field: &'static str,
    },
    /// An enum's value that this version does not know.
    #[error("{field} has the unknown value {value}")]
    UnknownValue {
        /// The field.
        field: &'static str,
        /// What it held.
        value: i32,
    },
    /// A field whose content cannot be.
    #[error("{field} {problem}")]
    Malformed {
        /// The field.
        field: &'static str,
        /// What is wrong with it.
        problem: &'static str,
    },
}

impl From<WireError> for Error {
    fn from(error: WireError) -> Error {
        Error::new(ErrorKind::BadArguments, error.to_string())
    }
}

/// The content of a field that must be there.
fn required<T>(value: Option<T>, field: &'static str) -> Result<T, WireError> {
    value.ok_or(WireError::Missing { field })
}
