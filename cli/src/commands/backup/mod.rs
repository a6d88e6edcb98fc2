//! `quorate backup`: continuous backup with point-in-time restore. [`quorate_backup`] does the work.

pub mod keys;
mod list;
pub mod location;
pub mod restore;
mod retire;
mod run;
mod verify;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::Outcome;

/// Manage continuous backups with point-in-time restore.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    Run(run::RunArguments),
    List(list::ListArguments),
    Verify(verify::VerifyArguments),
    Restore(restore::RestoreArguments),
    Retire(retire::RetireArguments),
}

pub async fn run(command: BackupCommand, context: &mut Context) -> Outcome {
    match command {
        BackupCommand::Run(arguments) => run::run(arguments, context).await,
        BackupCommand::List(arguments) => list::run(&arguments, context).await,
        BackupCommand::Verify(arguments) => verify::run(&arguments, context).await,
        BackupCommand::Restore(arguments) => restore::run(arguments, context).await,
        BackupCommand::Retire(arguments) => retire::run(arguments, context).await,
    }
}
