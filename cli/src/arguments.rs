//! Defines the global options and the list of commands. Each command defines its own arguments in
//! [`crate::commands`].

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::FalseyValueParser;
use clap::{Args, Parser, Subcommand, ValueEnum};
use quorate::tls::TlsFiles;

use crate::commands;
use crate::values::{AuthArgument, parse_duration};

/// The client addresses of `quorated dev`.
pub const DEFAULT_ENDPOINTS: &str = "127.0.0.1:7400,127.0.0.1:7410,127.0.0.1:7420";

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  other error
  2  usage error: invalid argument, path or ACL
  3  not found
  4  conflict: the node exists, has a different version or has children, or a guard failed
  5  unavailable: no reachable member, no quorum, or session lost; a retry may succeed
  6  denied: authentication failed or permission denied
lock and elect exit with the status of the command that they run.";

/// Command-line client for the Quorate coordination service.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, max_term_width = 100, after_help = EXIT_CODES, subcommand_required = true)]
pub struct Arguments {
    #[command(flatten)]
    pub global: GlobalArguments,
    #[command(subcommand)]
    pub command: Command,
}

/// Options shared by all commands.
#[derive(Args, Clone, Debug)]
pub struct GlobalArguments {
    /// Use the endpoints and certificates of a cluster defined in ~/.config/quorate/config.toml. Must precede
    /// the command.
    // Not a clap global, because `service register` has its own `--cluster` option.
    #[arg(
        id = "named_cluster",
        long = "cluster",
        env = "QUORATE_CLUSTER",
        value_name = "NAME",
        help_heading = "Global options"
    )]
    pub cluster: Option<String>,

    /// Client addresses of the members, as comma-separated HOST:PORT. One reachable member is enough.
    #[arg(
        long, global = true, env = "QUORATE_ENDPOINTS", value_delimiter = ',', value_name = "H:P,…",
        default_value = DEFAULT_ENDPOINTS, help_heading = "Global options"
    )]
    pub endpoints: Vec<String>,

    /// Output format. JSON output is one document, or one line per event for watches.
    #[arg(
        long,
        short = 'o',
        global = true,
        env = "QUORATE_OUTPUT",
        value_enum,
        default_value = "table",
        help_heading = "Global options"
    )]
    pub output: Format,

    /// How long to retry before giving up.
    #[arg(
        long, global = true, env = "QUORATE_TIMEOUT", value_name = "DURATION", default_value = "10s",
        value_parser = parse_duration, help_heading = "Global options"
    )]
    pub timeout: Duration,

    /// Authenticate with a credential, such as token:TOKEN, user:alice:secret or digest:alice:secret. Can be repeated.
    #[arg(
        long,
        global = true,
        env = "QUORATE_AUTH",
        hide_env_values = true,
        value_name = "SCHEME:CREDENTIAL",
        help_heading = "Global options"
    )]
    pub auth: Vec<AuthArgument>,

    #[command(flatten)]
    pub tls: TlsArguments,

    /// Compress requests and responses with gzip, for slow links.
    #[arg(long, global = true, env = "QUORATE_GZIP", value_parser = FalseyValueParser::new(), help_heading = "Global options")]
    pub gzip: bool,

    /// Compress requests and responses with Zstandard, which uses less CPU. Overrides --gzip.
    #[arg(long, global = true, env = "QUORATE_ZSTD", value_parser = FalseyValueParser::new(), help_heading = "Global options")]
    pub zstd: bool,

    /// Read consistency. Linearizable reads see every acknowledged write; session reads use the member's
    /// local state and need no quorum.
    #[arg(
        long,
        global = true,
        env = "QUORATE_CONSISTENCY",
        value_enum,
        default_value = "linearizable",
        help_heading = "Global options"
    )]
    pub consistency: ConsistencyArgument,

    /// Environment variables to set for commands that the CLI spawns, for example in `quorate lock`, so that
    /// they use the same cluster as this process.
    #[arg(skip)]
    pub child_environment: Vec<(&'static str, String)>,
}

/// TLS options. Setting any of them implies https:// for endpoints without a scheme.
#[derive(Args, Clone, Debug, Default)]
pub struct TlsArguments {
    /// Verify the members' certificates with this CA (PEM file). Defaults to the system trust store.
    #[arg(long, global = true, env = "QUORATE_TLS_CA", value_name = "FILE", help_heading = "Global options")]
    pub tls_ca: Option<PathBuf>,

    /// Authenticate with this client certificate (PEM file).
    #[arg(
        long,
        global = true,
        env = "QUORATE_TLS_CERT",
        value_name = "FILE",
        help_heading = "Global options"
    )]
    pub tls_cert: Option<PathBuf>,

    /// Private key of the client certificate (PEM file). Defaults to the certificate file.
    #[arg(
        long,
        global = true,
        env = "QUORATE_TLS_KEY",
        value_name = "FILE",
        help_heading = "Global options"
    )]
    pub tls_key: Option<PathBuf>,

    /// Server name to expect in the members' certificates, if it differs from the endpoint's host.
    #[arg(
        long,
        global = true,
        env = "QUORATE_TLS_SERVER_NAME",
        value_name = "NAME",
        help_heading = "Global options"
    )]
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

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Table,
    Json,
}

