//! `quorate snapshot`: manages snapshot files of the whole state. Each subcommand has its own file.

mod inspect;
pub mod restore;
pub mod save;

use clap::{Args, Subcommand};

use crate::context::Context;
use crate::failure::Outcome;

/// Save, inspect or restore snapshot files.
#[derive(Args, Debug)]
pub struct SnapshotArguments {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    Save(save::SaveArguments),
    Inspect(inspect::InspectArguments),
    Restore(restore::RestoreArguments),
}

pub async fn run(arguments: SnapshotArguments, context: &mut Context) -> Outcome {
    match arguments.command {
        SnapshotCommand::Save(arguments) => save::run(arguments, context).await,
        SnapshotCommand::Inspect(arguments) => inspect::run(arguments, context),
        SnapshotCommand::Restore(arguments) => restore::run(arguments, context),
    }
}
