//! `quorate backup`: continuous backup with point-in-time restore. Each subcommand has its own file.
//!
//! - [`archiver`] implements `run`, [`objects`] defines the backup files, and [`store`] stores them.
//! - [`replay`] rebuilds the state at a restore point ([`restore_point`]).

mod archiver;
mod list;
pub mod objects;
mod replay;
mod restore;
pub mod restore_point;
mod store;
mod verify;

use clap::{Args, Subcommand};

use crate::context::Context;
use crate::failure::Outcome;

/// The progress bar template for reading a backup.
const PROGRESS_TEMPLATE: &str = "{spinner} {msg}  {wide_bar}  {binary_bytes}/{binary_total_bytes}  {eta}";

/// Manage continuous backups with point-in-time restore.
#[derive(Args, Debug)]
pub struct BackupArguments {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    Run(archiver::RunArguments),
    List(list::ListArguments),
    Verify(verify::VerifyArguments),
    Restore(restore::RestoreArguments),
}

pub async fn run(arguments: BackupArguments, context: &mut Context) -> Outcome {
    match arguments.command {
        BackupCommand::Run(arguments) => archiver::run(arguments, context).await,
        BackupCommand::List(arguments) => list::run(&arguments, context).await,
        BackupCommand::Verify(arguments) => verify::run(&arguments, context).await,
        BackupCommand::Restore(arguments) => restore::run(arguments, context).await,
    }
}
