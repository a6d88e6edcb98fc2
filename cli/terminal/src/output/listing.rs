//! Prints a result of any length in pieces.

use quorate_core::access::roles::is_admin_only;
use quorate_core::text::escape_json;
use serde::Serialize;

use super::{Format, Output, remarks};
use crate::failure::{DENIED, Outcome};

/// How much is printed at a time. A shorter result appears whole or, after an error, not at all.
const PIECE_BYTES: usize = 256 << 10;

/// The part of a result that has not been printed yet.
pub struct Listing {
    output: Output,
    bar: indicatif::ProgressBar,
    pending: String,
}

impl Listing {
    pub fn new(output: Output) -> Listing {
        let bar = output.progress("{spinner} {human_pos} nodes  {per_sec}  {elapsed}");
        Listing { output, bar, pending: String::new() }
    }

    pub fn is_json(&self) -> bool {
        self.output.format == Format::Json
    }

    /// Counts a node that was read.
    pub fn advance(&self) {
        self.bar.inc(1);
    }

    /// Names a node that the result lacks, with its descendants.
    pub fn omit_denied(&self, path: &str) {
        // These hold no client's data, and nearly every listing of the root would fail because of them.
        if is_admin_only(path) {
            return self.bar.suspend(|| self.output.note(&format!("{path} is left out: permission denied")));
        }
        self.omit(DENIED, &format!("cannot read the subtree {path}: permission denied"));
    }

    /// Like [`Output::omit`], above the progress bar.
    pub fn omit(&self, code: u8, text: &str) {
        self.bar.suspend(|| self.output.omit(code, text));
    }

    /// Ends a JSON document with the command's warnings and omissions.
    pub fn push_close(&mut self) -> Outcome {
        for (name, value) in remarks::take_fields() {
            self.push(&format!(",\"{name}\":{}", escape_json(value.to_string())))?;
        }
        self.push("}\n")
    }

    /// Adds whole lines of a table, or any part of a JSON document.
    pub fn push(&mut self, text: &str) -> Outcome {
        self.pending.push_str(text);
        if self.pending.len() < PIECE_BYTES { Ok(()) } else { self.flush() }
    }

    /// Adds `before`, a JSON object without its closing brace, and `after`.
    pub fn push_open(&mut self, before: &str, object: &impl Serialize, after: &str) -> Outcome {
        self.push(&Listing::open(before, object, after))
    }

    /// Returns what [`Listing::push_open`] adds.
    pub fn open(before: &str, object: &impl Serialize, after: &str) -> String {
        let json = escape_json(serde_json::to_string(object).expect("all keys are strings"));
        [before, &json[..json.len() - 1], after].concat()
    }

    pub fn flush(&mut self) -> Outcome {
        let text = std::mem::take(&mut self.pending);
        self.bar.suspend(|| {
            if self.is_json() { self.output.raw(text.as_bytes()) } else { self.output.text(&text) }
        })
    }
}

impl Drop for Listing {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
