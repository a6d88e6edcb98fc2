//! The `quorated` binary: parses the command line and runs a subcommand.

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quorate_server::config::{DEFAULT_FILE, Settings, check};
use quorate_server::stdout::print_output;
use quorate_server::{dev, in_place, process, recovery, restore, verify};
use quorate_storage::checkpoint;

#[global_allocator]
static ALLOCATOR: quorate_allocator::Allocator = quorate_allocator::Allocator;

/// The default base port of `quorated dev`.
const DEV_PORT: u16 = 7400;
/// The maximum size of a `dev` cluster. A ninth member's client port would collide with the first member's
/// HTTP port.
const MEMBERS_MAX: u64 = 8;
/// ZooKeeper's standard client port.
const ZOOKEEPER_PORT: u16 = 2181;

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
    Dev {
        /// Number of members.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=MEMBERS_MAX))]
        members: u64,
        /// Keep the data in this directory. Default: a temporary directory that is deleted on exit.
        #[arg(long)]
        data_dir: Option<PathBuf>,
        /// gRPC client port of the first member. The peer port is PORT+1, the HTTP port PORT+80 and the
        /// console port PORT+85. Each further member's ports are 10 higher.
        #[arg(long, default_value_t = DEV_PORT)]
        port: u16,
        /// ZooKeeper port of the first member; further members use consecutive ports. 0 disables ZooKeeper.
        /// Default: 2181 with the default --port, otherwise 0.
        #[arg(long)]
        zookeeper_port: Option<u16>,
        /// DNS port of the first member; further members use consecutive ports. 0 disables DNS.
        #[arg(long, default_value_t = 0)]
        dns_port: u16,
        /// Port on which the first member serves Consul's discovery API. 0 disables it. Default: 8500 if that is free.
        #[arg(long)]
        consul_port: Option<u16>,
        /// IP address on which to accept clients. 0.0.0.0 opens the cluster to the network, as a container needs.
        #[arg(long, env = "QUORATE_DEV_LISTEN", default_value = "127.0.0.1", value_parser = dev::parse_listen)]
        listen: IpAddr,
        /// Require TLS, using certificates generated for this cluster.
        #[arg(long)]
        tls: bool,
    },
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
        Command::Dev { members, data_dir, port, zookeeper_port, dns_port, consul_port, listen, tls } => {
            let default = if port == DEV_PORT { ZOOKEEPER_PORT } else { 0 };
            let ports = dev::Ports {
                base: port,
                zookeeper_base: zookeeper_port.unwrap_or(default),
                dns_base: dns_port,
                consul: consul_port,
            };
            dev::run(members, data_dir, listen, ports, tls)
        }
        Command::Serve { config, zoo_cfg, settings } => process::run(config, zoo_cfg, *settings),
        Command::Check { config, zoo_cfg, settings } => {
            check::run(config.as_deref(), zoo_cfg.as_deref(), &settings)
        }
        Command::CheckMigration { zoo_cfg, settings } => in_place::check::run(&zoo_cfg, *settings),
        Command::FinishMigration { zoo_cfg, options, settings } => {
            in_place::finish::run(&zoo_cfg, &options, *settings)
        }
        Command::Restore { snapshot, options } => restore::run(&snapshot, options),
        Command::Recover { from, dry_run, options } => recovery::run(&from, dry_run, options),
        Command::Verify { json, config, zoo_cfg, settings } => {
            match verify::run(config.as_deref(), zoo_cfg.as_deref(), *settings, json) {
                Ok(code) => return code,
                Err(error) => Err(error),
            }
        }
        Command::Config { .. } => {
            print_output(DEFAULT_FILE);
            Ok(())
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quorated: {error}");
            ExitCode::FAILURE
        }
    }
}
