//! The entry point of the `quorate` binary.

use std::process::ExitCode;

/// Copying or comparing a subtree makes dozens of small allocations for each node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate::tls::prefer_fast_key_exchange();
    quorate_cli::run()
}
