//! `quorate completions`: prints a shell completion script.

use clap::Args;
use clap_complete::Shell;

use crate::context::Context;
use crate::failure::Outcome;

/// Generate a shell completion script: source <(quorate completions bash).
#[derive(Args, Debug)]
pub struct CompletionsArguments {
    /// The shell to generate the script for.
    shell: Shell,
}

pub fn run(arguments: CompletionsArguments, mut command: clap::Command, context: &mut Context) -> Outcome {
    // Generate into a buffer, because the generator panics on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut command, "quorate", &mut script);
    context.output.raw(&script)
}
