//! Issues certificates for a test cluster. Each file holds a certificate and its key, and is replaced atomically.

use std::io;
use std::path::{Path, PathBuf};

use quorate::tls::TlsFiles;
use quorate_ca::{CertificateAuthority, Owner};

const DAYS: u32 = 365;

/// A CA, and the directory for the certificates that it issues.
#[derive(Debug)]
pub struct Certificates {
    authority: CertificateAuthority,
    certificate: String,
    dir: PathBuf,
}

impl Certificates {
    /// Creates a CA. Writes no file yet.
    pub fn new(name: &str, dir: &Path) -> io::Result<Certificates> {
        let (authority, own) = CertificateAuthority::create(name, DAYS).map_err(io::Error::other)?;
        Ok(Certificates { authority, certificate: own.certificate, dir: dir.into() })
    }

    /// Makes members and clients trust this CA, and also `other`.
    pub fn trust(&self, other: Option<&Certificates>) -> io::Result<()> {
        self.write("ca.pem", [&self.certificate, other.map_or("", |other| &other.certificate)])
    }

    /// Issues one certificate that the members on `hosts` share, and one for clients.
    pub fn issue(&self, hosts: Vec<String>) -> io::Result<()> {
        let member = Owner::Member { cluster: "quorate".into(), id: 1, hosts };
        for (name, owner) in [("member.pem", member), ("client.pem", Owner::Client("load".into()))] {
            let pair = self.authority.issue(&owner, DAYS).map_err(io::Error::other)?;
            self.write(name, [&pair.certificate, &pair.key])?;
        }
        Ok(())
    }

    /// Returns the flags with which a member accepts clients both with and without TLS.
    pub fn flags(&self) -> Vec<String> {
        let [member, ca] = ["member.pem", "ca.pem"].map(|name| self.dir.join(name).display().to_string());
        ["--tls-certificate", &member, "--tls-key", &member, "--tls-client-ca", &ca, "--client-tls", "both"]
            .map(str::to_owned)
            .into()
    }

    /// Returns a client's files.
    pub fn client(&self) -> TlsFiles {
        let own = self.dir.join("client.pem");
        TlsFiles::new().ca_certificate(self.dir.join("ca.pem")).certificate(&own, &own)
    }

    fn write(&self, name: &str, parts: [&str; 2]) -> io::Result<()> {
        let new = self.dir.join("new");
        std::fs::write(&new, parts.concat())?;
        std::fs::rename(new, self.dir.join(name))
    }
}
