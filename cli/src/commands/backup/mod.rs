//! `quorate backup`: keeps a copy of the cluster from which any moment can be restored. One subcommand a file.
//!
//! - [`archiver`]: what `run` does; [`objects`]: the files of a backup; [`store`]: where they are;
//! - [`replay`]: the state at a [`moment`].

mod archiver;
mod list;
pub mod moment;
pub mod objects;
mod replay;
mod restore;
mod store;
mod verify;

use clap::{Args, Subcommand};

use crate::context::Context;
use crate::failure::Outcome;

/// How far a backup has been read.
const BYTES_READ: &str = "{spinner} {msg}  {wide_bar}  {binary_bytes}/{binary_total_bytes}  {eta}";

/// Keep a backup from which any moment can be restored.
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
