//! Shows the progress of a benchmark on standard error.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Creates a progress bar that is drawn only on a terminal.
pub fn progress_bar(steps: u64) -> ProgressBar {
    let bar = ProgressBar::new(steps);
    let style = ProgressStyle::with_template("{elapsed_precise} [{bar:30}] {pos}/{len} {wide_msg}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.enable_steady_tick(Duration::from_millis(500));
    bar
}

/// Names the current step: in the bar, or on a line of its own if there is no terminal.
pub fn show_step(bar: &ProgressBar, step: &str) {
    if bar.is_hidden() {
        eprintln!("[{} s] {step}", bar.elapsed().as_secs());
    }
    bar.set_message(step.to_owned());
}
