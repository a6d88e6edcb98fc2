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
    if path != given {
        warn_of_slash(&path, context);
    }
    Ok(path)
}

/// Warns that `path` was given with a trailing slash. Released scripts may rely on that, so it is no error.
pub fn warn_of_slash(path: &str, context: &Context) {
    context.output.warn(&format!("{path}/ ends in a slash, as with an unset variable; using {path}"));
}

/// Returns the error for a trailing slash that a command does not accept.
pub fn ambiguous(path: &str) -> Failure {
    Failure::usage(format!(
        "{path} could mean that node, or a child whose name is missing, as with an unset variable"
    ))
    .with_hint("name the child, or remove the trailing slash")
}
