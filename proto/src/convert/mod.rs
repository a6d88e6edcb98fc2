//! Converts between the generated protobuf types and the types of `quorate_core`. All such conversions are in
//! this module.
//!
//! Conversions take their argument by value, so that data ([`bytes::Bytes`]) is not copied. A conversion from
//! protobuf can fail with a [`WireError`] that names the invalid field.
//!
//! - [`values`]: stats, ACLs, identities, consistency levels, watch kinds and request ids;
//! - [`writes`]: write operations and multi transactions;
//! - [`reads`]: reads and watch requests;
//! - [`requests`]: the requests on a session's gRPC stream;
//! - [`results`] and [`replies`]: responses;
//! - [`events`]: watch events;
//! - [`registry`], [`ring`](mod@ring): service instances, traffic policies and consistent hash rings;
//! - [`routing`]: routing tables, and the changes between two of them;
//! - [`health`]: the members' health reports, and their evaluation;
//! - [`errors`]: errors, as `ErrorDetail` messages and as gRPC statuses.
//!
//! Paths and size limits are not validated here. `quorate_core` and the server check them later.

mod bulk;
pub mod diagnostics;
pub mod errors;
pub mod events;
pub mod health;
mod instance_checks;
pub mod reads;
pub mod registry;
pub mod replies;
pub mod requests;
pub mod results;
pub mod ring;
mod routes;
pub mod routing;
pub mod values;
pub mod writes;

#[cfg(test)]
mod tests;

pub use errors::{error_from_status, status_from_error, status_with_code};
pub use replies::{SessionReply, reply_to_read, reply_to_write};
pub use requests::{SessionRequest, read_request, write_request};
pub use values::{bytes16, consistency_or_default};

use quorate_core::error::Error;

/// An invalid wire message. Each variant names the offending field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// A required field or oneof is not set.
    #[error("{field} is missing")]
    Missing {
        /// The name of the field or oneof.
        field: &'static str,
    },
    /// An enum field has a value that this release does not know.
    #[error("{field} has the unknown value {value}")]
    UnknownValue {
        /// The name of the field.
        field: &'static str,
        /// The unknown value.
        value: i32,
    },
    /// A field has an invalid value.
    #[error("{field} {problem}")]
    Malformed {
        /// The name of the field.
        field: &'static str,
        /// A description of the problem, phrased to follow the field name.
        problem: &'static str,
    },
}

impl From<WireError> for Error {
    fn from(error: WireError) -> Error {
        Error::bad_arguments(error.to_string())
    }
}

/// Returns the value of a required field, or [`WireError::Missing`].
fn required<T>(value: Option<T>, field: &'static str) -> Result<T, WireError> {
    value.ok_or(WireError::Missing { field })
}
