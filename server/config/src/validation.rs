//! Turns [`Settings`] into a [`Config`]: applies defaults and checks the constraints between keys.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_coordination::auth::{Authenticator, SecretDigest};
use quorate_coordination::check_targets::CheckTargets;
use quorate_coordination::limits::Limits;
use quorate_core::text::HostPort;
use quorate_frontends::hosts::AllowedHosts;
use quorate_jwt::IssuersFile;
use quorate_transport::security::AdminAccess;

use super::addresses::{allowed_hosts, is_loopback};
use super::error::invalid;
use super::tls::super_identities;
use super::{Config, ConfigError, Console, Settings};

impl Settings {
    /// Validates the settings and applies defaults.
    ///
    /// # Errors
    /// Returns [`ConfigError::Invalid`] for the first key that is missing or invalid.
    pub fn into_config(self) -> Result<Config, ConfigError> {
        let security_settings = self.security_settings();
        let exposure = self.exposure();
        let peers = self.peers()?;
        let member = self.member(&peers)?;
        self.check_paths()?;
        let initial_access = self.initial_access()?;
        let cluster_name = self.cluster_name.clone().unwrap_or_else(|| "quorate".into());
        let dns = self.dns()?;
        let consul = self.consul()?;
        let resources = self.resources()?;
        if self.super_digest.as_deref().is_some_and(|digest| !is_digest(digest.trim())) {
            return Err(invalid("super_digest", INVALID_DIGEST));
        }
        let tls = self.tls(&cluster_name)?;
        let zookeeper = self.zookeeper()?;
        let zookeeper_advertise = self.zookeeper_advertise();
        let replica = self.replica(member, peers, cluster_name)?;
        let limits = self.limits()?;
        let supers = super_identities(self.super_identities.as_deref().unwrap_or_default())?;
        let jwt_issuers = self.jwt_issuers_file.as_deref().map(IssuersFile::read).transpose();
        let jwt_issuers = jwt_issuers.map_err(|reason| invalid("jwt_issuers_file", reason))?;
        Ok(Config {
            replica,
            client_listen: self.client_listen().into(),
            peer_listen: self.peer_listen().into(),
            http_listen: self.http_listen().into(),
            http_hosts: allowed_hosts(self.http_hosts.as_deref(), self.http_listen()),
            console: self.console(),
            dns,
            consul,
            zookeeper_listen: self.zookeeper_listen,
            zookeeper_advertise,
            zookeeper_tls_listen: self.zookeeper_tls_listen,
            tls,
            zookeeper_connections: self
                .zookeeper_connections
                .unwrap_or(resources.client_connections_per_address),
            resources,
            zookeeper_reconfig: self.zookeeper_reconfig.unwrap_or(false),
            zookeeper,
            zookeeper_source: self.zoo_cfg_source,
            member_record: None,
            limits,
            authenticator: Authenticator::new(
                self.super_digest.map(|digest| SecretDigest(digest.trim().into())),
                supers,
            ),
            jwt_issuers,
            admin_access: self.admin_access.unwrap_or_default(),
            denies_by_default: self.default_access == Some(super::DefaultAccess::Deny),
            missing_admin_password: self
                .initial_admin_password_file
                .filter(|_| initial_access.admin_password.is_none()),
            initial_access,
            security_settings,
            exposure,
            audit_reads: self.audit_reads.unwrap_or(false),
            audit_log: self.audit_log.map(|path| (path, self.audit_log_mb.unwrap_or(1024).max(1) << 20)),
        })
    }

    /// Returns the limits on what clients may request.
    fn limits(&self) -> Result<Limits, ConfigError> {
        let limits = Limits {
            check_targets: self.check_targets()?,
            requires_roles: self.admin_access.unwrap_or_default() == AdminAccess::Roles,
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
        Ok(limits)
    }

    /// Returns what health checks may probe. By default, that includes loopback only if all clients are local.
    fn check_targets(&self) -> Result<CheckTargets, ConfigError> {
        if let Some(text) = &self.check_targets {
            return CheckTargets::parse(text).map_err(|reason| invalid("check_targets", reason));
        }
        let addresses = [
            Some(self.client_listen()),
            self.zookeeper_listen.as_deref(),
            self.zookeeper_tls_listen.as_deref(),
            self.consul_listen.as_deref(),
        ];
        Ok(CheckTargets::Standard { with_loopback: addresses.into_iter().flatten().all(is_loopback) })
    }

    fn console(&self) -> Option<Console> {
        let listen = self.console_listen.clone()?;
        let own = HostPort::with_optional_host(&listen).host;
        let named = self.console_hosts.as_deref().unwrap_or_default();
        let hosts = AllowedHosts::named(&format!("{named},{own}"));
        Some(Console { listen, hosts, may_write: self.console_writes.unwrap_or(false) })
    }

    pub(super) fn client_listen(&self) -> &str {
        self.client_listen.as_deref().unwrap_or("127.0.0.1:7400")
    }

    pub(super) fn peer_listen(&self) -> &str {
        self.peer_listen.as_deref().unwrap_or("127.0.0.1:7401")
    }

    pub(super) fn http_listen(&self) -> &str {
        self.http_listen.as_deref().unwrap_or("127.0.0.1:7480")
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
