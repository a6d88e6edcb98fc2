//! Prints results as tables or JSON. Results go to standard output; notes, progress and errors go to standard
//! error.
//!
//! - [`style`] applies colours, [`table`] aligns columns, and [`listing`] prints long results in pieces.
//! - [`human`] formats times, sizes and data, and [`json`] defines shared JSON types.
//!
//! A closed pipe (`quorate ls / | head -1`) ends the command silently.

pub mod human;
pub mod json;
pub mod listing;
pub mod style;
pub mod table;

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};

use clap::ValueEnum;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use quorate_core::text::{escape_bytes, escape_json};
use serde::Serialize;

use crate::failure::Outcome;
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
            Format::Json => escape_json(serde_json::to_string(document).map_err(std::io::Error::from)?),
            Format::Table => table(&Style::of_stderr()),
        };
        Ok(writeln!(std::io::stderr(), "{text}")?)
    }

    /// Prints a JSON document on one line. Fails if it contains a file name that is not UTF-8.
    pub fn json_line<D: Serialize>(&self, document: &D) -> Outcome {
        let mut line = escape_json(serde_json::to_string(document).map_err(std::io::Error::from)?);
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

    /// Prints a warning to standard error, regardless of the output format.
    pub fn warn(&self, text: &str) {
        // Ignore a failed write: if standard error is closed, the warning cannot be shown.
        let _ = writeln!(
            std::io::stderr(),
            "{} {}",
            Style::of_stderr().bad("quorate:"),
            human::block(text.as_bytes())
        );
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
