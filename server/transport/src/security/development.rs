//! Certificates for `quorated dev --tls`: a private CA, one certificate per member, and one for the
//! developer's client.

use std::path::{Path, PathBuf};

use quorate_ca::{CaError, CertificateAuthority, Owner, Pair};

/// The validity period in days. It is long because a development directory may be reused much later.
const DAYS: u32 = 3650;
/// The user name in the client certificate.
const CLIENT: &str = "developer";

/// An error while preparing the development certificates.
#[derive(Debug, thiserror::Error)]
pub enum DevelopmentError {
    /// A certificate file cannot be written or read.
    #[error("cannot read or write the development certificates: {0}")]
    File(#[from] std::io::Error),
    /// A certificate cannot be generated.
    #[error("cannot generate the development certificates: {0}")]
    CertificateAuthority(#[from] CaError),
}

/// A directory of development certificates.
#[derive(Clone, Debug)]
pub struct Development {
    directory: PathBuf,
}

impl Development {
    /// Generates the certificates that are missing in the directory.
    ///
    /// # Errors
    /// See [`DevelopmentError`].
    pub fn prepare(directory: &Path, cluster: &str, members: u64) -> Result<Development, DevelopmentError> {
        let made = Development { directory: directory.to_owned() };
        std::fs::create_dir_all(directory)?;
        let ca = if made.ca().exists() {
            let certificate = std::fs::read_to_string(made.ca())?;
            let key = std::fs::read_to_string(directory.join("ca-key.pem"))?;
            CertificateAuthority::load(&Pair { certificate, key })?
        } else {
            let (ca, own) = CertificateAuthority::create("Quorate development", DAYS)?;
            own.write(&made.ca(), &directory.join("ca-key.pem"))?;
            ca
        };
        let hosts = || vec!["127.0.0.1".to_owned(), "localhost".to_owned()];
        let members = (1..=members)
            .map(|id| (made.member(id), Owner::Member { cluster: cluster.to_owned(), id, hosts: hosts() }));
        for ((certificate, key), owner) in members.chain([(made.client(), Owner::Operator(CLIENT.into()))]) {
            if !certificate.exists() {
                ca.issue(&owner, DAYS)?.write(&certificate, &key)?;
            }
        }
        Ok(made)
    }

    /// Returns the path of the CA certificate.
    pub fn ca(&self) -> PathBuf {
        self.directory.join("ca.pem")
    }

    /// Returns the paths of a member's certificate and key.
    pub fn member(&self, id: u64) -> (PathBuf, PathBuf) {
        self.pair(&format!("member-{id}"))
    }

    /// Returns the paths of the client's certificate and key.
    pub fn client(&self) -> (PathBuf, PathBuf) {
        self.pair("client")
    }

    /// Returns the identity in the client's certificate, which is the development cluster's superuser.
    pub fn client_identity(&self) -> String {
        format!("spiffe:{}", Owner::Operator(CLIENT.into()).uri())
    }

    fn pair(&self, name: &str) -> (PathBuf, PathBuf) {
        (self.directory.join(format!("{name}.pem")), self.directory.join(format!("{name}-key.pem")))
    }
}
