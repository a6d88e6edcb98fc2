//! Writes to standard output without panicking if it is closed or full.

use std::io::Write;

use crate::error::ServerError;

/// Prints a command's result.
///
/// # Errors
/// The text is lost, so a script must not take the command for a success.
pub fn print_output(text: &str) -> Result<(), ServerError> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()).map_err(ServerError::Output)
}
