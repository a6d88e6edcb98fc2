//! Prints the reasons why clients may disagree on the owner of a key.

use quorate_proto::v1;
use serde::Serialize;

use crate::output::Output;

/// An ownership warning in JSON output.
#[derive(Debug, Serialize)]
pub struct WarningJson {
    cause: String,
    message: String,
}

/// Prints `warnings` to standard error, where they do not disturb a table, and returns them for JSON output.
pub fn report(output: &Output, warnings: Vec<v1::OwnershipWarning>) -> Vec<WarningJson> {
    warnings.iter().for_each(|warning| output.note(&format!("warning: {}", warning.message)));
    warnings
        .into_iter()
        .map(|v1::OwnershipWarning { cause, message }| WarningJson { cause, message })
        .collect()
}
