//! Decides whether this member trusts a certificate, and for which kind of remote end: a client, a member, or
//! a linked cluster (another cluster that exchanges data with this one).
//!
//! Each kind can have its own CAs, so that a certificate issued for one kind is not accepted for the others.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quorate_core::registry::names::check_label;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};

use super::files::{Contents, TlsError, TlsFiles, at};
use super::names::Names;
use super::revocation::Revocations;

/// What the remote end of a connection is trusted as.
#[derive(Clone, Debug)]
pub enum Remote {
    /// A client.
    Client,
    /// Another cluster that has connected to this member to import data. Holds the name of the link between
    /// the two clusters.
    Importer(String),
    /// A member that has connected to this one.
    DialingPeer,
    /// A member that this one has connected to.
    DialedPeer,
    /// Another cluster that this member has connected to in order to import data over a cluster link.
    Exporter {
        /// The link's name.
        link: String,
        /// The CAs for verifying the other cluster, if they were specified when the link was created.
        authorities: Option<Arc<RootCertStore>>,
    },
}

/// The trusted CAs and the revoked certificates, from one version of the files.
#[derive(Debug, Default)]
pub struct Trust {
    clients: Option<Authorities>,
    peers: Option<Authorities>,
    links: BTreeMap<String, Authorities>,
    pub(super) revocations: Revocations,
    /// The expiry times of all CA certificates, in seconds since the Unix epoch.
    pub(super) ca_expiries: Vec<i64>,
}

/// The CAs of one file.
#[derive(Clone, Debug)]
struct Authorities {
    roots: Arc<RootCertStore>,
    of_clients: Arc<dyn ClientCertVerifier>,
}

impl TlsFiles {
    /// Reads the CA files and the revocation lists.
    pub(super) fn read_trust(&self) -> Result<Contents, TlsError> {
        let files = [&self.authorities, &self.peer_authorities, &self.revocations];
        let mut paths: Vec<_> = files.into_iter().flatten().cloned().collect();
        if let Some(directory) = &self.link_authorities {
            let unreadable = |error| {
                at(directory, format!("{error}: specify a directory with a CA file NAME.pem for each link"))
            };
            for entry in std::fs::read_dir(directory).map_err(unreadable)? {
                let path = entry.map_err(unreadable)?.path();
                paths.extend(self.link_name(&path).is_some().then_some(path));
            }
        }
        Contents::read(&paths)
    }

    /// Returns the name of the cluster link whose CAs are in the file at `path`. Returns `None` unless the
    /// file is in the `link_authorities` directory and is named `NAME.pem`, where `NAME` is the link's name.
    fn link_name<'a>(&self, path: &'a Path) -> Option<&'a str> {
        let name = path.file_name()?.to_str()?.strip_suffix(".pem")?;
        (path.parent() == self.link_authorities.as_deref() && !name.starts_with('.')).then_some(name)
    }
}

impl Trust {
    /// Parses the contents returned by [`TlsFiles::read_trust`].
    pub(super) fn parse(files: &TlsFiles, contents: &Contents) -> Result<Trust, TlsError> {
        let mut certificates = BTreeMap::new();
        for path in contents.paths().filter(|path| Some(*path) != files.revocations.as_deref()) {
            certificates.insert(path, files.trusted_certificates(path, contents)?);
        }
        let all: Vec<_> = certificates.values().flatten().cloned().collect();
        let mut trust = Trust::default();
        if let Some(path) = &files.revocations {
            let parsed = Revocations::parse(&contents.text(path), &all);
            trust.revocations = parsed.map_err(|reason| at(path, reason))?;
        }
        trust.ca_expiries = all.iter().filter_map(|ca| Some(Names::of(ca)?.valid.1)).collect();
        for (path, own) in &certificates {
            let authorities = Authorities::new(own, &trust.revocations).map_err(|reason| at(path, reason))?;
            let is = |file: &Option<std::path::PathBuf>| file.as_deref() == Some(*path);
            if is(&files.authorities) {
                trust.clients = Some(authorities.clone());
            }
            if is(&files.peer_authorities) || is(&files.authorities) && files.peer_authorities.is_none() {
                trust.peers = Some(authorities.clone());
            }
            let Some(link) = files.link_name(path) else { continue };
            check_label("link name", link).map_err(|error| at(path, error.detail))?;
            let mut others = certificates.iter().filter(|(other, _)| *other != path);
            let shared = others.find(|(_, theirs)| theirs.iter().any(|ca| own.contains(ca)));
            let shared = shared.map(|(other, _)| *other);
            if let Some(other) =
                shared.or((is(&files.authorities) || is(&files.peer_authorities)).then_some(*path))
            {
                let other = other.display();
                return Err(at(
                    path,
                    format!(
                        "a link needs a CA of its own, but a CA in this file is also configured in {other}"
                    ),
                ));
            }
            trust.links.insert(link.to_owned(), authorities);
        }
        Ok(trust)
    }

