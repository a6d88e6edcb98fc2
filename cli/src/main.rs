//! The entry point of the `quorate` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    quorate_cli::run()
}
