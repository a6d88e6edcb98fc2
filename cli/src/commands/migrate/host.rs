//! `quorate migrate fence` and `quorate migrate reset`: keep ZooKeeper out of its directory on this host, or let it
//! back in.

use std::path::PathBuf;

use clap::Args;
use quorate_migrate::in_place::{Directory, Host};

use crate::failure::Outcome;
use crate::output::Output;
use crate::reporter::Reporter;

/// Keep a stopped ZooKeeper server from starting again, even if its myid is put back.
///
/// Run it on each server after a move to other hosts; a move in place does it by itself. It adds two files that
/// ZooKeeper cannot load, and changes no snapshot or log. Never run it while the server is running.
#[derive(Args, Debug)]
pub struct FenceArguments {
    /// The server's dataDir.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The server's dataLogDir, if it has one. A move in place remembers it.
    #[arg(long, value_name = "DIR")]
    log_dir: Option<PathBuf>,
}

/// Abandon a move on this host: let ZooKeeper start from the files that it had before.
///
/// It removes the fence, restores myid, and keeps the stopped member from starting with its data, wherever that is. To
/// return with all writes, use `migrate back` instead.
#[derive(Args, Debug)]
pub struct ResetArguments {
    #[command(flatten)]
    server: FenceArguments,
    /// Confirm that this server may start without the writes and locks since the move.
    #[arg(long)]
    discard_writes: bool,
}

pub fn fence(FenceArguments { data_dir, log_dir }: FenceArguments, output: Output) -> Outcome {
    Directory { data_dir: data_dir.clone(), log_dir }.fence()?;
    let document = serde_json::json!({ "data_dir": data_dir.to_string_lossy(), "fenced": true });
    output.show(&document, |_| format!("ZooKeeper can no longer start on {}", data_dir.display()))
}

pub fn reset(ResetArguments { server, discard_writes }: ResetArguments, output: &Reporter) -> Outcome {
    let FenceArguments { data_dir, log_dir } = server;
    let kept = Host::reset(Directory { data_dir: data_dir.clone(), log_dir }, discard_writes, output)?;
    let kept = kept.map(|path| path.to_string_lossy().into_owned());
    let document =
        serde_json::json!({ "data_dir": data_dir.to_string_lossy(), "fenced": false, "set_aside": kept });
    output.show(&document, |_| {
        let kept = kept.as_ref().map(|path| format!("; the member's data is in {path}")).unwrap_or_default();
        format!("ZooKeeper can start on {}{kept}", data_dir.display())
    })
}
