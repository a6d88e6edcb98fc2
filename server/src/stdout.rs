//! Writes to standard output without panicking if it is closed.

use std::io::Write;

/// Prints `text` and ignores write errors, so that a closed pipe does not fail a command that has already
/// succeeded.
pub fn print_output(text: &str) {
    let mut stdout = std::io::stdout().lock();
    let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
}
