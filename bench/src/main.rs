//! `quorate-bench`: the benchmark's client in Rust, for Quorate, ZooKeeper and etcd.
//!
//! bench/run.py starts the clusters and this program, and bench/runner/client.py describes what they exchange.
//! [`command`] lists the commands, [`workloads`] carries them out, and [`targets`] has the systems' clients.

mod certificates;
mod command;
mod failure;
mod generated;
mod targets;
mod workloads;

use std::process::ExitCode;

use clap::Parser;
use tokio::task::{JoinSet, spawn_blocking};

use crate::command::Command;
use crate::failure::Outcome;
use crate::targets::Target;
use crate::workloads::Load;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// A single thread leaves the other cores to the servers.
#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let Err(error) = serve(Target::parse()).await else { return ExitCode::SUCCESS };
    eprintln!("quorate-bench: {error}");
    // The runtime's shutdown would wait for the thread that reads the input.
    std::process::exit(1)
}

/// Carries out commands until the input ends, or a command or a background task fails.
async fn serve(target: Target) -> Outcome<()> {
    let mut load = Load::new(target);
    let mut background = JoinSet::new();
    loop {
        let step = async {
            let Some(line) = spawn_blocking(|| std::io::stdin().lines().next()).await? else {
                return Ok(false);
            };
            let figures = Command::try_parse_from(line?.split_whitespace())?.run(&mut load).await?;
            println!("{figures}");
            Outcome::Ok(true)
        };
        let is_open = tokio::select! {
            is_open = step => is_open?,
            Some(ended) = background.join_next() => {
                ended??;
                return Err("a stream ended unexpectedly".into());
            }
        };
        if !is_open {
            background.shutdown().await;
            return load.close().await;
        }
        for task in load.tasks.drain(..) {
            background.spawn(task);
        }
    }
}
