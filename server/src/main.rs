//! The `quorated` binary: parses the command line and runs a subcommand.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quorate_config::{DEFAULT_FILE, Settings};
use quorate_in_place as in_place;
use quorate_server::stdout::print_output;
use quorate_server::{check, dev, process, recovery, restore, verify};
use quorate_storage::checkpoint;

#[global_allocator]
static ALLOCATOR: quorate_allocator::Allocator = quorate_allocator::Allocator;

/// Run a member of a Quorate cluster.
#[derive(Parser)]
#[command(name = "quorated", version, about, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a local development cluster in one process, without any configuration.
    Dev(dev::Options),
    /// Run one member.
    Serve {
        /// Read settings from this TOML file. Flags and environment variables override it.
        #[arg(long, env = "QUORATE_CONFIG")]
        config: Option<PathBuf>,
        /// Read settings from a ZooKeeper zoo.cfg and the myid file in its dataDir, instead of --config. A
        /// new cluster imports the data that ZooKeeper has left there.
        #[arg(long, conflicts_with = "config")]
        zoo_cfg: Option<PathBuf>,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Check the configuration that `serve` would use, and name the source of each bad value.
    Check {
        /// Read settings from this TOML file. Flags and environment variables override it.
        #[arg(long, env = "QUORATE_CONFIG")]
        config: Option<PathBuf>,
        /// Read settings from a ZooKeeper zoo.cfg and the myid file in its dataDir, instead of --config.
        #[arg(long, conflicts_with = "config")]
        zoo_cfg: Option<PathBuf>,
        #[command(flatten)]
        settings: check::Unparsed,
    },
    /// Print the findings of `quorate migrate check` as JSON.
    #[command(hide = true)]
    CheckMigration {
        #[arg(long)]
        zoo_cfg: PathBuf,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Do the work of `quorate migrate finish`, and print the result as JSON.
    #[command(hide = true)]
    FinishMigration {
        #[arg(long)]
        zoo_cfg: PathBuf,
        #[command(flatten)]
        options: in_place::finish::Options,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Create the data directory of a new cluster's first member from a snapshot file.
    Restore {
        /// Snapshot file written by `quorate snapshot save`.
        #[arg(long)]
        snapshot: PathBuf,
        #[command(flatten)]
        options: restore::Options,
    },
    /// Create a new cluster's first member from a surviving member's data, after quorum is permanently lost.
    ///
    /// The old data directory is not modified. Run with --dry-run on each surviving member, then recover from
    /// the one with the highest term and log index.
    Recover {
        /// Data directory of the surviving member, which must be stopped.
        #[arg(long, value_name = "DATA_DIR")]
        from: PathBuf,
        /// Only print the last term, log index and transaction in the data directory.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        options: restore::Options,
    },
    /// Read a stopped member's data directory, and report its damage and the remedy.
    ///
    /// Changes no file. Exits with 0 if the directory is intact, with 3 if it is not, and with 1 if it cannot be
    /// verified.
    Verify {
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
        /// Read settings from this TOML file. Flags and environment variables override it.
        #[arg(long, env = "QUORATE_CONFIG")]
        config: Option<PathBuf>,
        /// Read settings from a ZooKeeper zoo.cfg and the myid file in its dataDir, instead of --config.
        #[arg(long, conflicts_with = "config")]
        zoo_cfg: Option<PathBuf>,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Print the default configuration.
    Config {
        /// Print a commented file with every key and its default.
        #[arg(long, required = true)]
        print_default: bool,
    },
}

fn main() -> ExitCode {
    checkpoint::abort_on_panic();
    quorate_allocator::configure();
    process::raise_file_limit();
    let result = match Arguments::parse().command {
        Command::Dev(options) => dev::run(options),
        Command::Serve { config, zoo_cfg, settings } => process::run(config, zoo_cfg, *settings),
        Command::Check { config, zoo_cfg, settings } => {
            check::run(config.as_deref(), zoo_cfg.as_deref(), &settings)
        }
        Command::CheckMigration { zoo_cfg, settings } => {
            in_place::check::run(&zoo_cfg, *settings).map_err(Into::into).and_then(|json| print_output(&json))
        }
        Command::FinishMigration { zoo_cfg, options, settings } => {
            in_place::finish::run(&zoo_cfg, &options, *settings)
                .map_err(Into::into)
                .and_then(|json| print_output(&json))
        }
        Command::Restore { snapshot, options } => restore::run(&snapshot, options),
        Command::Recover { from, dry_run, options } => recovery::run(&from, dry_run, options),
        Command::Verify { json, config, zoo_cfg, settings } => {
            match verify::run(config.as_deref(), zoo_cfg.as_deref(), *settings, json) {
                Ok(code) => return code,
                Err(error) => Err(error),
            }
        }
        Command::Config { .. } => print_output(DEFAULT_FILE),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quorated: {error}");
            ExitCode::FAILURE
        }
    }
}
