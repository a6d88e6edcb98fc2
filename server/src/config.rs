//! Builds a member's configuration from a TOML file, environment variables and flags. Flags override
//! environment variables, which override the file.
//!
//! Every key exists in all three forms: `client_listen` in the file is `QUORATE_CLIENT_LISTEN` in the
//! environment and `--client-listen` on the command line. `quorated config --print-default` prints a
//! commented file.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use quorate_consensus::config::{Checkpoints, ReplicaConfig, Timing};
use quorate_coordination::auth::SecretDigest;
use quorate_core::id::MemberId;
use quorate_core::roles;
use quorate_core::text::decode;
use serde::Deserialize;

use quorate_consensus::peer_table::PresentAddress;
use quorate_coordination::auth::Authenticator;
use quorate_coordination::check_targets::CheckTargets;
use quorate_coordination::limits::Limits;
use quorate_frontends::dns::answers::DnsSettings;
use quorate_frontends::hosts::Hosts;
use quorate_storage::types::MemberAddress;
use quorate_transport::security::files::TlsFiles;
use quorate_transport::security::member_names::MemberNames;
use quorate_transport::security::{AdminAccess, ClientAuth, TlsMode};

/// An invalid or unreadable configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The configuration file cannot be read.
    #[error("{path}: {source}")]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The configuration file has a syntax error or an unknown key.
    #[error("{path}: {reason}")]
    Malformed {
        /// The path of the file.
        path: PathBuf,
        /// The location and cause of the error.
        reason: String,
    },
    /// A key has an invalid value.
    #[error("{key}: {reason}")]
    Invalid {
        /// The name of the key.
        key: &'static str,
        /// Why the value is invalid, and how to fix it.
        reason: String,
    },
}

