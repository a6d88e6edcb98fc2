//! Declares every configuration key, and reads and merges unvalidated settings.
//!
//! The doc comments of the fields are the text of `quorated serve --help`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::BoolishValueParser;
use quorate_core::text::{decode, without_value};
use quorate_transport::security::cipher_suites::TlsVersion;
use quorate_transport::security::key_store::StorePasswords;
use quorate_transport::security::{AdminAccess, ClientAuth, TlsMode};
use serde::Deserialize;

use super::ConfigError;
use super::join::JoinParser;

/// Expands to the name of a key's environment variable.
macro_rules! variable {
    ($key:ident) => {{
        const NAME: &[u8] = concat!("QUORATE_", stringify!($key)).as_bytes();
        const UPPERCASE: [u8; NAME.len()] = uppercase(NAME);
        OsStr::from_bytes(&UPPERCASE)
    }};
}

const fn uppercase<const N: usize>(name: &[u8]) -> [u8; N] {
    let mut bytes = [0; N];
    bytes.copy_from_slice(name);
    bytes.make_ascii_uppercase();
    bytes
}

/// Declares [`Settings`]. Each key gets a flag, an environment variable and an entry in the file. The fields after
/// the semicolon get none of them.
macro_rules! settings {
    (
        $($(#[$($attribute:tt)*])* $key:ident: $value:ty,)*;
        $($(#[$doc:meta])* $field:ident: $type:ty,)*
    ) => {
        /// Unvalidated settings from a file, the environment or flags. Every setting is optional.
        #[derive(Args, Clone, Debug, Default, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct Settings {
            $(#[arg(long, env = variable!($key))] $(#[$($attribute)*])* pub $key: Option<$value>,)*
            $(#[arg(skip)] #[serde(skip)] $(#[$doc])* pub $field: Option<$type>,)*
        }

        impl Settings {
            /// Merges two sets of settings, taking each value from `base` if it is unset in `self`.
            pub fn or(self, base: Settings) -> Settings {
                Settings { $($key: self.$key.or(base.$key),)* $($field: self.$field.or(base.$field),)* }
            }

            /// Returns the name and the value of each key that is set.
            pub(super) fn values_mut(&mut self) -> Vec<(&'static str, &mut dyn super::values::Value)> {
                let mut values: Vec<(&'static str, &mut dyn super::values::Value)> = Vec::new();
                $(if let Some(value) = &mut self.$key {
                    values.push((stringify!($key), value));
                })*
                values
            }
        }
    };
}

settings! {
    /// ID of this member: 1 or greater, never reused.
    member_id: u64,
    /// Directory for this member's data.
    data_dir: PathBuf,
    /// Initial members of a new cluster, as comma-separated `ID=PEER_HOST:PORT/CLIENT_HOST:PORT`. Use the
    /// same list on every member.
    initial_cluster: String,
    /// Join a running cluster with an empty data directory, after `cluster add` or `cluster replace`.
    #[arg(value_parser = JoinParser, num_args = 0..=1, default_missing_value = "true")]
    join: bool,
    /// Comma-separated peer addresses of all members, in the same order on each. Replaces member_id,
    /// initial_cluster and join: the member takes its id from the cluster.
    peers: String,
    /// Default access of a new cluster. An existing cluster keeps its policy.
    #[arg(value_enum)]
    initial_default_access: super::DefaultAccess,
    /// File with the password of the user admin, whom a new cluster creates with the role admin.
    initial_admin_password_file: PathBuf,
    /// Name of the cluster. Members reject peers that have a different cluster name.
    cluster_name: String,
    /// Address to listen on for gRPC clients.
    client_listen: String,
    /// Accept gRPC clients on client_listen. If false, gRPC is served only on the local admin socket.
    /// Default: true, unless that would bypass zookeeper_required_auth.
    #[arg(value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    grpc_clients: bool,
    /// Address to listen on for other members.
    peer_listen: String,
    /// Address to listen on for metrics and health probes.
    http_listen: String,
    /// Comma-separated Host headers that http_listen accepts, or * for any; guards against DNS rebinding. IP
    /// addresses and names without a dot are always accepted. Default: *, but an empty list if http_listen is
    /// a loopback address.
    http_hosts: String,
    /// Address to listen on for the web console. Default: disabled.
    console_listen: String,
    /// Comma-separated Host headers that the console accepts, or * for any. IP addresses, names without a dot
    /// and the host in console_listen are always accepted.
    console_hosts: String,
    /// Allow changes through the console, subject to ACLs and roles. Default: read-only.
    #[arg(value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    console_writes: bool,
    /// Address to listen on for DNS queries, over UDP and TCP. Default: disabled.
    dns_listen: String,
    /// DNS domain of service names, as in `billing.default.svc.DOMAIN`.
    dns_domain: String,
    /// TTL of DNS records, in seconds.
    dns_ttl_s: u32,
    /// Maximum age, in seconds, of the data with which a partitioned or lagging member answers DNS queries.
    /// With older data, the member responds with SERVFAIL. Default: no limit.
    dns_max_stale_s: u32,
    /// Comma-separated map from client networks to availability zones, such as `10.1.0.0/16=a,10.2.0.0/16=b`.
    dns_zones: String,
    /// Address to listen on for clients of Consul's service discovery API. Default: disabled.
    consul_listen: String,
    /// Comma-separated Host headers that consul_listen accepts, as for http_hosts.
    consul_hosts: String,
    /// Datacenter name reported to Consul clients. Default: dc1.
    consul_datacenter: String,
    /// Comma-separated addresses or networks of proxies whose X-Forwarded-For header identifies a Consul client.
    consul_proxies: String,
    /// Make the service ids that Consul clients register unique across the cluster. By default, an id only
    /// has to be unique on the client's host.
    #[arg(value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    consul_shared_ids: bool,
    /// Maximum number of blocking queries that wait on this member. Default: 16384.
    consul_blocking_queries: usize,
    /// Address to listen on for ZooKeeper clients. Default: disabled.
    zookeeper_listen: String,
    /// Address to publish in /zookeeper/config, which Curator adopts, or `none`. Default: `zookeeper_listen`.
    zookeeper_advertise: String,
    /// Address to listen on for ZooKeeper clients that use TLS. Requires `tls_certificate` and `tls_key`.
    zookeeper_tls_listen: String,
    /// Maximum number of ZooKeeper connections per client IP address.
    zookeeper_connections: usize,
    /// Allow ZooKeeper clients to change the membership with reconfig.
    #[arg(value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    zookeeper_reconfig: bool,
    /// Maximum size of a ZooKeeper request, in bytes (jute.maxbuffer). Default: 1048575, raised if needed to
    /// fit a larger znode_bytes.
    zookeeper_frame_bytes: usize,
    /// Comma-separated four-letter commands to enable. Default: all.
    zookeeper_commands: String,
    /// JAAS file whose Server section configures SASL for ZooKeeper clients.
    zookeeper_jaas_file: PathBuf,
    /// Comma-separated authentication schemes, such as sasl. Every ZooKeeper client must authenticate with
    /// one of these schemes.
    zookeeper_required_auth: String,
    /// Omit the host of a Kerberos principal from its sasl identity.
    #[arg(value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    kerberos_remove_host: bool,
    /// Omit the realm of a Kerberos principal from its sasl identity.
    #[arg(value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    kerberos_remove_realm: bool,
    /// TLS mode for gRPC clients.
    #[arg(value_enum)]
    client_tls: TlsMode,
    /// TLS mode between members. With TLS, members authenticate each other by certificate.
    #[arg(value_enum)]
    peer_tls: TlsMode,
    /// TLS mode for metrics and health probes.
    #[arg(value_enum)]
    http_tls: TlsMode,
    /// PEM file with this member's certificate, followed by any intermediate certificates.
    tls_certificate: PathBuf,
    /// PEM file with the private key of tls_certificate.
    tls_key: PathBuf,
    /// PEM file with the CAs that sign client certificates.
    tls_client_ca: PathBuf,
    /// Whether a TLS client certificate is required (need), optional (want) or not requested (none).
    #[arg(value_enum)]
    tls_client_auth: ClientAuth,
    /// Comma-separated names that identify a member's certificate, such as `*.quorate.svc`. Default:
    /// `spiffe://*/quorate/CLUSTER_NAME/member/*`.
    tls_peer_names: String,
    /// PEM file with the CAs that sign member certificates. Default: tls_client_ca.
    tls_peer_ca: PathBuf,
    /// PEM file with the certificate for connections between members. Default: tls_certificate.
    tls_peer_certificate: PathBuf,
    /// PEM file with the private key of tls_peer_certificate.
    tls_peer_key: PathBuf,
    /// Directory with the CA certificates of linked remote clusters: one file per link, named LINK.pem after
    /// the link.
    tls_link_cas: PathBuf,
    /// File with certificate revocation lists, as PEM or DER.
    tls_crl: PathBuf,
    /// Oldest accepted TLS version. Default: 1.2.
    #[arg(value_enum)]
    tls_min_version: TlsVersion,
    /// Comma-separated IANA names of the enabled cipher suites. Default: all supported ones.
    tls_cipher_suites: String,
    /// File with the password for any certificate, key or CA file that is a PKCS12 or JKS key store.
    tls_store_password_file: PathBuf,
    /// Address to advertise to other members, if it differs from peer_listen.
    peer_advertise: String,
    /// Address to advertise to clients, if it differs from client_listen.
    client_advertise: String,
    /// Interval between the leader's heartbeats, in milliseconds.
    heartbeat_ms: u64,
    /// Minimum of the randomized election timeout, in milliseconds. The timeout starts when the leader lease
    /// (election_max_ms) expires.
    election_min_ms: u64,
    /// Maximum of the randomized election timeout, in milliseconds. Also the duration of the leader lease.
    election_max_ms: u64,
    /// Lead only while no other voter can, as suits a witness in a third site.
    #[arg(value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    avoid_leadership: bool,
    /// Minimum session timeout, in milliseconds.
    session_timeout_min_ms: u32,
    /// Maximum session timeout, in milliseconds.
    session_timeout_max_ms: u32,
    /// Maximum size of a znode's data, in bytes.
    znode_bytes: usize,
    /// Maximum size of a request or transaction, in bytes.
    request_bytes: usize,
    /// Maximum number of operations in a transaction.
    transaction_operations: usize,
    /// Number of threads that serve clients. Default: the available cores minus one, from 1 to 16.
    worker_threads: usize,
    /// Maximum number of client connections. Default: 4 per MiB of memory, and at least 4,096. The limit on
    /// open files may lower it.
    client_connections: usize,
    /// Maximum number of client connections from one IP address.
    client_connections_per_address: usize,
    /// Memory for the requests, queues and watches of all clients, in MiB. Default: half of the memory limit.
    client_memory_mb: usize,
    /// Comma-separated networks that health checks may connect to, such as `10.0.0.0/8,fd00::/8`. An empty
    /// list disables checks. Default: all except loopback, link-local, multicast and broadcast addresses.
    /// Loopback is also allowed if this member serves clients only on loopback.
    check_targets: String,
    /// PEM file with the certificate that health checks present to instances that ask for one. It must not
    /// identify a member.
    check_tls_certificate: PathBuf,
    /// PEM file with the private key of check_tls_certificate.
    check_tls_key: PathBuf,
    /// PEM file with CAs that health checks trust besides the operating system's or their own.
    check_tls_ca: PathBuf,
    /// Write a checkpoint after this many MiB of log.
    checkpoint_log_mb: u64,
    /// Write a checkpoint after this many seconds, if the state has changed.
    checkpoint_seconds: u64,
    /// Disk space to keep free, in MiB. With less, writes that grow the tree are rejected and a leader
    /// transfers leadership.
    disk_reserve_mb: u64,
    /// Password digest of the superuser, who bypasses all ACLs: `user:base64(sha1(user:password))`.
    #[arg(hide_env_values = true)]
    super_digest: String,
    /// Comma-separated identities that have superuser access, such as `x509:CN=ann`.
    super_identities: String,
    /// TOML file with the issuers whose JWTs clients may log in with. Changes apply without a restart.
    jwt_issuers_file: PathBuf,
    /// Who may administer the cluster: any client (anyone), or only clients with a role (roles).
    #[arg(value_enum)]
    admin_access: AdminAccess,
    /// Access to paths that no role has a rule for: decided by ACLs (allow), or for admins only (deny).
    /// Default: allow.
    #[arg(value_enum)]
    default_access: super::DefaultAccess,
    /// Write an audit log to this file, as JSON lines. Default: disabled.
    audit_log: PathBuf,
    /// Maximum total size of the audit log and its rotated files, in MiB. The oldest file is deleted first.
    audit_log_mb: u64,
    /// Also record reads in the audit log.
    #[arg(value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    audit_reads: bool,
    /// Export request traces to this OpenTelemetry collector (OTLP over gRPC), such as http://127.0.0.1:4317.
    otlp_endpoint: String,
    /// Write logs as JSON lines.
    #[arg(value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    log_json: bool,
    ;
    /// The passwords that a zoo.cfg gives for its key stores.
    zoo_cfg_store_passwords: StorePasswords,
    /// The hosts of a zoo.cfg's servers, if they identify members.
    zoo_cfg_hosts: Vec<String>,
    /// Whether a zoo.cfg enables TLS on its plaintext port too.
    zoo_cfg_port_unification: bool,
    /// Whether a zoo.cfg has the client port outside its `server.N` line.
    zoo_cfg_static_port: bool,
    /// The files of the ZooKeeper server that this member replaces.
    zoo_cfg_source: quorate_migrate::in_place::Source,
}

impl Settings {
    /// Reads a settings file.
    pub fn read(path: &Path) -> Result<Settings, ConfigError> {
        Ok(Settings::read_as(path)?.0)
    }

    /// Parses a settings file as a `T`. Also returns the file's text.
    pub fn read_as<T: serde::de::DeserializeOwned>(path: &Path) -> Result<(T, String), ConfigError> {
        let bytes =
            std::fs::read(path).map_err(|source| ConfigError::Unreadable { path: path.into(), source })?;
        let malformed = |reason| ConfigError::Malformed { path: path.into(), reason };
        let text = decode(&bytes).map_err(|error| malformed(error.to_string()))?;
        toml::from_str(&text).map(|parsed| (parsed, text.to_string())).map_err(|error: toml::de::Error| {
            // The error's own text quotes the whole line, which may hold a secret.
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let key = before.rsplit('\n').next().and_then(|line| line.split_once('='));
            let key = key.map(|(key, _)| format!(", {}", key.trim())).unwrap_or_default();
            malformed(format!(
                "line {}{key}: {}",
                before.matches('\n').count() + 1,
                without_value(error.message())
            ))
        })
    }
}
