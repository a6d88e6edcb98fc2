//! The standard output of a server: whether somebody reads it changes nothing.

use std::io::Write;

/// Prints a text. If nobody reads it any more, what was done stays done.
pub fn say(text: &str) {
    let mut stdout = std::io::stdout().lock();
    let _ = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
}