/// Unvalidated settings from a file, the environment or flags. Every setting is optional.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    /// ID of this member: 1 or greater, never reused.
    #[arg(long, env = "QUORATE_MEMBER_ID")]
    pub member_id: Option<u64>,
    /// Directory for this member's data.
    #[arg(long, env = "QUORATE_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// Initial members of a new cluster, as comma-separated `ID=PEER_HOST:PORT/CLIENT_HOST:PORT`. Use the
    /// same list on every member.
    #[arg(long, env = "QUORATE_INITIAL_CLUSTER")]
    pub initial_cluster: Option<String>,
    /// Join a running cluster with an empty data directory, after `cluster add` or `cluster replace`.
    #[arg(long, env = "QUORATE_JOIN", num_args = 0..=1, default_missing_value = "true")]
    pub join: Option<bool>,
    /// Name of the cluster. Members reject peers that have a different cluster name.
    #[arg(long, env = "QUORATE_CLUSTER_NAME")]
    pub cluster_name: Option<String>,
    /// Address to listen on for gRPC clients.
    #[arg(long, env = "QUORATE_CLIENT_LISTEN")]
    pub client_listen: Option<String>,
    /// Address to listen on for other members.
    #[arg(long, env = "QUORATE_PEER_LISTEN")]
    pub peer_listen: Option<String>,
    /// Address to listen on for metrics and health probes.
    #[arg(long, env = "QUORATE_HTTP_LISTEN")]
    pub http_listen: Option<String>,
    /// Comma-separated Host headers that http_listen accepts, or * for any; guards against DNS rebinding. IP
    /// addresses and names without a dot are always accepted. Default: *, or empty on a loopback address.
    #[arg(long, env = "QUORATE_HTTP_HOSTS")]
    pub http_hosts: Option<String>,
    /// Address to listen on for the web console. Default: disabled.
    #[arg(long, env = "QUORATE_CONSOLE_LISTEN")]
    pub console_listen: Option<String>,
    /// Comma-separated Host headers that the console accepts, or * for any. IP addresses, names without a dot
    /// and the host in console_listen are always accepted.
    #[arg(long, env = "QUORATE_CONSOLE_HOSTS")]
    pub console_hosts: Option<String>,
    /// Allow changes through the console, subject to ACLs and roles. Default: read-only.
    #[arg(long, env = "QUORATE_CONSOLE_WRITES", num_args = 0..=1, default_missing_value = "true")]
    pub console_writes: Option<bool>,
    /// Address to listen on for DNS queries, over UDP and TCP. Default: disabled.
    #[arg(long, env = "QUORATE_DNS_LISTEN")]
    pub dns_listen: Option<String>,
    /// DNS domain of service names, as in `billing.default.svc.DOMAIN`.
    #[arg(long, env = "QUORATE_DNS_DOMAIN")]
    pub dns_domain: Option<String>,
    /// TTL of DNS records, in seconds.
    #[arg(long, env = "QUORATE_DNS_TTL_S")]
    pub dns_ttl_s: Option<u32>,
    /// A stale member responds to DNS queries with SERVFAIL once its data is this many seconds old. Default: never.
    #[arg(long, env = "QUORATE_DNS_MAX_STALE_S")]
    pub dns_max_stale_s: Option<u32>,
    /// Comma-separated map from client networks to availability zones, such as `10.1.0.0/16=a,10.2.0.0/16=b`.
    #[arg(long, env = "QUORATE_DNS_ZONES")]
    pub dns_zones: Option<String>,
    /// Address to listen on for ZooKeeper clients. Default: disabled.
    #[arg(long, env = "QUORATE_ZOOKEEPER_LISTEN")]
    pub zookeeper_listen: Option<String>,
    /// Address to listen on for ZooKeeper clients that use TLS. Requires `tls_certificate` and `tls_key`.
    #[arg(long, env = "QUORATE_ZOOKEEPER_TLS_LISTEN")]
    pub zookeeper_tls_listen: Option<String>,
    /// Maximum number of ZooKeeper connections per client IP address.
    #[arg(long, env = "QUORATE_ZOOKEEPER_CONNECTIONS")]
    pub zookeeper_connections: Option<usize>,
    /// Allow ZooKeeper clients to change the membership with reconfig.
    #[arg(long, env = "QUORATE_ZOOKEEPER_RECONFIG", num_args = 0..=1, default_missing_value = "true")]
    pub zookeeper_reconfig: Option<bool>,
    /// TLS mode for gRPC clients.
    #[arg(long, env = "QUORATE_CLIENT_TLS", value_enum)]
    pub client_tls: Option<TlsMode>,
    /// TLS mode between members. With TLS, members authenticate each other by certificate.
    #[arg(long, env = "QUORATE_PEER_TLS", value_enum)]
    pub peer_tls: Option<TlsMode>,
    /// TLS mode for metrics and health probes.
    #[arg(long, env = "QUORATE_HTTP_TLS", value_enum)]
    pub http_tls: Option<TlsMode>,
    /// PEM file with this member's certificate, followed by any intermediate certificates.
    #[arg(long, env = "QUORATE_TLS_CERTIFICATE")]
    pub tls_certificate: Option<PathBuf>,
    /// PEM file with the private key of tls_certificate.
    #[arg(long, env = "QUORATE_TLS_KEY")]
    pub tls_key: Option<PathBuf>,
    /// PEM file with the CAs that sign client and member certificates.
    #[arg(long, env = "QUORATE_TLS_CLIENT_CA")]
    pub tls_client_ca: Option<PathBuf>,
    /// Whether a TLS client certificate is required (need), optional (want) or not requested (none).
    #[arg(long, env = "QUORATE_TLS_CLIENT_AUTH", value_enum)]
    pub tls_client_auth: Option<ClientAuth>,
    /// Comma-separated names that identify a member's certificate, such as `*.quorate.svc`. Default:
    /// `spiffe://*/quorate/CLUSTER_NAME/member/*`.
    #[arg(long, env = "QUORATE_TLS_PEER_NAMES")]
    pub tls_peer_names: Option<String>,
    /// Address to advertise to other members, if it differs from peer_listen.
    #[arg(long, env = "QUORATE_PEER_ADVERTISE")]
    pub peer_advertise: Option<String>,
    /// Address to advertise to clients, if it differs from client_listen.
    #[arg(long, env = "QUORATE_CLIENT_ADVERTISE")]
    pub client_advertise: Option<String>,
    /// Interval between the leader's heartbeats, in milliseconds.
    #[arg(long, env = "QUORATE_HEARTBEAT_MS")]
    pub heartbeat_ms: Option<u64>,
    /// Minimum of the randomized election timeout, in milliseconds. The timeout starts when the leader lease
    /// (election_max_ms) expires.
    #[arg(long, env = "QUORATE_ELECTION_MIN_MS")]
    pub election_min_ms: Option<u64>,
    /// Maximum of the randomized election timeout, in milliseconds. Also the duration of the leader lease.
    #[arg(long, env = "QUORATE_ELECTION_MAX_MS")]
    pub election_max_ms: Option<u64>,
    /// Minimum session timeout, in milliseconds.
    #[arg(long, env = "QUORATE_SESSION_TIMEOUT_MIN_MS")]
    pub session_timeout_min_ms: Option<u32>,
    /// Maximum session timeout, in milliseconds.
    #[arg(long, env = "QUORATE_SESSION_TIMEOUT_MAX_MS")]
    pub session_timeout_max_ms: Option<u32>,
    /// Maximum size of a znode's data, in bytes.
    #[arg(long, env = "QUORATE_ZNODE_BYTES")]
    pub znode_bytes: Option<usize>,
    /// Maximum size of a request or transaction, in bytes.
    #[arg(long, env = "QUORATE_REQUEST_BYTES")]
    pub request_bytes: Option<usize>,
    /// Maximum number of operations in a transaction.
    #[arg(long, env = "QUORATE_TRANSACTION_OPERATIONS")]
    pub transaction_operations: Option<usize>,
    /// Networks that health checks may connect to, comma-separated, such as `10.0.0.0/8,fd00::/8`. Empty
    /// allows no checks. Default: all but loopback, link-local, multicast and broadcast addresses, and
    /// loopback too if this member serves clients on loopback only.
    #[arg(long, env = "QUORATE_CHECK_TARGETS")]
    pub check_targets: Option<String>,
    /// Write a checkpoint after this many MiB of log.
    #[arg(long, env = "QUORATE_CHECKPOINT_LOG_MB")]
    pub checkpoint_log_mb: Option<u64>,
    /// Write a checkpoint after this many seconds, if the state has changed.
    #[arg(long, env = "QUORATE_CHECKPOINT_SECONDS")]
    pub checkpoint_seconds: Option<u64>,
    /// Disk space to keep free, in MiB. With less, writes that grow the tree are rejected and a leader
    /// transfers leadership.
    #[arg(long, env = "QUORATE_DISK_RESERVE_MB")]
    pub disk_reserve_mb: Option<u64>,
    /// Password digest of the superuser, who bypasses all ACLs: `user:base64(sha1(user:password))`.
    #[arg(long, env = "QUORATE_SUPER_DIGEST", hide_env_values = true)]
    pub super_digest: Option<String>,
    /// Comma-separated identities that have superuser access, such as `x509:CN=ann`.
    #[arg(long, env = "QUORATE_SUPER_IDENTITIES")]
    pub super_identities: Option<String>,
    /// Who may administer the cluster: any client (anyone), or only clients with a role (roles).
    #[arg(long, env = "QUORATE_ADMIN_ACCESS", value_enum)]
    pub admin_access: Option<AdminAccess>,
    /// Write an audit log to this file, as JSON lines. Default: disabled.
    #[arg(long, env = "QUORATE_AUDIT_LOG")]
    pub audit_log: Option<PathBuf>,
    /// Maximum total size of the audit log and its rotated files, in MiB. The oldest file is deleted first.
    #[arg(long, env = "QUORATE_AUDIT_LOG_MB")]
    pub audit_log_mb: Option<u64>,
    /// Also record reads in the audit log.
    #[arg(long, env = "QUORATE_AUDIT_READS", num_args = 0..=1, default_missing_value = "true")]
    pub audit_reads: Option<bool>,
    /// Export request traces to this OpenTelemetry collector (OTLP over gRPC), such as http://127.0.0.1:4317.
    #[arg(long, env = "QUORATE_OTLP_ENDPOINT")]
    pub otlp_endpoint: Option<String>,
    /// Write logs as JSON lines.
    #[arg(long, env = "QUORATE_LOG_JSON", num_args = 0..=1, default_missing_value = "true")]
    pub log_json: Option<bool>,
}

