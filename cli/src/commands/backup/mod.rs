//! `quorate backup`: continuous backup with point-in-time restore. Each subcommand has its own file.
//!
//! - [`objects`] defines the files of a backup, and [`store`] keeps them in a directory or an S3 bucket.
//! - [`ranges`] works out which time ranges those files can restore.
//! - [`archiver`] implements the `run` subcommand, which writes the backup. It uses [`log_stream`] to receive
//!   the log, [`snapshots`] to add snapshots, and [`continuity`] to check that the cluster's log continues
//!   the backup.
//! - [`load`] reads and checks one file, and [`replay`] rebuilds the state at a given time or zxid
//!   ([`restore_point`]).

mod archiver;
mod continuity;
#[cfg(test)]
mod damage_tests;
mod list;
mod load;
mod log_stream;
pub mod objects;
mod ranges;
mod replay;
mod restore;
pub mod restore_point;
mod retire;
mod snapshots;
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
    Retire(retire::RetireArguments),
}

pub async fn run(arguments: BackupArguments, context: &mut Context) -> Outcome {
    match arguments.command {
        BackupCommand::Run(arguments) => archiver::run(arguments, context).await,
        BackupCommand::List(arguments) => list::run(&arguments, context).await,
        BackupCommand::Verify(arguments) => verify::run(&arguments, context).await,
        BackupCommand::Restore(arguments) => restore::run(arguments, context).await,
        BackupCommand::Retire(arguments) => retire::run(arguments, context).await,
    }
}
