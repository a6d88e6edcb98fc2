//! Builds a member's configuration from a TOML file, environment variables and flags. Flags override
//! environment variables, which override the file.
//!
//! Every key exists in all three forms: `client_listen` in the file is `QUORATE_CLIENT_LISTEN` in the
//! environment and `--client-listen` on the command line. `quorated config --print-default` prints a
//! commented file.

mod acceptors;
mod addresses;
mod bootstrap;
mod consul;
mod dns;
mod environment;
mod error;
mod exposure;
mod join;
pub mod keytab;
mod listen_addresses;
mod paths;
mod replica;
mod resources;
mod settings;
mod sources;
#[cfg(test)]
mod tests;
mod tls;
mod validation;
mod values;
pub mod zoo_cfg_table;
mod zookeeper;

use std::path::PathBuf;

use quorate_admin::initial_access::InitialAccess;
use quorate_consensus::config::ReplicaConfig;
use quorate_consul::ConsulSettings;
use quorate_coordination::auth::Authenticator;
use quorate_coordination::limits::Limits;
use quorate_dns::responder::DnsSettings;
use quorate_frontends::hosts::AllowedHosts;
use quorate_jwt::IssuersFile;
use quorate_transport::security::AdminAccess;
use quorate_zookeeper::settings::ZooKeeperSettings;

pub use self::acceptors::Acceptors;
pub use self::environment::{UnknownVariable, unknown_variables};
pub use self::error::{ConfigError, invalid};
pub use self::exposure::Exposure;
pub use self::join::DefaultAccess;
pub use self::listen_addresses::check_addresses;
pub use self::paths::check_literal;
pub use self::resources::Resources;
pub use self::settings::Settings;
pub use self::tls::Tls;

/// The default configuration file, with comments.
pub const DEFAULT_FILE: &str = include_str!("../../quorate.default.toml");

/// The configuration of the web console.
#[derive(Clone, Debug)]
pub struct Console {
    /// The listen address, as `HOST:PORT`.
    pub listen: String,
    /// The `Host` headers that the console accepts.
    pub hosts: AllowedHosts,
    /// Whether the console allows changes.
    pub may_write: bool,
}

/// A member's validated configuration, with all defaults applied.
#[derive(Clone, Debug)]
pub struct Config {
    /// The Raft replica's configuration: its identity, the initial members and the timeouts.
    pub replica: ReplicaConfig,
    /// The listen address for gRPC clients.
    pub client_listen: String,
    /// The listen address for peers.
    pub peer_listen: String,
    /// The listen address for metrics and health probes.
    pub http_listen: String,
    /// The `Host` headers accepted on `http_listen`.
    pub http_hosts: AllowedHosts,
    /// The web console's configuration, if the console is enabled.
    pub console: Option<Console>,
    /// The DNS frontend's configuration, if DNS is enabled.
    pub dns: Option<DnsSettings>,
    /// The configuration of the frontend for Consul's API, if it is enabled.
    pub consul: Option<ConsulSettings>,
    /// The listen address for plaintext ZooKeeper clients, if enabled.
    pub zookeeper_listen: Option<String>,
    /// The address that the operator wants published for ZooKeeper clients. Empty means none.
    pub zookeeper_advertise: Option<String>,
    /// The listen address for ZooKeeper clients that use TLS, if enabled.
    pub zookeeper_tls_listen: Option<String>,
    /// The TLS mode of each port, and the certificate files.
    pub tls: Tls,
    /// The maximum number of ZooKeeper connections per client IP address.
    pub zookeeper_connections: usize,
    /// Whether ZooKeeper clients may change the membership with `reconfig`.
    pub zookeeper_reconfig: bool,
    /// The other settings of the ZooKeeper frontend.
    pub zookeeper: ZooKeeperSettings,
    /// The files of the ZooKeeper server that this member replaces.
    pub zookeeper_source: Option<quorate_migrate::in_place::Source>,
    /// What a member that came from ZooKeeper records about itself before it serves clients.
    pub member_record: Option<quorate_migrate::in_place::MemberRecord>,
    /// Limits on client requests and sessions, such as sizes and timeouts.
    pub limits: Limits,
    /// The threads, connections and memory for clients.
    pub resources: Resources,
    /// Authenticates clients and recognizes the superuser.
    pub authenticator: Authenticator,
    /// The issuers whose JWTs clients may log in with.
    pub jwt_issuers: Option<IssuersFile>,
    /// Which clients may administer the cluster.
    pub admin_access: AdminAccess,
    /// Whether the `default_access` setting is `deny`. If so, this member serves no clients until the
    /// cluster's replicated access policy also denies access by default.
    pub denies_by_default: bool,
    /// The access settings that apply only to a new cluster.
    pub initial_access: InitialAccess,
    /// The path in `initial_admin_password_file`, if that file does not exist.
    pub missing_admin_password: Option<PathBuf>,
    /// The settings that a new member must share with this one, as lines of quorate.toml.
    pub security_settings: Vec<String>,
    /// The path of the audit log and its maximum total size in bytes, if auditing is enabled.
    pub audit_log: Option<(PathBuf, u64)>,
    /// What the settings leave open, for [`Config::check_exposure`].
    pub exposure: Exposure,
    /// Whether the audit log also records reads.
    pub audit_reads: bool,
}
