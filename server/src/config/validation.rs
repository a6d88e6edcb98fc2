//! Turns [`Settings`] into a [`Config`]: applies defaults and checks the constraints between keys.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_consensus::config::{Checkpoints, ReplicaConfig, Timing};
use quorate_consensus::peers::table::AdvertisedAddress;
use quorate_coordination::auth::{Authenticator, SecretDigest};
use quorate_coordination::check_targets::CheckTargets;
use quorate_coordination::limits::Limits;
use quorate_core::id::MemberId;
use quorate_core::text::HostPort;
use quorate_frontends::hosts::AllowedHosts;
use quorate_jwt::IssuersFile;
use quorate_storage::types::MemberAddress;
use quorate_transport::security::AdminAccess;

use super::addresses::{
    advertised_address, fill_addresses, is_loopback, parse_initial_members, zookeeper_address,
};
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
        let peers = self.peers()?;
        let member = match self.member_id {
            Some(0) => return Err(invalid("member_id", "0 is reserved; use 1 or greater")),
            Some(id) => MemberId(id),
            // The id of a restored member. A start replaces it.
            None if !peers.is_empty() => MemberId(1),
            None => {
                let reason = "is required unless `peers` lists the members' addresses; to try Quorate without any \
                              settings, run `quorated dev`";
                return Err(invalid("member_id", reason));
            }
        };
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
        let data_dir = self.data_dir.ok_or_else(|| {
            invalid("data_dir", "is required; set it to the directory for this member's data")
        })?;
        let client_listen = self.client_listen.unwrap_or_else(|| "127.0.0.1:7400".into());
        let peer_listen = self.peer_listen.unwrap_or_else(|| "127.0.0.1:7401".into());
        let http_listen = self.http_listen.unwrap_or_else(|| "127.0.0.1:7480".into());
        // ZooKeeper does not publish a static port, and Curator replaces its connect string with published ones.
        let published = self.zookeeper_listen.as_deref().filter(|_| self.zoo_cfg_static_port != Some(true));
        let mut announced = AdvertisedAddress {
            peer: self.peer_advertise.clone().unwrap_or_default(),
            client: self.client_advertise.clone().unwrap_or_default(),
            zookeeper: published.map(zookeeper_address).unwrap_or_default(),
            is_inferred: false,
        };
        let advertise = MemberAddress {
            name: format!("member-{member}"),
            peer: self.peer_advertise.unwrap_or_else(|| advertised_address(&peer_listen)),
            client: self.client_advertise.unwrap_or_else(|| advertised_address(&client_listen)),
            http: http_listen.clone(),
        };
        let join = self.join.unwrap_or(false);
        let mut initial_members = match &self.initial_cluster {
            Some(text) => parse_initial_members(text)?,
            None => BTreeMap::new(),
        };
        if let Some(own) = initial_members.get_mut(&member.0) {
            (own.peer, own.client) = (advertised_address(&own.peer), advertised_address(&own.client));
        }
        if let Some(named) = initial_members.get(&member.0).or((!peers.is_empty()).then_some(&advertise)) {
            fill_addresses(&mut announced, &named.peer, &named.client);
        }
        announced.is_inferred = announced.peer.is_empty();
        fill_addresses(&mut announced, &peer_listen, &client_listen);
        if initial_members.is_empty() && !join {
            initial_members.insert(member.0, advertise.clone());
        }
        if !join && !initial_members.contains_key(&member.0) {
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
                    "must satisfy 2 × heartbeat_ms < election_min_ms < election_max_ms; got \
                     heartbeat_ms = {}, election_min_ms = {}, election_max_ms = {}",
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
                CheckTargets::Standard {
                    with_loopback: addresses.into_iter().all(|address| is_loopback(address)),
                }
            }
        };
        let limits = Limits {
            check_targets,
            requires_roles: self.admin_access == Some(AdminAccess::Roles),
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
        let supers = super_identities(self.super_identities.as_deref().unwrap_or_default())?;
        let jwt_issuers = self.jwt_issuers_file.as_deref().map(IssuersFile::read).transpose();
        let jwt_issuers = jwt_issuers.map_err(|reason| invalid("jwt_issuers_file", reason))?;
        let checkpoints = Checkpoints {
            log_bytes: self.checkpoint_log_mb.map_or(Checkpoints::default().log_bytes, |mb| mb << 20),
            interval: self.checkpoint_seconds.map_or(Checkpoints::default().interval, Duration::from_secs),
        };
        Ok(Config {
            replica: ReplicaConfig {
                member,
                data_dir,
                initial_members,
                join,
                peers,
                cluster_name,
                advertise,
                announced,
                timing,
                avoids_leadership: self.avoid_leadership.unwrap_or(false),
                disk_reserve_bytes: self.disk_reserve_mb.unwrap_or(256) << 20,
                checkpoints,
            },
            client_listen,
            peer_listen,
            http_hosts: match &self.http_hosts {
                Some(names) => AllowedHosts::named(names),
                None if is_loopback(&http_listen) => AllowedHosts::default(),
                None => AllowedHosts::any(),
            },
            console: self.console_listen.map(|listen| {
                let own = HostPort::with_optional_host(&listen).host;
                let named = self.console_hosts.as_deref().unwrap_or_default();
                let hosts = AllowedHosts::named(&format!("{named},{own}"));
                Console { listen, hosts, may_write: self.console_writes.unwrap_or(false) }
            }),
            dns,
            consul,
            http_listen,
            zookeeper_listen: self.zookeeper_listen,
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