/// The configuration of the web console.
#[derive(Clone, Debug)]
pub struct Console {
    /// The listen address, as `HOST:PORT`.
    pub listen: String,
    /// The `Host` headers that the console accepts.
    pub hosts: Hosts,
    /// Whether the console allows changes.
    pub may_write: bool,
}

/// A member's validated configuration, with all defaults applied.
#[derive(Clone, Debug)]
pub struct Config {
    /// Identity, initial membership and timing.
    pub replica: ReplicaConfig,
    /// The listen address for gRPC clients.
    pub client_listen: String,
    /// The listen address for peers.
    pub peer_listen: String,
    /// The listen address for metrics and health probes.
    pub http_listen: String,
    /// The `Host` headers accepted on `http_listen`.
    pub http_hosts: Hosts,
    /// The web console's configuration, if the console is enabled.
    pub console: Option<Console>,
    /// The DNS frontend's configuration, if DNS is enabled.
    pub dns: Option<DnsSettings>,
    /// The listen address for plaintext ZooKeeper clients, if enabled.
    pub zookeeper_listen: Option<String>,
    /// The listen address for ZooKeeper clients that use TLS, if enabled.
    pub zookeeper_tls_listen: Option<String>,
    /// The TLS mode of each port, and the certificate files.
    pub tls: Tls,
    /// The maximum number of ZooKeeper connections per client IP address.
    pub zookeeper_connections: usize,
    /// Whether ZooKeeper clients may change the membership with `reconfig`.
    pub zookeeper_reconfig: bool,
    /// Admission limits.
    pub limits: Limits,
    /// The disk space to keep free, in bytes.
    pub disk_reserve_bytes: u64,
    /// Authenticates clients and recognizes the superuser.
    pub authenticator: Authenticator,
    /// Which clients may administer the cluster.
    pub admin_access: AdminAccess,
    /// The path of the audit log and its maximum total size in bytes, if auditing is enabled.
    pub audit_log: Option<(PathBuf, u64)>,
    /// Whether the audit log also records reads.
    pub audit_reads: bool,
}