    /// Verifies that a certificate chain is valid at `now`, is not revoked, and leads to a CA for this kind of
    /// remote end. Does not check the names in the certificate.
    ///
    /// # Errors
    /// The reason why the chain is not trusted.
    pub fn verify(&self, remote: &Remote, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let (own, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let unknown = || Error::from(CertificateError::UnknownIssuer);
        let as_client = |authorities: Option<&Authorities>| {
            authorities.ok_or_else(unknown)?.of_clients.verify_client_cert(own, others, now).map(drop)
        };
        let as_server = |roots: Option<Arc<RootCertStore>>| {
            let (roots, parsed) = (roots.ok_or_else(unknown)?, ParsedCertificate::try_from(own)?);
            let algorithms = ring::default_provider().signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, others, now, algorithms)
        };
        match remote {
            Remote::Client => as_client(self.clients.as_ref()),
            Remote::Importer(link) => as_client(self.links.get(link)),
            Remote::DialingPeer => as_client(self.peers.as_ref()),
            Remote::DialedPeer => as_server(self.peers.as_ref().map(|peers| peers.roots.clone())),
            Remote::Exporter { link, authorities } => {
                as_server(authorities.clone().or_else(|| self.exporter_authorities(link)))
            }
        }?;
        match chain.iter().any(|certificate| self.revocations.contains(certificate)) {
            true => Err(CertificateError::Revoked.into()),
            false => Ok(()),
        }
    }

    /// Determines from a certificate chain whether a caller on the gRPC port is an ordinary client, or
    /// another cluster that imports data from this one. If the chain is valid for both, the caller counts as
    /// another cluster, because importing clusters have fewer rights than clients.
    pub(super) fn classify(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Remote {
        let Some((own, others)) = chain.split_first() else { return Remote::Client };
        let has_issued = |cas: &Authorities| cas.of_clients.verify_client_cert(own, others, now).is_ok();
        let link = self.links.iter().find(|(_, authorities)| has_issued(authorities));
        link.map_or(Remote::Client, |(link, _)| Remote::Importer(link.clone()))
    }

    /// Returns the default CAs for verifying a remote cluster from which this cluster imports data. `link` is
    /// the name of the link to that cluster. The result is the CAs in the link's file, `LINK.pem`, or this
    /// cluster's own client and member CAs if there is no such file. A link that was created with its own CAs
    /// does not use this default.
    pub(super) fn exporter_authorities(&self, link: &str) -> Option<Arc<RootCertStore>> {
        if let Some(authorities) = self.links.get(link) {
            return Some(authorities.roots.clone());
        }
        let own = self.clients.iter().chain(&self.peers).flat_map(|cas| cas.roots.roots.iter().cloned());
        Some(Arc::new(RootCertStore { roots: own.collect() })).filter(|roots| !roots.is_empty())
    }

    /// Returns the names of the CAs of clients, if there are any.
    pub(super) fn client_ca_names(&self) -> Option<Vec<DistinguishedName>> {
        self.clients.as_ref().map(|authorities| authorities.roots.subjects())
    }

    /// Returns the names of the CAs of members, if there are any.
    pub(super) fn peer_ca_names(&self) -> Option<Vec<DistinguishedName>> {
        self.peers.as_ref().map(|authorities| authorities.roots.subjects())
    }

    /// Returns the subject names of all CAs that are trusted to certify other clusters linked to this one.
    pub(super) fn link_ca_names(&self) -> Vec<DistinguishedName> {
        self.links.values().flat_map(|authorities| authorities.roots.subjects()).collect()
    }
}

impl Authorities {
    fn new(
        certificates: &[CertificateDer<'static>],
        revocations: &Revocations,
    ) -> Result<Authorities, String> {
        let mut roots = RootCertStore::empty();
        // The remote end need not present an intermediate CA that is in this file, so check those here.
        for certificate in certificates.iter().filter(|certificate| !revocations.contains(certificate)) {
            roots.add(certificate.clone()).map_err(|error| error.to_string())?;
        }
        let roots = Arc::new(roots);
        let builder =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), ring::default_provider().into());
        Ok(Authorities { roots, of_clients: builder.build().map_err(|error| error.to_string())? })
    }
}
