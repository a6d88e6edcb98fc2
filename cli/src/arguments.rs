//! Defines the global options. Each command defines its own arguments in
//! [`crate::commands`].

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::{Args, ValueEnum};
use quorate::tls::TlsFiles;
pub use quorate_terminal::failure::DEFAULT_ENDPOINTS;
pub use quorate_terminal::output::Format;

use crate::values::{AuthArgument, parse_duration};

/// Options shared by all commands.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArguments {
    /// Use the endpoints and certificates of a cluster defined in ~/.config/quorate/config.toml. Must precede
    /// the command.
    // Not a clap global, because `service register` has its own `--cluster` option.
    #[arg(id = "named_cluster", long = "cluster", env = "QUORATE_CLUSTER", value_name = "NAME")]
    pub cluster: Option<String>,

    /// Client addresses of the members, as comma-separated HOST:PORT. List all, so that the command works
    /// while one is down. A final /PATH is a chroot, as in ZooKeeper.
    #[arg(
        long, global = true, env = "QUORATE_ENDPOINTS", value_delimiter = ',', value_name = "H:P,…",
        default_value = DEFAULT_ENDPOINTS
    )]
    pub endpoints: Vec<String>,

    /// Output format. JSON output is one document, or one line per event for watches.
    #[arg(long, short = 'o', global = true, env = "QUORATE_OUTPUT", value_enum, default_value = "table")]
    pub output: Format,

    /// How long to retry before giving up.
    #[arg(
        long, global = true, env = "QUORATE_TIMEOUT", value_name = "DURATION", default_value = "10s",
        value_parser = parse_duration
    )]
    pub timeout: Duration,

    /// Authenticate with a credential, such as token:TOKEN, user:alice:secret or digest:alice:secret, or with the
    /// one in @FILE, which may be renewed while the command runs. A token may be a JWT. Can be repeated.
    #[arg(
        long,
        global = true,
        env = "QUORATE_AUTH",
        hide_env_values = true,
        value_name = "SCHEME:CREDENTIAL"
    )]
    pub auth: Vec<AuthArgument>,

    #[command(flatten)]
    pub tls: TlsArguments,

    /// Compress requests and responses with gzip, for slow links.
    #[arg(long, global = true, env = "QUORATE_GZIP", value_parser = FalseyValueParser::new())]
    pub gzip: bool,

    /// Compress requests and responses with Zstandard, which uses less CPU. Overrides --gzip.
    #[arg(long, global = true, env = "QUORATE_ZSTD", value_parser = FalseyValueParser::new())]
    pub zstd: bool,

    /// Read consistency. Linearizable reads see every acknowledged write; session reads use the member's
    /// local state and need no quorum.
    #[arg(long, global = true, env = "QUORATE_CONSISTENCY", value_enum, default_value = "linearizable")]
    pub consistency: ConsistencyArgument,

    /// Environment variables to set for commands that the CLI spawns, for example in `quorate lock`, so that
    /// they use the same cluster as this process.
    #[arg(skip)]
    pub child_environment: Vec<(&'static str, String)>,

    /// Whether an option has chosen the cluster, as opposed to a variable or a default.
    #[arg(skip)]
    pub is_cluster_chosen: bool,
}

/// TLS options. Setting any of them implies https:// for endpoints without a scheme.
#[derive(Args, Clone, Debug, Default)]
pub struct TlsArguments {
    /// Verify the members' certificates with this CA (PEM file). Defaults to the system trust store.
    #[arg(long, global = true, env = "QUORATE_TLS_CA", value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,

    /// Authenticate with this client certificate (PEM file).
    #[arg(long, global = true, env = "QUORATE_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,

    /// Private key of the client certificate (PEM file). Defaults to the certificate file.
    #[arg(long, global = true, env = "QUORATE_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,

    /// Server name to expect in the members' certificates, if it differs from the endpoint's host.
    #[arg(long, global = true, env = "QUORATE_TLS_SERVER_NAME", value_name = "NAME")]
    pub tls_server_name: Option<String>,
}

impl TlsArguments {
    /// Returns the TLS files, or `None` if no option enables TLS.
    ///
    /// A private key alone does not enable TLS. The server also reads `QUORATE_TLS_KEY`, so that variable
    /// might not be meant for the CLI.
    pub fn files(&self) -> Option<TlsFiles> {
        let mut files = TlsFiles::new();
        if let Some(authority) = &self.tls_ca {
            files = files.ca_certificate(authority);
        }
        if let Some(certificate) = &self.tls_cert {
            files = files.certificate(certificate, self.tls_key.as_ref().unwrap_or(certificate));
        }
        if let Some(name) = &self.tls_server_name {
            files = files.server_name(name);
        }
        (files != TlsFiles::new()).then_some(files)
    }
}

/// The consistency level of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ConsistencyArgument {
    Linearizable,
    Session,
}