/// The TLS configuration of all ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// The certificate, key and CA files. Set if any port uses TLS.
    pub files: Option<TlsFiles>,
    /// The TLS mode for gRPC clients.
    pub clients: TlsMode,
    /// The TLS mode between members.
    pub members: TlsMode,
    /// The TLS mode for metrics and health probes.
    pub http: TlsMode,
    /// The certificate names that identify a peer as a member of this cluster.
    pub member_names: MemberNames,
}

impl Settings {
    /// Reads a settings file.
    pub fn read(path: &Path) -> Result<Settings, ConfigError> {
        let bytes =
            std::fs::read(path).map_err(|source| ConfigError::Unreadable { path: path.into(), source })?;
        let malformed = |reason| ConfigError::Malformed { path: path.into(), reason };
        let text = decode(&bytes).map_err(|error| malformed(error.to_string()))?;
        toml::from_str(&text).map_err(|error| malformed(error.to_string()))
    }

    /// Merges two sets of settings, taking each value from `base` if it is unset in `self`.
    pub fn or(self, base: Settings) -> Settings {
        Settings {
            member_id: self.member_id.or(base.member_id),
            data_dir: self.data_dir.or(base.data_dir),
            initial_cluster: self.initial_cluster.or(base.initial_cluster),
            join: self.join.or(base.join),
            cluster_name: self.cluster_name.or(base.cluster_name),
            client_listen: self.client_listen.or(base.client_listen),
            peer_listen: self.peer_listen.or(base.peer_listen),
            http_listen: self.http_listen.or(base.http_listen),
            http_hosts: self.http_hosts.or(base.http_hosts),
            console_listen: self.console_listen.or(base.console_listen),
            console_hosts: self.console_hosts.or(base.console_hosts),
            console_writes: self.console_writes.or(base.console_writes),
            dns_listen: self.dns_listen.or(base.dns_listen),
            dns_domain: self.dns_domain.or(base.dns_domain),
            dns_ttl_s: self.dns_ttl_s.or(base.dns_ttl_s),
            dns_max_stale_s: self.dns_max_stale_s.or(base.dns_max_stale_s),
            dns_zones: self.dns_zones.or(base.dns_zones),
            zookeeper_listen: self.zookeeper_listen.or(base.zookeeper_listen),
            zookeeper_tls_listen: self.zookeeper_tls_listen.or(base.zookeeper_tls_listen),
            zookeeper_connections: self.zookeeper_connections.or(base.zookeeper_connections),
            zookeeper_reconfig: self.zookeeper_reconfig.or(base.zookeeper_reconfig),
            client_tls: self.client_tls.or(base.client_tls),
            peer_tls: self.peer_tls.or(base.peer_tls),
            http_tls: self.http_tls.or(base.http_tls),
            tls_peer_names: self.tls_peer_names.or(base.tls_peer_names),
            tls_certificate: self.tls_certificate.or(base.tls_certificate),
            tls_key: self.tls_key.or(base.tls_key),
            tls_client_ca: self.tls_client_ca.or(base.tls_client_ca),
            tls_client_auth: self.tls_client_auth.or(base.tls_client_auth),
            peer_advertise: self.peer_advertise.or(base.peer_advertise),
            client_advertise: self.client_advertise.or(base.client_advertise),
            heartbeat_ms: self.heartbeat_ms.or(base.heartbeat_ms),
            election_min_ms: self.election_min_ms.or(base.election_min_ms),
            election_max_ms: self.election_max_ms.or(base.election_max_ms),
            session_timeout_min_ms: self.session_timeout_min_ms.or(base.session_timeout_min_ms),
            session_timeout_max_ms: self.session_timeout_max_ms.or(base.session_timeout_max_ms),
            znode_bytes: self.znode_bytes.or(base.znode_bytes),
            request_bytes: self.request_bytes.or(base.request_bytes),
            transaction_operations: self.transaction_operations.or(base.transaction_operations),
            check_targets: self.check_targets.or(base.check_targets),
            checkpoint_log_mb: self.checkpoint_log_mb.or(base.checkpoint_log_mb),
            checkpoint_seconds: self.checkpoint_seconds.or(base.checkpoint_seconds),
            disk_reserve_mb: self.disk_reserve_mb.or(base.disk_reserve_mb),
            super_digest: self.super_digest.or(base.super_digest),
            super_identities: self.super_identities.or(base.super_identities),
            admin_access: self.admin_access.or(base.admin_access),
            audit_log: self.audit_log.or(base.audit_log),
            audit_log_mb: self.audit_log_mb.or(base.audit_log_mb),
            audit_reads: self.audit_reads.or(base.audit_reads),
            otlp_endpoint: self.otlp_endpoint.or(base.otlp_endpoint),
            log_json: self.log_json.or(base.log_json),
        }
    }

