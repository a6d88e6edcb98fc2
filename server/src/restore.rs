//! `quorated restore`: creates a data directory from a snapshot file.

use std::path::{Path, PathBuf};

use quorate_config::{Config, Settings};
use quorate_core::text::human::duration;
use quorate_in_place::recorded;
use quorate_runtime::environment::Environment;
use quorate_runtime::logging;

use crate::error::ServerError;
use crate::stdout::print_output;

/// The options that `restore` and `recover` share.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Print the result as JSON.
    #[arg(long)]
    pub(crate) json: bool,
    /// Read settings from this TOML file. Flags and environment variables override it.
    #[arg(long, env = "QUORATE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// Use the recorded settings of the member that starts from this zoo.cfg, instead of --config.
    #[arg(long, conflicts_with = "config")]
    pub(crate) zoo_cfg: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) settings: Box<Settings>,
}

/// Creates a data directory from a snapshot file, and prints the result as text or JSON.
pub fn run(snapshot: &Path, options: Options) -> Result<(), ServerError> {
    let Options { json, config, zoo_cfg, settings } = options;
    let settings = recorded::for_restore(*settings, config.as_deref(), zoo_cfg.as_deref(), None)?;
    logging::install(settings.log_json.unwrap_or(false), "warn");
    let config = recorded::into_config(settings)?;
    let restored =
        quorate_consensus::snapshots::restore::restore(&config.replica, snapshot, &Environment::system())?;
    let (member, data_dir) = (config.replica.member, config.replica.data_dir.display());
    if json {
        let document = serde_json::json!({
            "data_dir": config.replica.data_dir.to_string_lossy(), "member": member.0,
            "znodes": restored.znodes, "zxid": restored.zxid, "time_ms": restored.time.0,
        });
        return print_output(&format!("{document}\n"));
    }
    // A drill may have left an older snapshot under the same name.
    let age_ms = Environment::system().wall_clock().0 - restored.time.0;
    print_output(&format!(
        "Restored {} znodes into {data_dir} for member {member}; transaction ids continue from {}.\n\
         The data is as of {} UTC, {} ago.\n{}",
        restored.znodes,
        restored.zxid,
        restored.time.in_utc(),
        duration(age_ms.try_into().unwrap_or(0)),
        next_steps(&config),
    ))
}

/// Returns how to make a cluster of a member that was just restored or recovered.
pub(crate) fn next_steps(config: &Config) -> String {
    let add = match &config.replica.peers[..] {
        [] => "quorate cluster add ID --peer H:P --client H:P, then promote them".into(),
        peers => format!(
            "quorate cluster reconcile {}\nList any observers after --observers instead.",
            peers.join(" ")
        ),
    };
    // The `server.N` lines would otherwise make them bootstrap a cluster.
    let join =
        if config.member_record.is_some() && config.replica.peers.is_empty() { " and --join" } else { "" };
    format!(
        "This is a new single-member cluster. Start it with `quorated serve` and the same settings.\n\
         Start the other members with empty data directories{join}, and add them: {add}\n"
    )
}
