//! Checks the path of a node that a command overwrites or deletes.

use quorate_core::tree::path::validate;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::values::parse_node_path;

/// Returns `given` without a trailing slash.
///
/// # Errors
/// The path is malformed. The cluster would call such a node missing, and take an empty path for the chroot.
pub fn check(given: &str, context: &Context) -> Outcome<String> {
    let Ok(path) = parse_node_path(given);
    validate(&path).map_err(|error| Failure::from_cluster(&error, &path))?;
    // Released scripts may rely on the slash, so it is no error.
    if path != given {
        context.output.warn(&format!("{given} ends in a slash, as with an unset variable; using {path}"));
    }
    Ok(path)
}