    /// Validates the DNS settings. Returns `None` if DNS is disabled.
    fn dns(&self) -> Result<Option<DnsSettings>, ConfigError> {
        let Some(listen) = self.dns_listen.clone() else { return Ok(None) };
        let domain =
            self.dns_domain.as_deref().unwrap_or("quorate.internal").trim_matches('.').to_ascii_lowercase();
        let domain: Vec<String> = domain.split('.').map(Into::into).collect();
        let is_label = |label: &String| {
            (1..=63).contains(&label.len())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
        };
        if !domain.iter().all(is_label) || domain.iter().map(String::len).sum::<usize>() > 120 {
            return Err(invalid("dns_domain", "must be a valid DNS name of at most 120 characters"));
        }
        let ttl = self.dns_ttl_s.unwrap_or(2);
        if ttl > 3600 {
            return Err(invalid("dns_ttl_s", "must be at most 3600 seconds"));
        }
        let zones = self.dns_zones.as_deref().unwrap_or_default().split(',').map(str::trim);
        let zone = |pair: &str| {
            let (network, zone) = pair.split_once('=')?;
            Some((roles::parse(&format!("ip:{}", network.trim())).ok()?, zone.trim().to_owned()))
        };
        let zones = zones.filter(|pair| !pair.is_empty()).map(|pair| {
            zone(pair).ok_or_else(|| {
                invalid("dns_zones", format!("{pair:?} is not NETWORK=ZONE, such as 10.1.0.0/16=a"))
            })
        });
        let max_stale = self.dns_max_stale_s.map(|seconds| Duration::from_secs(seconds.into()));
        Ok(Some(DnsSettings { listen, domain, ttl, max_stale, zones: zones.collect::<Result<_, _>>()? }))
    }

    /// Validates the TLS settings. Certificate files must be set if, and only if, some port uses TLS.
    fn tls(&self, cluster_name: &str) -> Result<Tls, ConfigError> {
        let member_names = match &self.tls_peer_names {
            Some(text) => MemberNames::parse(text).map_err(|reason| invalid("tls_peer_names", reason))?,
            None => MemberNames::of_cluster(cluster_name),
        };
        let mut tls = Tls {
            files: None,
            clients: self.client_tls.unwrap_or_default(),
            members: self.peer_tls.unwrap_or_default(),
            http: self.http_tls.unwrap_or_default(),
            member_names,
        };
        let ports = [
            ("client_tls", tls.clients != TlsMode::Off),
            ("peer_tls", tls.members != TlsMode::Off),
            ("http_tls", tls.http != TlsMode::Off),
            ("zookeeper_tls_listen", self.zookeeper_tls_listen.is_some()),
        ];
        let tls_port = ports.into_iter().find(|(_, uses_tls)| *uses_tls);
        match (tls_port, &self.tls_certificate, &self.tls_key) {
            (Some(_), Some(certificate), Some(key)) => {
                tls.files = Some(TlsFiles {
                    certificate: certificate.clone(),
                    key: key.clone(),
                    authorities: self.tls_client_ca.clone(),
                    client_auth: self.tls_client_auth.unwrap_or_default(),
                });
            }
            (Some((port, _)), ..) => {
                return Err(invalid(port, "requires tls_certificate and tls_key (PEM files)"));
            }
            (None, certificate, key) => {
                let files = [
                    ("tls_certificate", certificate),
                    ("tls_key", key),
                    ("tls_client_ca", &self.tls_client_ca),
                ];
                if let Some((key, _)) = files.into_iter().find(|(_, file)| file.is_some()) {
                    return Err(invalid(
                        key,
                        "no port uses TLS; set client_tls, peer_tls, http_tls or zookeeper_tls_listen",
                    ));
                }
            }
        }
        Ok(tls)
    }

