//! Validates the TLS settings of all ports.

use quorate_core::access::acl::Identity;
use quorate_grpc::prober::CheckCertificateFiles;
use quorate_transport::security::cipher_suites::CipherSuites;
use quorate_transport::security::files::TlsFiles;
use quorate_transport::security::key_store::StorePasswords;
use quorate_transport::security::member_names::MemberNames;
use quorate_transport::security::{ClientAuth, TlsMode, identity};

use super::error::invalid;
use super::{ConfigError, Settings};

const CLOSED: &str =
    "requires grpc_clients = true, which is not the default if zookeeper_required_auth could be bypassed";

/// The TLS configuration of all ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tls {
    /// The certificate, key and CA files. Set if any port uses TLS.
    pub files: Option<TlsFiles>,
    /// The TLS mode for gRPC clients.
    pub clients: TlsMode,
    /// Whether the gRPC port accepts clients at all.
    pub accepts_clients: bool,
    /// The TLS mode between members.
    pub members: TlsMode,
    /// The TLS mode for metrics and health probes.
    pub http: TlsMode,
    /// The certificate names that identify a peer as a member of this cluster.
    pub member_names: MemberNames,
    /// Whether this member replaces a standalone ZooKeeper.
    pub is_standalone: bool,
    /// Whether `zookeeper_listen` accepts TLS as well as plaintext.
    pub unifies_zookeeper_port: bool,
    /// Whether clients must present a certificate.
    pub client_auth: ClientAuth,
    /// The enabled cipher suites.
    pub cipher_suites: CipherSuites,
    /// Whether SIGHUP reloads the files. It does not in a development cluster, which ends with its terminal.
    pub reloads_on_hangup: bool,
    /// The certificate that health checks present.
    pub check_certificate: Option<CheckCertificateFiles>,
    /// The file with the CAs that health checks trust.
    pub check_ca: Option<std::path::PathBuf>,
}

/// Parses `super_identities`. Errors give an entry's position, because its text may be a credential.
pub(super) fn super_identities(text: &str) -> Result<Vec<Identity>, ConfigError> {
    let parse = |text: &str| {
        let identity = identity::parse(text)?;
        match identity.scheme.as_str() {
            "x509" | "spiffe" | "sasl" | "ip" | "world" => Ok(identity),
            "digest" => Err("a digest cannot be listed here; use super_digest".to_owned()),
            other => Err(format!(
                "a {other} cannot be a superuser; grant it the role admin, or list an x509, spiffe, sasl or ip identity"
            )),
        }
    };
    let entries = split_identities(text).into_iter().filter(|entry| !entry.is_empty()).zip(1..);
    entries
        .map(|(entry, number)| {
            parse(&entry).map_err(|reason| invalid("super_identities", format!("entry {number}: {reason}")))
        })
        .collect()
}

/// Splits a comma-separated list of identities. A comma within a certificate's subject, as in
/// `x509:CN=ann,O=Acme`, does not end the identity.
fn split_identities(text: &str) -> Vec<String> {
    let mut identities: Vec<String> = Vec::new();
    for part in text.split(',') {
        let is_attribute = part.split_once('=').is_some_and(|(name, _)| !name.contains(':'));
        match identities.last_mut() {
            Some(last)
                if last.starts_with("x509:")
                    && (is_attribute
                        || last.ends_with('\\')
                        || last.matches('"').count() % 2 == 1 && !part.contains(':')) =>
            {
                *last += &format!(",{part}")
            }
            _ => identities.push(part.trim().to_owned()),
        }
    }
    identities
}

