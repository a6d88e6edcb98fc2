//! Prints results as tables or JSON. Results go to standard output; notes, progress and errors go to standard
//! error.
//!
//! - [`style`] applies colours, [`table`] aligns columns, and [`listing`] prints long results in pieces.
//! - [`human`] formats times, sizes and data, and [`json`](mod@json) defines shared JSON types.
//!
//! A warning also appears in the JSON document, and a result that lacks a part fails its command: see [`remarks`].
//! A closed pipe (`quorate ls / | head -1`) ends the command without a message.

pub mod human;
pub mod json;
pub mod listing;
mod remarks;
pub mod style;
pub mod table;

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};

use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quorate_core::text::{escape_bytes, escape_json};
use serde::Serialize;
use serde_json::{Value, json};

use crate::failure::{Failure, Outcome};
use style::Style;

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Table,
    Json,
}

/// How a command's result is printed.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    pub format: Format,
    pub style: Style,
}

impl Output {
    pub fn new(format: Format) -> Output {
        Output { format, style: Style::of_stdout() }
    }

    /// Prints a command's result in the selected output format. For JSON, prints `document`. Otherwise calls
    /// `table` and prints the text that it returns.
    pub fn show<D: Serialize>(&self, document: &D, table: impl FnOnce(&Style) -> String) -> Outcome {
        match self.format {
            Format::Json => self.json_line(document),
            Format::Table => self.text(&table(&self.style)),
        }
    }

    /// Like [`show`](Self::show), for a JSON document whose only field is `name`.
    pub fn show_field<V: Serialize>(
        &self,
        name: &str,
        value: &V,
        table: impl FnOnce(&Style) -> String,
    ) -> Outcome {
        // `json!` would sort the fields of `value`.
        self.show(&BTreeMap::from([(name, value)]), table)
    }

    /// Like [`show`](Self::show), but prints to standard error if standard output `carries_data`.
    pub fn show_beside<D: Serialize>(
        &self,
        carries_data: bool,
        document: &D,
        table: impl FnOnce(&Style) -> String,
    ) -> Outcome {
        let text = match self.format {
            _ if !carries_data => return self.show(document, table),
            Format::Json => to_json(document)?,
            Format::Table => table(&Style::of_stderr()),
        };
        Ok(writeln!(std::io::stderr(), "{text}")?)
    }

    /// Prints a JSON document on one line. Fails if it contains a file name that is not UTF-8.
    pub fn json_line<D: Serialize>(&self, document: &D) -> Outcome {
        let mut line = to_json(document)?;
        line.push('\n');
        self.raw(line.as_bytes())
    }

    /// Prints text, adding a final newline unless the text is empty or already has one. Control characters
    /// are escaped, except for newlines, tabs and, if colours are enabled, the ESC that starts a colour code.
    pub fn text(&self, text: &str) -> Outcome {
        let kept: &[char] = if self.style.has_colours() { &['\n', '\t', '\x1b'] } else { &['\n', '\t'] };
        let text = escape_bytes(text.as_bytes(), kept);
        if text.is_empty() || text.ends_with('\n') {
            return self.raw(text.as_bytes());
        }
        self.raw(format!("{text}\n").as_bytes())
    }

    /// Writes raw bytes to standard output.
    pub fn raw(&self, bytes: &[u8]) -> Outcome {
        let mut stdout = std::io::stdout().lock();
        stdout.write_all(bytes)?;
        Ok(stdout.flush()?)
    }

    /// Prints an informational note to standard error, unless the output format is JSON.
    pub fn note(&self, text: &str) {
        if self.format == Format::Table {
            // Ignore a failed write: if standard error is closed, the note cannot be shown.
            let _ = writeln!(std::io::stderr(), "{}", Style::of_stderr().dim(&human::block(text.as_bytes())));
        }
    }

    /// Prints a line of a long-running command's log to standard error, regardless of the output format.
    pub fn log(&self, text: &str) {
        print_error_line(&format!(
            "{} {}",
            Style::of_stderr().bold("quorate:"),
            human::block(text.as_bytes())
        ));
    }

    /// Prints a warning to standard error, and adds it to the next JSON document.
    pub fn warn(&self, text: &str) {
        print_error_line(&match self.format {
            Format::Table => {
                format!("{} {}", Style::of_stderr().warn("quorate: warning:"), human::block(text.as_bytes()))
            }
            Format::Json => {
                remarks::add_warning(text);
                escape_json(json!({ "warning": { "message": text } }).to_string())
            }
        });
    }

    /// Names a part that the result lacks. The command goes on, and then exits with `code`.
    pub fn omit(&self, code: u8, text: &str) {
        remarks::add_omission(code);
        self.warn(text);
    }

    /// Ends a command. One that has [omitted](Self::omit) a part of its result fails.
    pub fn finish(&self, outcome: Outcome) -> Outcome {
        let omission = remarks::finish();
        outcome?;
        omission.map_or(Ok(()), |code| Err(Failure::incomplete(code)))
    }

    /// Creates a progress bar from an indicatif template. It is hidden for JSON output and if standard error
    /// is not a terminal.
    pub fn progress(&self, template: &str) -> ProgressBar {
        let bar = ProgressBar::no_length();
        if self.format != Format::Table || !std::io::stderr().is_terminal() {
            bar.set_draw_target(ProgressDrawTarget::hidden());
        }
        bar.set_style(ProgressStyle::with_template(template).expect("the template is well-formed"));
        bar
    }
}

fn print_error_line(text: &str) {
    // Ignore a failed write: if standard error is closed, the line cannot be shown.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Serializes a document with the command's [`remarks`].
fn to_json(document: &impl Serialize) -> std::io::Result<String> {
    let mut fields = remarks::take_fields();
    if fields.is_empty() {
        return Ok(escape_json(serde_json::to_string(document)?));
    }
    let mut document = serde_json::to_value(document)?;
    if let Value::Object(own) = &mut document {
        if let (Some(Value::Array(earlier)), Some(Value::Array(later))) =
            (own.get_mut("warnings"), fields.get_mut("warnings"))
        {
            later.splice(..0, earlier.drain(..));
        }
        own.extend(fields);
    }
    Ok(escape_json(document.to_string()))
}
