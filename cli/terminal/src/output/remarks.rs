//! Collects a command's warnings and omissions, so that they reach its JSON document and its exit code.
//!
//! Like standard output and the exit code, they belong to the process: every [`Output`](super::Output) shares them.

use parking_lot::Mutex;
use serde_json::{Map, Value, json};

/// A document lists at most this many warnings. Standard error has all.
const WARNINGS_MAX: usize = 100;

static REMARKS: Mutex<Remarks> = Mutex::new(Remarks { warnings: Vec::new(), omission: None });

#[derive(Default)]
struct Remarks {
    /// Those that no document has listed yet.
    warnings: Vec<Value>,
    /// The exit code for the first part that the result lacks.
    omission: Option<u8>,
}

pub(super) fn add_warning(text: &str) {
    let warnings = &mut REMARKS.lock().warnings;
    if warnings.len() < WARNINGS_MAX {
        warnings.push(json!({ "message": text }));
    }
}

pub(super) fn add_omission(code: u8) {
    REMARKS.lock().omission.get_or_insert(code);
}

/// Returns the fields to add to the next document: `warnings` and `incomplete`, if they apply.
pub(super) fn take_fields() -> Map<String, Value> {
    let mut remarks = REMARKS.lock();
    let mut fields = Map::new();
    if remarks.omission.is_some() {
        fields.insert("incomplete".into(), true.into());
    }
    if !remarks.warnings.is_empty() {
        fields.insert("warnings".into(), std::mem::take(&mut remarks.warnings).into());
    }
    fields
}

/// Forgets the remarks of a command that has ended. Returns the exit code for its omission, if it has one.
pub(super) fn finish() -> Option<u8> {
    std::mem::take(&mut *REMARKS.lock()).omission
}