impl Settings {
    /// Validates the TLS settings. Certificate files must be set if, and only if, some port uses TLS.
    pub(super) fn tls(&self, cluster_name: &str) -> Result<Tls, ConfigError> {
        let member_names = match &self.tls_peer_names {
            Some(text) if text.trim() == "*" && self.tls_peer_ca.is_some() => MemberNames::any(),
            Some(text) => MemberNames::parse(text).map_err(|reason| invalid("tls_peer_names", reason))?,
            None => MemberNames::of_cluster(cluster_name),
        };
        let mut tls = Tls {
            files: None,
            clients: self.client_tls.unwrap_or_default(),
            accepts_clients: self.accepts_grpc_clients(),
            members: self.peer_tls.unwrap_or_default(),
            http: self.http_tls.unwrap_or_default(),
            member_names: member_names.or_common_names(self.zoo_cfg_hosts.clone().unwrap_or_default()),
            is_standalone: self.zoo_cfg_hosts.as_ref().is_some_and(|hosts| hosts.len() < 2),
            unifies_zookeeper_port: self.zoo_cfg_port_unification.unwrap_or(false),
            client_auth: self.tls_client_auth.unwrap_or_default(),
            cipher_suites: CipherSuites::default(),
            reloads_on_hangup: false,
            check_certificate: None,
            check_ca: self.check_tls_ca.clone(),
        };
        self.check_dependent_keys(&tls)?;
        let ports = [
            ("client_tls", tls.clients != TlsMode::Off),
            ("peer_tls", tls.members != TlsMode::Off),
            ("http_tls", tls.http != TlsMode::Off),
            ("zookeeper_tls_listen", self.zookeeper_tls_listen.is_some()),
            ("client.portUnification", tls.unifies_zookeeper_port),
        ];
        let tls_port = ports.into_iter().find(|(_, uses_tls)| *uses_tls);
        match (tls_port, &self.tls_certificate, &self.tls_key) {
            (Some(_), Some(certificate), Some(key)) => {
                tls.files = Some(TlsFiles {
                    certificate: certificate.clone(),
                    key: key.clone(),
                    peer_identity: self.tls_peer_certificate.clone().zip(self.tls_peer_key.clone()),
                    authorities: self.tls_client_ca.clone(),
                    peer_authorities: self.tls_peer_ca.clone(),
                    link_authorities: self.tls_link_cas.clone(),
                    revocations: self.tls_crl.clone(),
                    store_passwords: self.store_passwords()?,
                });
                tls.cipher_suites = CipherSuites::select(
                    self.tls_min_version.unwrap_or_default(),
                    self.tls_cipher_suites.as_deref(),
                )
                .map_err(|reason| invalid("tls_cipher_suites", reason))?;
            }
            (Some((port, _)), ..) => {
                return Err(invalid(port, "requires tls_certificate and tls_key (PEM files)"));
            }
            (None, certificate, key) => {
                let files = [
                    ("tls_certificate", certificate),
                    ("tls_key", key),
                    ("tls_client_ca", &self.tls_client_ca),
                    ("tls_crl", &self.tls_crl),
                ];
                if let Some((key, _)) = files.into_iter().find(|(_, file)| file.is_some()) {
                    return Err(invalid(
                        key,
                        "is set, but no port uses TLS; set client_tls, peer_tls, http_tls or \
                         zookeeper_tls_listen",
                    ));
                }
            }
        }
        if let Some(path) = &tls.check_ca {
            quorate_grpc::prober::read_cas(path)
                .map_err(|error| invalid("check_tls_ca", error.to_string()))?;
        }
        tls.check_certificate = self.check_certificate(&tls)?;
        Ok(tls)
    }

    fn check_certificate(&self, tls: &Tls) -> Result<Option<CheckCertificateFiles>, ConfigError> {
        let (certificate, key) = match (self.check_tls_certificate.clone(), self.check_tls_key.clone()) {
            (Some(certificate), Some(key)) => (certificate, key),
            (Some(_), None) => return Err(invalid("check_tls_certificate", "requires check_tls_key")),
            (None, Some(_)) => return Err(invalid("check_tls_key", "requires check_tls_certificate")),
            (None, None) => return Ok(None),
        };
        let (member_files, member_names) = (tls.files.clone(), tls.member_names.clone());
        let files = CheckCertificateFiles { certificate, key, member_files, member_names };
        files.load().map_err(|error| invalid("check_tls_certificate", error.to_string()))?;
        Ok(Some(files))
    }

    pub(super) fn store_passwords(&self) -> Result<StorePasswords, ConfigError> {
        let mut passwords = self.zoo_cfg_store_passwords.clone().unwrap_or_default();
        if let Some(path) = &self.tls_store_password_file {
            passwords
                .read_default(path)
                .map_err(|source| ConfigError::Unreadable { path: path.clone(), source })?;
        }
        Ok(passwords)
    }

    /// Rejects settings that depend on another setting that is missing or off, such as `tls_peer_ca` without
    /// `peer_tls`.
    fn check_dependent_keys(&self, tls: &Tls) -> Result<(), ConfigError> {
        let verifies_clients = tls.clients != TlsMode::Off && self.tls_client_auth != Some(ClientAuth::None);
        let has_peer_tls = tls.members != TlsMode::Off;
        if self.tls_peer_certificate.is_some() && (self.tls_peer_key.is_none() || !has_peer_tls) {
            return Err(invalid("tls_peer_certificate", "requires tls_peer_key and peer_tls"));
        }
        if self.tls_peer_key.is_some() && self.tls_peer_certificate.is_none() {
            return Err(invalid("tls_peer_key", "requires tls_peer_certificate"));
        }
        if self.tls_peer_ca.is_some() && !has_peer_tls {
            return Err(invalid("tls_peer_ca", "requires peer_tls"));
        }
        if self.tls_link_cas.is_some() && !verifies_clients {
            let reason =
                "requires client_tls to be enabled and to verify client certificates (see tls_client_auth)";
            return Err(invalid("tls_link_cas", reason));
        }
        if self.consul_listen.is_some() && !tls.accepts_clients {
            return Err(invalid("consul_listen", CLOSED));
        }
        if self.console_listen.is_some() && !tls.accepts_clients {
            return Err(invalid("console_listen", CLOSED));
        }
        Ok(())
    }
}
