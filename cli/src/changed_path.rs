//! Checks the path of a node that a command overwrites or deletes.

use quorate_core::tree::path::validate;

use crate::failure::{Failure, Outcome};

/// Fails if the path is malformed. The cluster would call such a node missing.
pub fn check(path: &str) -> Outcome {
    validate(path).map_err(|error| Failure::from_cluster(&error, path))
}
