//! Keeps a port from giving away what the settings protect on another.

use quorate_transport::security::{ClientAuth, TlsMode};

use super::addresses::is_loopback;
use super::error::invalid;
use super::{Config, ConfigError, DefaultAccess, Settings};

const OPEN_PEER_PORT: &str = "must be set, because peer_listen is not a loopback address, and any host that reaches \
    an unprotected peer port can get all data. Set it to \"required\", with certificates from `quorate tls create-ca` and \
    `quorate tls create-cert member ID --host HOST`, or to \"off\" in a private network. A running cluster keeps \
    \"off\" until all its members have certificates";
const OPEN_ZOOKEEPER_PORT: &str = "lets any client in, although the gRPC port requires a certificate. Use \
    zookeeper_tls_listen instead, or require a login with zookeeper_required_auth, where \"ip\" accepts every client";

/// What a member's settings leave open, or close without saying so.
#[derive(Clone, Copy, Debug, Default)]
pub struct Exposure {
    has_open_peer_port: bool,
    has_open_zookeeper_port: bool,
    closes_grpc_port: bool,
    has_default_admin_access: bool,
}

impl Settings {
    pub(super) fn exposure(&self) -> Exposure {
        // The keys of a zoo.cfg decide as they do in ZooKeeper.
        let is_from_zoo_cfg = self.zoo_cfg_static_port.is_some();
        Exposure {
            has_open_peer_port: self.peer_tls.is_none()
                && !is_loopback(self.peer_listen())
                && !is_from_zoo_cfg,
            has_open_zookeeper_port: self.requires_certificates()
                && self.zookeeper_listen.is_some()
                && self.zookeeper_required_auth.is_none()
                && !self.denies_by_default()
                && !is_from_zoo_cfg,
            closes_grpc_port: self.grpc_clients.is_none() && !self.accepts_grpc_clients(),
            has_default_admin_access: self.admin_access.is_none(),
        }
    }

    /// Returns whether the ports for gRPC, Consul's API and the console are open. They cannot require a ZooKeeper client's
    /// login, so by default they are closed if they would let in a client that ZooKeeper's port rejects.
    pub(super) fn accepts_grpc_clients(&self) -> bool {
        self.grpc_clients.unwrap_or(!self.would_bypass_zookeeper_login())
    }

    pub(super) fn would_bypass_zookeeper_login(&self) -> bool {
        let has_zookeeper_port = self.zookeeper_listen.is_some() || self.zookeeper_tls_listen.is_some();
        let required = self.zookeeper_required_auth.as_deref().unwrap_or_default();
        let requires_login =
            !required.trim().is_empty() && required.split(',').all(|scheme| scheme.trim() != "ip");
        has_zookeeper_port && requires_login && !self.requires_certificates() && !self.denies_by_default()
    }

    fn requires_certificates(&self) -> bool {
        self.client_tls == Some(TlsMode::Required)
            && self.tls_client_auth.unwrap_or_default() == ClientAuth::Need
    }

    fn denies_by_default(&self) -> bool {
        [self.default_access, self.initial_default_access].contains(&Some(DefaultAccess::Deny))
    }
}

impl Config {
    /// Fails if a member with this configuration must not open its ports.
    pub fn check_exposure(&self) -> Result<(), ConfigError> {
        if self.exposure.has_open_peer_port {
            return Err(invalid("peer_tls", OPEN_PEER_PORT));
        }
        if self.exposure.has_open_zookeeper_port {
            return Err(invalid("zookeeper_listen", OPEN_ZOOKEEPER_PORT));
        }
        Ok(())
    }

    /// Describes the defaults that may deny an existing member's clients what they have relied on.
    pub fn restrictive_defaults(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.exposure.has_default_admin_access
            && quorate_migrate::in_place::member_dir::has_data(&self.replica.data_dir)
        {
            notes.push(format!(
                "admin_access is not set, so administration needs a role. Set admin_access = \"roles\" once your \
                 operators and backup jobs have theirs, or \"anyone\" until then. To grant one, run: quorate --endpoints \
                 unix:{}/admin.sock role grant admin SCHEME:ID",
                self.replica.data_dir.display()
            ));
        }
        if self.exposure.closes_grpc_port {
            notes.push(
                "client_listen accepts no clients, because they could bypass zookeeper_required_auth. Set grpc_clients = \
                 false to confirm that, or true to let them in"
                    .into(),
            );
        }
        notes
    }
}
