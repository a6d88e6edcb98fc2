//! Shows a library's progress and messages on standard error.

use std::time::Duration;

use indicatif::ProgressBar;
use parking_lot::Mutex;
use quorate_backup::{Error, Report};
use serde::Serialize;

use crate::failure::{Failure, Outcome};
use crate::outage::Outage;
use crate::output::Output;
use crate::output::style::Style;

/// A progress bar that gives way to messages, and disappears on drop.
pub struct Reporter {
    output: Output,
    bar: ProgressBar,
    outage: Mutex<Outage>,
}

impl Reporter {
    /// Creates a bar from an indicatif template, in which `{prefix}` is the step and `{msg}` the status.
    pub fn new(output: Output, template: &str) -> Reporter {
        Reporter { output, bar: output.progress(template), outage: Mutex::default() }
    }

    /// Keeps the spinner turning while nothing is reported.
    pub fn ticking(self) -> Reporter {
        self.bar.enable_steady_tick(Duration::from_millis(200));
        self
    }

    /// Prints a result above the bar, as [`Output::show`] does.
    pub fn show(&self, document: &impl Serialize, table: impl FnOnce(&Style) -> String) -> Outcome {
        self.bar.suspend(|| self.output.show(document, table))
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.finish();
    }
}

impl Report for Reporter {
    fn warn(&self, text: &str) {
        self.bar.suspend(|| self.output.warn(text));
    }

    fn note(&self, text: &str) {
        self.bar.suspend(|| self.output.note(text));
    }

    fn begin(&self, step: &str) {
        self.bar.reset();
        self.bar.set_prefix(step.to_owned());
        self.bar.set_message("");
    }

    fn set_total(&self, count: u64) {
        self.bar.set_length(count);
    }

    fn advance(&self, count: u64) {
        self.bar.inc(count);
    }

    fn set_status(&self, text: &str) {
        self.bar.set_message(text.to_owned());
    }

    fn disconnected(&self, reason: Error) {
        self.bar.suspend(|| self.outage.lock().begin(&self.output, &Failure::from(reason)));
    }

    fn connected(&self) {
        self.bar.suspend(|| self.outage.lock().end(&self.output));
    }
}
