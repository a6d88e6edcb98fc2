//! `quorate snapshot`: saves, inspects and restores snapshot files, which hold the cluster's whole state.
//! Each subcommand is implemented in its own module.

mod inspect;
pub mod restore;
pub mod save;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::Outcome;

/// Save, inspect or restore snapshot files.
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    Save(save::SaveArguments),
    Inspect(inspect::InspectArguments),
    Restore(restore::RestoreArguments),
}

pub async fn run(command: SnapshotCommand, context: &mut Context) -> Outcome {
    match command {
        SnapshotCommand::Save(arguments) => save::run(arguments, context).await,
        SnapshotCommand::Inspect(arguments) => inspect::run(arguments, context),
        SnapshotCommand::Restore(arguments) => restore::run(arguments, context),
    }
}
