//! `quorate migrate check`: shows the findings of `quorated`, which reads the files exactly as for a start.

use std::path::PathBuf;
use std::process::Command;

use clap::Args;
use quorate_core::text::escape;
use quorate_migrate::Finding;
use serde::de::DeserializeOwned;

use crate::commands::snapshot::restore::server_program;
use crate::failure::{CONFLICT, Failure, Outcome};
use crate::reporter::Reporter;

/// List what clients would notice if Quorate replaced this ZooKeeper server (runs quorated).
///
/// Reads the zoo.cfg, its start scripts, key stores and JAAS file, and the data, and changes nothing. Run it with the
/// server's user and SERVER_JVMFLAGS; ZooKeeper may be running. Exits with 4 if something would stop the move.
#[derive(Args, Debug)]
pub struct CheckArguments {
    /// The server's zoo.cfg.
    #[arg(long, value_name = "FILE")]
    zoo_cfg: PathBuf,
    /// The further options that `quorated serve` will get.
    #[arg(last = true)]
    options: Vec<String>,
}

pub fn run(arguments: &CheckArguments, progress: &Reporter) -> Outcome {
    let findings: Vec<Finding> = run_server(|command| {
        command.args(["check-migration", "--zoo-cfg"]).arg(&arguments.zoo_cfg).args(&arguments.options);
    })?;
    let is_ready = !findings.iter().any(|finding| finding.blocking);
    progress.show(&serde_json::json!({ "ready": is_ready, "findings": findings }), |_| {
        list(&findings) + if is_ready { "this server can move" } else { "this server cannot begin a move" }
    })?;
    if is_ready { Ok(()) } else { Err(Failure::Silent(CONFLICT)) }
}

/// Runs `quorated` with the arguments that `prepare` adds, and returns the JSON that it prints.
pub fn run_server<T: DeserializeOwned>(prepare: impl FnOnce(&mut Command)) -> Outcome<T> {
    let mut command = Command::new(server_program());
    prepare(&mut command);
    let ended = command.output().map_err(|error| {
        Failure::other(format!("cannot run quorated: {error}")).with_hint("install the server on this host")
    })?;
    serde_json::from_slice(&ended.stdout).map_err(|_| {
        match String::from_utf8_lossy(&ended.stderr).trim().trim_start_matches("quorated: ") {
            "" => Failure::other(format!("quorated has ended with {}", ended.status))
                .with_hint("run the command again"),
            reason => Failure::other(reason),
        }
    })
}

pub fn list(findings: &[Finding]) -> String {
    let entry = |Finding { blocking, problem, remedy }: &Finding| {
        let lines: Vec<_> = problem.lines().map(escape).collect();
        format!(
            "{}: {}\n  remedy: {remedy}\n",
            if *blocking { "blocker" } else { "notice" },
            lines.join("\n")
        )
    };
    findings.iter().map(entry).collect()
}
