//! Certificates of `quorated dev --tls`: an authority of its own, a certificate for each member, and one for you.

use std::path::{Path, PathBuf};

use quorate_authority::{Authority, AuthorityError, Owner, Pair};

/// How long they are valid: a directory that is kept may be started again much later.
const DAYS: u32 = 3650;
/// Whom the client's certificate names.
const CLIENT: &str = "developer";

/// Why there are none.
#[derive(Debug, thiserror::Error)]
pub enum DevelopmentError {
    /// A file cannot be written, or read again.
    #[error("certificates: {0}")]
    File(#[from] std::io::Error),
    /// They cannot be made.
    #[error("certificates: {0}")]
    Authority(#[from] AuthorityError),
}

/// A folder with certificates.
#[derive(Clone, Debug)]
pub struct Development {
    folder: PathBuf,
}

impl Development {
    /// Makes what is missing in the folder.
    ///
    /// # Errors
    /// See [`DevelopmentError`].
    pub fn prepare(folder: &Path, cluster: &str, members: u64) -> Result<Development, DevelopmentError> {
        let made = Development { folder: folder.to_owned() };
        std::fs::create_dir_all(folder)?;
        let authority = if made.authority().exists() {
            let certificate = std::fs::read_to_string(made.authority())?;
            let key = std::fs::read_to_string(folder.join("ca-key.pem"))?;
            Authority::load(&Pair { certificate, key })?
        } else {
            let (authority, own) = Authority::create("Quorate development", DAYS)?;
            own.write(&made.authority(), &folder.join("ca-key.pem"))?;
            authority
        };
        let hosts = || vec!["127.0.0.1".to_owned(), "localhost".to_owned()];
        let members = (1..=members)
            .map(|id| (made.member(id), Owner::Member { cluster: cluster.to_owned(), id, hosts: hosts() }));
        for ((certificate, key), owner) in members.chain([(made.client(), Owner::Operator(CLIENT.into()))]) {
            if !certificate.exists() {
                authority.issue(&owner, DAYS)?.write(&certificate, &key)?;
            }
        }
        Ok(made)
    }

    /// The authority's certificate.
    pub fn authority(&self) -> PathBuf {
        self.folder.join("ca.pem")
    }

    /// A member's certificate and key.
    pub fn member(&self, id: u64) -> (PathBuf, PathBuf) {
        self.pair(&format!("member-{id}"))
    }

    /// The client's certificate and key.
    pub fn client(&self) -> (PathBuf, PathBuf) {
        self.pair("client")
    }

    /// What the client's certificate proves. It is the superuser: the cluster is its own.
    pub fn client_identity(&self) -> String {
        format!("spiffe:{}", Owner::Operator(CLIENT.into()).uri())
    }

    fn pair(&self, name: &str) -> (PathBuf, PathBuf) {
        (self.folder.join(format!("{name}.pem")), self.folder.join(format!("{name}-key.pem")))
    }
}
