//! `quorated`: reads the command line and runs a member.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quorate_server::config::{DEFAULT_FILE, Settings};
use quorate_server::stdout::say;
use quorate_server::{dev, process, recovery, restore};
use quorate_storage::checkpoint;

#[global_allocator]
static ALLOCATOR: quorate_allocator::Allocator = quorate_allocator::Allocator;

/// Where `dev` begins, unless told otherwise.
const DEV_PORT: u16 = 7400;
/// A ninth member's client port would be the first one's for HTTP.
const MEMBERS_MAX: u64 = 8;
/// ZooKeeper's own.
const ZOOKEEPER_PORT: u16 = 2181;

/// A member of a Quorate cluster.
#[derive(Parser)]
#[command(name = "quorated", version, about, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a whole cluster in this process, on loopback, with nothing to configure.
    Dev {
        /// How many members.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=MEMBERS_MAX))]
        members: u64,
        /// Keep the data in this directory. By default a temporary directory is used and removed at the
        /// end.
        #[arg(long)]
        data_dir: Option<PathBuf>,
        /// The first member's port for clients. Its port for members is 1 higher and its HTTP port 80
        /// higher. The next member's ports are 10 higher. The console's port is 85 higher.
        #[arg(long, default_value_t = DEV_PORT)]
        port: u16,
        /// The first member's port for ZooKeeper clients; the next member's is 1 higher. 0 is none.
        /// Default: 2181 with the default --port, otherwise none.
        #[arg(long)]
        zookeeper_port: Option<u16>,
        /// The first member's port for DNS; the others' follow it. 0 turns DNS off.
        #[arg(long, default_value_t = 0)]
        dns_port: u16,
        /// Encrypt all connections, with certificates made for this cluster.
        #[arg(long)]
        tls: bool,
    },
    /// Run one member.
    Serve {
        /// A settings file. Flags and environment variables override it.
        #[arg(long, env = "QUORATE_CONFIG")]
        config: Option<PathBuf>,
        /// Use a ZooKeeper server's zoo.cfg instead, with the myid in its dataDir.
        #[arg(long, conflicts_with = "config")]
        zoo_cfg: Option<PathBuf>,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Create the data directory of a new cluster's first member from a snapshot file.
    Restore {
        /// The file that `quorate snapshot save` wrote.
        #[arg(long)]
        snapshot: PathBuf,
        /// Say what was done as JSON.
        #[arg(long)]
        json: bool,
        /// A settings file. Flags and environment variables override it.
        #[arg(long, env = "QUORATE_CONFIG")]
        config: Option<PathBuf>,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Create a new cluster's first member from one that is left of a cluster whose majority is lost for good.
    ///
    /// The old data directory stays as it is. Run it with --dry-run where members are left, and take the one that reaches furthest.
    Recover {
        /// The data directory that is left; its member must not run.
        #[arg(long, value_name = "DATA_DIR")]
        from: PathBuf,
        /// Only say how far it reaches.
        #[arg(long)]
        dry_run: bool,
        /// Say what was done as JSON.
        #[arg(long)]
        json: bool,
        /// A settings file. Flags and environment variables override it.
        #[arg(long, env = "QUORATE_CONFIG")]
        config: Option<PathBuf>,
        #[command(flatten)]
        settings: Box<Settings>,
    },
    /// Show configuration.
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
        Command::Dev { members, data_dir, port, zookeeper_port, dns_port, tls } => {
            let default = if port == DEV_PORT { ZOOKEEPER_PORT } else { 0 };
            let ports = dev::Ports {
                base: port,
                zookeeper_base: zookeeper_port.unwrap_or(default),
                dns_base: dns_port,
            };
            dev::run(members, data_dir, ports, tls)
        }
        Command::Serve { config, zoo_cfg, settings } => process::run(config, zoo_cfg, *settings),
        Command::Restore { snapshot, json, config, settings } => {
            restore::run(&snapshot, json, config, *settings)
        }
        Command::Recover { from, dry_run, json, config, settings } => {
            recovery::run(&from, dry_run, json, config, *settings)
        }
        Command::Config { .. } => {
            say(DEFAULT_FILE);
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
