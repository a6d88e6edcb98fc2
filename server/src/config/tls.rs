//! Validates the TLS settings of all ports.

use quorate_transport::security::TlsMode;
use quorate_transport::security::files::TlsFiles;
use quorate_transport::security::member_names::MemberNames;

use super::error::invalid;
use super::{ConfigError, Settings};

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
    /// Validates the TLS settings. Certificate files must be set if, and only if, some port uses TLS.
    pub(super) fn tls(&self, cluster_name: &str) -> Result<Tls, ConfigError> {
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
}
