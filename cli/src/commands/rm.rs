//! `quorate rm`: like `delete`, with a confirmation on a terminal.

use std::io::IsTerminal;

use clap::Args;
use quorate::ErrorKind;

use super::delete::{self, DeleteArguments};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::line;
use crate::walk::Walk;

/// Delete a node. With -r on a terminal, show how many nodes that affects, and ask first.
#[derive(Debug, Args)]
pub struct RmArguments {
    /// Path of the node.
    path: String,
    /// Also delete all descendants.
    #[arg(short, short_alias = 'R', long)]
    recursive: bool,
    /// Do not ask, and succeed if the node does not exist.
    #[arg(short, long)]
    force: bool,
}

pub async fn run(RmArguments { path, recursive, force }: RmArguments, context: &mut Context) -> Outcome {
    if recursive && !force && std::io::stdin().is_terminal() {
        confirm(context, &path).await?;
    }
    match delete::run(DeleteArguments::new(path.clone(), recursive), context).await {
        Err(failure) if force && failure.is(ErrorKind::NoNode) => {
            context.output.show(&serde_json::json!({ "path": path, "count": 0 }), |_| String::new())
        }
        outcome => outcome,
    }
}

async fn confirm(context: &mut Context, path: &str) -> Outcome {
    let mut walk = Walk::start(context, path, usize::MAX, false).await?;
    let counted = context.output.progress("{spinner} counting  {human_pos} nodes");
    while walk.next(context).await?.is_some() {
        counted.inc(1);
    }
    counted.finish_and_clear();
    confirm_deletion(&format!("{} ({} nodes)", line(path), counted.position() + 1))
}

/// Asks the user whether to delete `what`, and fails unless the reply is yes.
pub(super) fn confirm_deletion(what: &str) -> Outcome {
    eprint!("Delete {what}? [y/N] ");
    let mut reply = String::new();
    std::io::stdin().read_line(&mut reply)?;
    match reply.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::other("nothing was deleted")),
    }
}
