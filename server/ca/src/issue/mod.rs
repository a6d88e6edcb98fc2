//! A small certificate authority (CA) for teams without one. Used by `quorate tls` and `quorated dev --tls`.
//!
//! A member's certificate contains its cluster name and member id, which its peers authenticate. A client's
//! or operator's certificate contains the identity that ACLs and roles refer to. All identities are SPIFFE
//! URIs.

mod renewal;
mod revocation;

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_core::registry::ServiceName;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};
use rustls::pki_types::{DnsName, UnixTime};

use crate::bundle::Bundle;
use crate::certificate::Certificate;

/// The SPIFFE trust domain. All clusters can share this name, because each cluster trusts only its own CA.
const TRUST_DOMAIN: &str = "quorate.internal";
/// A certificate's validity starts this long before it is issued, to tolerate clock skew.
const BACKDATE: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// An error while creating a CA or issuing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The name is not valid in a SPIFFE URI.
    #[error("invalid name {0:?}: use only letters, digits, '-', '_' and '.'")]
    Name(String),
    /// A certificate or revocation list is malformed, or comes from another CA.
    #[error("the {0} is not a PEM file that this CA has issued")]
    Foreign(&'static str),
    /// No client can connect to a host of this name.
    #[error("invalid host {0:?}: give a DNS name or an IP address, without a scheme or a port")]
    Host(String),
    /// The request cannot result in a usable certificate.
    #[error("{0}")]
    Invalid(&'static str),
    /// rcgen rejected a key, certificate or host name.
    #[error(transparent)]
    Unusable(#[from] rcgen::Error),
}

/// The subject of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A member of a cluster.
    Member {
        /// The cluster's name.
        cluster: String,
        /// The member's id.
        id: u64,
        /// The host names and IP addresses that clients connect to.
        hosts: Vec<String>,
    },
    /// A service or person that uses the cluster.
    Client(String),
    /// A person who administers the cluster.
    Operator(String),
    /// A service's instances, which accept connections and call other services.
    Service(ServiceName),
}

impl Owner {
    /// Returns the SPIFFE URI that identifies this subject.
    pub fn uri(&self) -> String {
        let path = match self {
            Owner::Member { cluster, id, .. } => format!("quorate/{cluster}/member/{id}"),
            Owner::Client(name) => format!("client/{name}"),
            Owner::Operator(name) => format!("operator/{name}"),
            Owner::Service(name) => format!("service/{}/{}", name.namespace(), name.service()),
        };
        format!("spiffe://{TRUST_DOMAIN}/{path}")
    }

    fn common_name(&self) -> String {
        match self {
            Owner::Member { id, .. } => format!("member-{id}"),
            Owner::Client(name) | Owner::Operator(name) => name.clone(),
            Owner::Service(name) => name.host(),
        }
    }
}

/// A certificate and its private key, as PEM.
#[derive(Clone)]
pub struct Pair {
    /// The public certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

impl Pair {
    /// Writes the certificate and the key to new files. The key file is readable only by its owner.
    ///
    /// # Errors
    /// Fails on an I/O error, or if either file already exists.
    pub fn write(&self, certificate: &Path, key: &Path) -> std::io::Result<()> {
        create(key, 0o600, &self.key)?;
        // A key without its certificate would only block the next attempt.
        create(certificate, 0o644, &self.certificate).inspect_err(|_| drop(std::fs::remove_file(key)))
    }
}

impl std::fmt::Debug for Pair {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pair").field("certificate", &self.certificate).finish_non_exhaustive()
    }
}

fn create(path: &Path, mode: u32, contents: &str) -> std::io::Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;
    let created = std::fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    created
        .and_then(|mut file| {
            file.write_all(contents.as_bytes()).inspect_err(|_| drop(std::fs::remove_file(path)))
        })
        .map_err(|error| std::io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

/// A CA that issues certificates.
#[derive(Debug)]
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate: Certificate,
}

impl CertificateAuthority {
    /// Creates a self-signed CA and returns it with its certificate and key.
    ///
    /// # Errors
    /// Fails if the key cannot be generated.
    pub fn create(name: &str, days: u32) -> Result<(CertificateAuthority, Pair), CaError> {
        let mut parameters = parameters(name, days);
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        let own = Pair { certificate: parameters.self_signed(&key)?.pem(), key: key.serialize_pem() };
        Ok((CertificateAuthority::load(&own)?, own))
    }

    /// Loads an existing CA from its certificate and key. The text may hold the certificates of other CAs too.
    ///
    /// # Errors
    /// Fails if `own` is not a valid CA certificate and key.
    pub fn load(own: &Pair) -> Result<CertificateAuthority, CaError> {
        let key = KeyPair::from_pem(&own.key)?;
        let certificates = Bundle::parse(own.certificate.as_bytes(), "").certificates.into_iter();
        let certificate = certificates
            .filter(|ca| ca.is_ca && ca.public_key == key.subject_public_key_info())
            .max_by_key(|ca| ca.names.valid.1)
            .ok_or(CaError::Invalid("ca.pem contains no CA certificate that belongs to ca-key.pem"))?;
        Ok(CertificateAuthority { issuer: Issuer::from_ca_cert_der(&certificate.der, key)?, certificate })
    }

    /// Issues a certificate for `owner` that is valid for `days` days.
    ///
    /// # Errors
    /// Fails if a name or host is not valid in a certificate.
    pub fn issue(&self, owner: &Owner, days: u32) -> Result<Pair, CaError> {
        self.check_time()?;
        let (name, hosts) = match owner {
            Owner::Member { cluster, hosts, .. } => (cluster.as_str(), Some(hosts.clone())),
            Owner::Client(name) | Owner::Operator(name) => (name.as_str(), None),
            Owner::Service(name) => (name.service(), Some(vec![name.host()])),
        };
        for name in name.split('/') {
            let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
            if matches!(name, "" | "." | "..") || !name.chars().all(is_plain) {
                return Err(CaError::Name(name.to_owned()));
            }
        }
        let mut parameters = parameters(&owner.common_name(), days);
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if let Some(hosts) = hosts {
            parameters.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            parameters.subject_alt_names =
                hosts.iter().map(|host| host_name(host)).collect::<Result<_, _>>()?;
        }
        parameters.subject_alt_names.push(SanType::URI(Ia5String::try_from(owner.uri())?));
        let key = new_key()?;
        let certificate = parameters.signed_by(&key, &self.issuer)?;
        Ok(self.pair(certificate.der(), &key))
    }

    fn check_time(&self) -> Result<(), CaError> {
        match self.certificate.names.valid.1 < UnixTime::now().as_secs() as i64 {
            true => Err(CaError::Invalid("the CA has expired; create another and rotate to it")),
            false => Ok(()),
        }
    }
}

/// Converts a host to the name that a client's TLS library looks for.
fn host_name(text: &str) -> Result<SanType, CaError> {
    let host = text.trim();
    let host = host.strip_suffix('.').unwrap_or(host);
    let address = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    // Clients accept a wildcard only as the first of at least three labels.
    let name = host.strip_prefix("*.").filter(|domain| domain.contains('.')).unwrap_or(host);
    match address.parse::<IpAddr>() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) if DnsName::try_from(name).is_ok() && !name.ends_with('.') => {
            Ok(SanType::DnsName(host.try_into()?))
        }
        // A URL may contain a password.
        Err(_) => Err(CaError::Host(text.rsplit('@').next().unwrap_or_default().to_owned())),
    }
}

fn parameters(name: &str, days: u32) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    parameters.not_before = epoch + now.saturating_sub(BACKDATE);
    parameters.not_after = epoch + now + DAY * days;
    parameters
}

/// Generates a P-256 key. rcgen's default is P-384, which Envoy's default curves do not include.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