/// The consistency level of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ConsistencyArgument {
    Linearizable,
    Session,
}

/// The commands, in the order of --help.
#[derive(Debug, Subcommand)]
pub enum Command {
    Create(commands::create::CreateArguments),
    Get(commands::get::GetArguments),
    Set(commands::set::SetArguments),
    Delete(commands::delete::DeleteArguments),
    Ls(commands::ls::LsArguments),
    Tree(commands::tree::TreeArguments),
    Stat(commands::stat::StatArguments),
    Watch(commands::watch::WatchArguments),
    Txn(commands::txn::TxnArguments),
    Sync(commands::sync::SyncArguments),
    Acl(commands::acl::AclArguments),
    Auth(commands::auth::AuthArguments),
    Lock(commands::lock::LockArguments),
    Elect(commands::elect::ElectArguments),
    Service(commands::service::ServiceArguments),
    Link(commands::link::LinkArguments),
    Ring(commands::ring::RingArguments),
    Xds(commands::xds::XdsArguments),
    Config(commands::config::ConfigArguments),
    Session(commands::session::SessionArguments),
    Cluster(commands::cluster::ClusterArguments),
    Snapshot(commands::snapshot::SnapshotArguments),
    Backup(commands::backup::BackupArguments),
    Bench(commands::bench::BenchArguments),
    Import(commands::mirror::ImportArguments),
    Export(commands::mirror::ExportArguments),
    Migrate(commands::migrate::MigrateArguments),
    Shell(commands::shell::ShellArguments),
    Policy(commands::policy::PolicyArguments),
    Team(commands::team::TeamArguments),
    Role(commands::role::RoleArguments),
    User(commands::user::UserArguments),
    Token(commands::token::TokenArguments),
    Quota(commands::quota::QuotaArguments),
    Tls(commands::tls::TlsCommandArguments),
    Completions(commands::completions::CompletionsArguments),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parse(line: &str) -> Result<Arguments, clap::Error> {
        Arguments::try_parse_from(line.split(' '))
    }

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn global_options_may_precede_or_follow_the_command() {
        for line in ["quorate --output json get /a", "quorate get /a --output json", "quorate get -o json /a"]
        {
            assert_eq!(parse(line).expect("parses").global.output, Format::Json, "{line}");
        }
    }

    #[test]
    fn config_set_is_an_alias_of_config_put() {
        parse("quorate set /a 1").expect("parses");
        parse("quorate config set a 1").expect("parses");
    }

    #[test]
    fn released_flag_names_are_still_accepted() {
        for line in [
            "quorate service register a b --port 1 --lasting",
            "quorate service policy a --panic 500",
            "quorate cluster replace 1 4 --peer a:1 --client a:2 --healthy",
            "quorate link create a --as b --their-endpoints a:1 --their-tls-ca c --their-tls-server-name d",
        ] {
            parse(line).expect(line);
        }
    }

    #[test]
    fn endpoints_are_comma_separated() {
        let arguments = parse("quorate --endpoints a:1,b:2 sync /").expect("parses");
        assert_eq!(arguments.global.endpoints, ["a:1", "b:2"]);
    }

    #[test]
    fn endpoints_default_to_the_dev_cluster() {
        // Skip the check if `QUORATE_ENDPOINTS` is set, because that variable overrides the default
        // endpoints.
        if std::env::var_os("QUORATE_ENDPOINTS").is_none() {
            assert_eq!(parse("quorate sync /").expect("parses").global.endpoints.len(), 3);
        }
    }

    #[test]
    fn arguments_after_double_dash_go_to_the_child() {
        let arguments = parse("quorate lock /l -- run --output json").expect("parses");
        assert_eq!(arguments.global.output, Format::Table);
        let Command::Lock(lock) = arguments.command else { panic!("expected the lock command") };
        assert_eq!(lock.run.command, ["run", "--output", "json"]);
    }

    #[test]
    fn invalid_arguments_are_usage_errors() {
        for line in [
            "quorate",
            "quorate get",
            "quorate --timeout ten get /a",
            "quorate --timeout 10 get /a",
            "quorate set /a x --version one",
            "quorate create /a --ttl -1s",
            "quorate create -e --container /a",
            "quorate create -e --ttl 3s /a",
            "quorate watch /a --since x",
            "quorate --auth alice get /a",
            "quorate lock /l",
            "quorate lock /l --",
            "quorate cluster add",
            "quorate cluster add 0 --peer a:1 --client a:2",
            "quorate cluster add x --peer a:1 --client a:2",
            "quorate cluster add 4 --peer a --client a:2",
            "quorate cluster promote -1",
            "quorate session close zz",
        ] {
            let error = parse(line).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn version_minus_one_is_accepted() {
        let arguments = parse("quorate set /a x --version -1").expect("parses");
        let Command::Set(set) = arguments.command else { panic!("expected the set command") };
        assert_eq!(set.version, Some(-1));
    }
}