    /// Validates the settings and applies defaults.
    ///
    /// # Errors
    /// Returns [`ConfigError::Invalid`] for the first key that is missing or invalid.
    pub fn into_config(self) -> Result<Config, ConfigError> {
        let member = match self.member_id {
            Some(0) => return Err(invalid("member_id", "0 is reserved; use 1 or greater")),
            Some(id) => MemberId(id),
            None => {
                return Err(invalid("member_id", "is required; give each member a unique id, 1 or greater"));
            }
        };
        let cluster_name = self.cluster_name.clone().unwrap_or_else(|| "quorate".into());
        let dns = self.dns()?;
        if self.super_digest.as_deref().is_some_and(|digest| !is_digest(digest)) {
            return Err(invalid("super_digest", INVALID_DIGEST));
        }
        let tls = self.tls(&cluster_name)?;
        let data_dir = self.data_dir.ok_or_else(|| {
            invalid("data_dir", "is required; set it to the directory for this member's data")
        })?;
        let client_listen = self.client_listen.unwrap_or_else(|| "127.0.0.1:7400".into());
        let peer_listen = self.peer_listen.unwrap_or_else(|| "127.0.0.1:7401".into());
        let http_listen = self.http_listen.unwrap_or_else(|| "127.0.0.1:7480".into());
        let mut present = PresentAddress {
            peer: self.peer_advertise.clone().unwrap_or_default(),
            client: self.client_advertise.clone().unwrap_or_default(),
            zookeeper: self.zookeeper_listen.as_deref().map(zookeeper_address).unwrap_or_default(),
            is_guess: false,
        };
        let advertise = MemberAddress {
            name: format!("member-{member}"),
            peer: self.peer_advertise.unwrap_or_else(|| advertised_address(&peer_listen)),
            client: self.client_advertise.unwrap_or_else(|| advertised_address(&client_listen)),
            http: http_listen.clone(),
        };
        let join = self.join.unwrap_or(false);
        let mut founders = match &self.initial_cluster {
            Some(text) => parse_initial_members(text)?,
            None => BTreeMap::new(),
        };
        if let Some(own) = founders.get_mut(&member.0) {
            (own.peer, own.client) = (advertised_address(&own.peer), advertised_address(&own.client));
        }
        if let Some(named) = founders.get(&member.0) {
            fill_addresses(&mut present, &named.peer, &named.client);
        }
        present.is_guess = present.peer.is_empty();
        fill_addresses(&mut present, &peer_listen, &client_listen);
        if founders.is_empty() && !join {
            founders.insert(member.0, advertise.clone());
        }
        if !join && !founders.contains_key(&member.0) {
            return Err(invalid(
                "initial_cluster",
                format!("does not include member {member}; add it, or set join = true for a new member"),
            ));
        }
        let defaults = Timing::default();
        let timing = Timing {
            heartbeat: self.heartbeat_ms.map_or(defaults.heartbeat, Duration::from_millis),
            election_min: self.election_min_ms.map_or(defaults.election_min, Duration::from_millis),
            election_max: self.election_max_ms.map_or(defaults.election_max, Duration::from_millis),
        };
        if timing.heartbeat * 2 >= timing.election_min || timing.election_min >= timing.election_max {
            return Err(invalid(
                "election_min_ms",
                format!(
                    "must satisfy 2 × heartbeat_ms < election_min_ms < election_max_ms; got {}, {}, {}",
                    timing.heartbeat.as_millis(),
                    timing.election_min.as_millis(),
                    timing.election_max.as_millis()
                ),
            ));
        }
        let check_targets = match &self.check_targets {
            Some(text) => CheckTargets::parse(text).map_err(|reason| invalid("check_targets", reason))?,
            None => {
                let mut addresses = vec![&client_listen];
                addresses.extend([&self.zookeeper_listen, &self.zookeeper_tls_listen].into_iter().flatten());
                CheckTargets::Usual {
                    with_loopback: addresses.into_iter().all(|address| is_loopback(address)),
                }
            }
        };
        let limits = Limits {
            check_targets,
            needs_roles: self.admin_access == Some(AdminAccess::Roles),
            session_timeout_min_ms: self.session_timeout_min_ms.unwrap_or(4_000),
            session_timeout_max_ms: self.session_timeout_max_ms.unwrap_or(40_000),
            znode_bytes: self.znode_bytes.unwrap_or(1 << 20),
            request_bytes: self.request_bytes.unwrap_or(4 << 20),
            transaction_operations: self.transaction_operations.unwrap_or(10_000),
            ..Limits::default()
        };
        if limits.session_timeout_min_ms > limits.session_timeout_max_ms {
            return Err(invalid("session_timeout_min_ms", "must not exceed session_timeout_max_ms"));
        }
        if limits.request_bytes > 64 << 20 || limits.znode_bytes > limits.request_bytes {
            return Err(invalid("request_bytes", "must satisfy znode_bytes <= request_bytes <= 64 MiB"));
        }
        let supers = self.super_identities.as_deref().unwrap_or_default().split(',').map(str::trim);
        let supers = supers.filter(|text| !text.is_empty()).map(roles::parse).collect::<Result<Vec<_>, _>>();
        let supers = supers.map_err(|error| invalid("super_identities", error.detail))?;
        let checkpoints = Checkpoints {
            log_bytes: self.checkpoint_log_mb.map_or(Checkpoints::default().log_bytes, |mb| mb << 20),
            interval: self.checkpoint_seconds.map_or(Checkpoints::default().interval, Duration::from_secs),
        };
        Ok(Config {
            replica: ReplicaConfig {
                member,
                data_dir,
                founders,
                join,
                cluster_name,
                advertise,
                present,
                timing,
                checkpoints,
            },
            client_listen,
            peer_listen,
            http_hosts: match &self.http_hosts {
                Some(names) => Hosts::named(names),
                None if is_loopback(&http_listen) => Hosts::default(),
                None => Hosts::any(),
            },
            console: self.console_listen.map(|listen| {
                let own = listen.rsplit_once(':').map_or("", |(host, _)| host);
                let named = self.console_hosts.as_deref().unwrap_or_default();
                let hosts = Hosts::named(&format!("{named},{own}"));
                Console { listen, hosts, may_write: self.console_writes.unwrap_or(false) }
            }),
            dns,
            http_listen,
            zookeeper_listen: self.zookeeper_listen,
            zookeeper_tls_listen: self.zookeeper_tls_listen,
            tls,
            zookeeper_connections: self.zookeeper_connections.unwrap_or(60),
            zookeeper_reconfig: self.zookeeper_reconfig.unwrap_or(false),
            limits,
            disk_reserve_bytes: self.disk_reserve_mb.unwrap_or(256) << 20,
            authenticator: Authenticator::new(self.super_digest.map(SecretDigest), supers),
            admin_access: self.admin_access.unwrap_or_default(),
            audit_reads: self.audit_reads.unwrap_or(false),
            audit_log: self.audit_log.map(|path| (path, self.audit_log_mb.unwrap_or(1024).max(1) << 20)),
        })
    }
}

/// The error text for a malformed `super_digest`. It omits the value, which may be a plaintext password.
const INVALID_DIGEST: &str = "must be USER:DIGEST, not a password; to generate it for the user super, run: \
     echo \"super:$(printf %s 'super:PASSWORD' | openssl dgst -sha1 -binary | base64)\"";

/// Returns whether `text` has the form `user:base64(sha1(…))`.
fn is_digest(text: &str) -> bool {
    let digest = text.split_once(':').filter(|(user, _)| !user.is_empty()).map(|(_, digest)| digest);
    digest.and_then(|digest| BASE64_STANDARD.decode(digest).ok()).is_some_and(|digest| digest.len() == 20)
}

/// Returns whether `host:port` is a wildcard address, which can be listened on but not connected to.
fn is_wildcard(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    matches!(host, "" | "*" | "0.0.0.0" | "[::]" | "::")
}

/// Formats a listen address as ZooKeeper advertises it: a wildcard becomes 0.0.0.0, which clients replace
/// with the server's host.
fn zookeeper_address(address: &str) -> String {
    match address.rsplit_once(':') {
        Some((_, port)) if is_wildcard(address) => format!("0.0.0.0:{port}"),
        _ => address.to_owned(),
    }
}

/// Returns the address to advertise for a listen address, replacing a wildcard host with the machine's host
/// name.
fn advertised_address(address: &str) -> String {
    match address.rsplit_once(':') {
        Some((_, port)) if is_wildcard(address) => {
            format!("{}:{port}", rustix::system::uname().nodename().to_string_lossy())
        }
        _ => address.to_owned(),
    }
}

/// Returns whether `host:port` is a loopback address.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// Parses the value of `initial_cluster`, such as `1=peer/client,2=peer/client`.
fn parse_initial_members(text: &str) -> Result<BTreeMap<u64, MemberAddress>, ConfigError> {
    let mut founders = BTreeMap::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let parsed = part.split_once('=').and_then(|(id, addresses)| {
            let id: u64 = id.trim().parse().ok().filter(|id| *id > 0)?;
            let (peer, client) = addresses.split_once('/')?;
            Some((id, peer.trim().to_owned(), client.trim().to_owned()))
        });
        let Some((id, peer, client)) = parsed else {
            return Err(invalid(
                "initial_cluster",
                format!("{part:?} is not ID=PEER_HOST:PORT/CLIENT_HOST:PORT"),
            ));
        };
        let address = MemberAddress { name: format!("member-{id}"), peer, client, http: String::new() };
        if founders.insert(id, address).is_some() {
            return Err(invalid("initial_cluster", format!("lists member {id} twice")));
        }
    }
    Ok(founders)
}

fn invalid(key: &'static str, reason: impl Into<String>) -> ConfigError {
    ConfigError::Invalid { key, reason: reason.into() }
}

/// Sets the empty fields of `addresses` to `peer` and `client`, unless those are wildcard addresses.
fn fill_addresses(addresses: &mut PresentAddress, peer: &str, client: &str) {
    for (present, address) in [(&mut addresses.peer, peer), (&mut addresses.client, client)] {
        if present.is_empty() && !is_wildcard(address) {
            *present = address.to_owned();
        }
    }
}

/// The default configuration file, with comments.
pub const DEFAULT_FILE: &str = include_str!("../quorate.default.toml");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_as_super_digest_is_rejected_and_not_echoed() {
        let config = |digest: &str| {
            let settings = Settings { super_digest: Some(digest.into()), ..Settings::default() };
            Settings { member_id: Some(1), data_dir: Some("d".into()), ..settings }.into_config()
        };
        assert!(config("super:D/InIHSb7yEEbrWz8b9l71RjZJU=").is_ok());
        for wrong in ["super:secret", "super", ":D/InIHSb7yEEbrWz8b9l71RjZJU=", "super:c2VjcmV0"] {
            let rejected = config(wrong).expect_err("not a digest").to_string();
            assert!(rejected.contains("super_digest") && rejected.contains("openssl"), "{rejected}");
            assert!(!rejected.contains("secret"), "{rejected}");
        }
    }

    #[test]
    fn the_default_file_is_valid_and_matches_the_defaults() {
        let settings: Settings = toml::from_str(DEFAULT_FILE).expect("the default file parses");
        let config = settings.into_config().expect("the default file is valid");
        assert_eq!(config.client_listen, "127.0.0.1:7400");
        assert_eq!(config.limits, Limits { needs_roles: true, ..Limits::default() });
        assert_eq!(config.replica.timing.election_max, Timing::default().election_max);
    }

    #[test]
    fn loopback_checks_require_loopback_listeners_or_check_targets() {
        let targets = |change: fn(&mut Settings)| {
            let mut settings: Settings = toml::from_str(DEFAULT_FILE).expect("parses");
            change(&mut settings);
            settings.into_config().map(|config| config.limits.check_targets)
        };
        let usual = |with_loopback| CheckTargets::Usual { with_loopback };
        assert_eq!(targets(|_| {}).expect("valid"), usual(true));
        let open = targets(|settings| settings.client_listen = Some("0.0.0.0:7400".into()));
        assert_eq!(open.expect("valid"), usual(false));
        let open = targets(|settings| settings.zookeeper_listen = Some("10.0.0.1:2181".into()));
        assert_eq!(open.expect("valid"), usual(false));
        let v6 = targets(|settings| settings.client_listen = Some("[::1]:7400".into()));
        assert_eq!(v6.expect("valid"), usual(true));
        let named = targets(|settings| settings.check_targets = Some("127.0.0.0/8".into()));
        assert_eq!(named.expect("valid"), CheckTargets::parse("127.0.0.0/8").expect("valid"));
        let error = targets(|settings| settings.check_targets = Some("10.0.0.0/40".into()));
        assert!(error.expect_err("the prefix length is invalid").to_string().starts_with("check_targets: "));
    }

    #[test]
    fn an_unused_certificate_setting_is_rejected() {
        for key in ["tls_certificate", "tls_key", "tls_client_ca"] {
            let file = format!("{key} = \"own.pem\"\n{DEFAULT_FILE}");
            let settings: Settings = toml::from_str(&file).expect("parses");
            let error = settings.into_config().map(|_| ()).expect_err("no port uses TLS").to_string();
            assert!(error.starts_with(&format!("{key}: ")), "{error}");
            assert!(error.contains("zookeeper_tls_listen") && error.contains("client_tls"), "{error}");
        }
    }

    #[test]
    fn wildcard_addresses_are_never_advertised() {
        let settings = Settings {
            member_id: Some(1),
            data_dir: Some("x".into()),
            initial_cluster: Some("1=0.0.0.0:7401/0.0.0.0:7400,2=b:7401/b:7400".into()),
            peer_listen: Some("0.0.0.0:7401".into()),
            ..Settings::default()
        };
        let config = settings.into_config().expect("valid settings");
        let own = &config.replica.founders[&1];
        assert!(own.peer.ends_with(":7401") && !is_wildcard(&own.peer), "{own}");
        assert!(own.client.ends_with(":7400") && !is_wildcard(&own.client), "{own}");
        assert!(!is_wildcard(&config.replica.advertise.peer) && !is_wildcard(&config.replica.present.peer));
    }

    #[test]
    fn an_unknown_key_is_rejected_by_name() {
        let error = toml::from_str::<Settings>("data_dri = \"x\"").expect_err("the key is misspelled");
        assert!(error.to_string().contains("data_dri"), "{error}");
    }

    #[test]
    fn initial_cluster_must_include_this_member() {
        let settings = Settings {
            member_id: Some(4),
            data_dir: Some("x".into()),
            initial_cluster: Some("1=a:1/b:1,2=a:2/b:2".into()),
            ..Settings::default()
        };
        let error = settings.into_config().expect_err("member 4 is not listed");
        assert!(error.to_string().contains("does not include member 4"), "{error}");
    }
}
