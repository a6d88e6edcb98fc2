//! Decides whether this member trusts a certificate, and for which kind of remote end: a client, a member, or
//! a linked cluster (another cluster that exchanges data with this one).
//!
//! Each kind can have its own CAs, so that a certificate issued for one kind is not accepted for the others.
//!
//! Each file is judged on its own, so that a mistake in one does not delay a removal from another.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::access::accounts::fingerprint;
use quorate_core::registry::names::check_label;
use quorate_core::text::human::hex;
use quorate_core::text::pem::CERTIFICATE;
use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, UnixTime};

pub use crate::authorities::Authorities;
use crate::certificate::{Certificate, Usage};
use crate::files::{Contents, TlsError, TlsFiles, at};
use crate::member_names::MemberNames;
use crate::rejection::Rejection;
use crate::revocation::Revocations;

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
        authorities: Option<Arc<Authorities>>,
    },
}

/// The trusted certificates and the revoked ones, from one version of the files.
#[derive(Debug, Default)]
pub struct Trust {
    by_file: BTreeMap<PathBuf, Arc<Authorities>>,
    clients: Option<Arc<Authorities>>,
    peers: Option<Arc<Authorities>>,
    links: BTreeMap<String, Arc<Authorities>>,
    /// The revocation lists in force.
    pub revocations: Revocations,
    /// The parts of the files that cannot be enforced. A member does not start with any.
    pub errors: Vec<TlsError>,
    /// What is enforced, but needs an operator's attention.
    pub problems: Vec<TlsError>,
    /// The parts of the files that are unused, or may be unintended.
    pub warnings: Vec<String>,
}

impl Trust {
    /// Returns a `Trust` without CAs, to be [updated](Trust::updated), that remembers earlier revocations.
    pub fn remembering(revocations: Revocations) -> Trust {
        Trust { revocations, ..Trust::default() }
    }

    /// Returns what is trusted once the files have `contents`, the result of [`TlsFiles::read_trust`].
    pub fn updated(&self, files: &TlsFiles, contents: &Contents) -> Trust {
        let mut next = Trust::default();
        let mut listed = BTreeMap::new();
        for path in contents.paths().filter(|path| files.is_ca_file(path)) {
            let certificates = next.read_authorities(files, path, contents);
            listed.insert(path, certificates.unwrap_or_else(|| self.listed_in(path).to_vec()));
        }
        if let Some(Err(error)) = files.link_authorities.as_deref().map(|directory| contents.raw(directory)) {
            next.errors.push(error);
            let links = self.files().filter(|(path, _)| files.link_name(path).is_some());
            listed.extend(links.map(|(path, certificates)| (path, certificates.to_vec())));
        }
        for (path, certificates) in &listed {
            let is_link = |path| files.link_name(path).is_some();
            let mut certificates = certificates.clone();
            // A CA that a link would share stays where it was, so that no caller changes its kind.
            for (other, theirs) in
                listed.iter().filter(|(other, _)| *other != path && (is_link(path) || is_link(other)))
            {
                let is_shared =
                    |ca: &Certificate| theirs.iter().any(|their| their.public_key == ca.public_key);
                if is_link(path) && certificates.iter().any(is_shared) {
                    next.errors.push(shared_with(path, other));
                }
                certificates.retain(|ca| !is_shared(ca) || self.listed_in(path).contains(ca));
            }
            next.add_file(files, path, certificates);
        }
        if let Some(path) = &files.revocations {
            next.read_revocations(files, path, contents, &self.revocations);
        }
        next
    }

    /// Returns each CA file with the certificates that are trusted from it.
    pub fn files(&self) -> impl Iterator<Item = (&Path, &[Certificate])> {
        self.by_file.iter().map(|(path, authorities)| (path.as_path(), &authorities.listed[..]))
    }

    /// Returns the expiry times of all CA certificates, in seconds since the Unix epoch.
    pub fn ca_expiries(&self) -> impl Iterator<Item = i64> {
        self.ca_periods().map(|(_, end)| end)
    }

    /// Returns the validity periods of all CA certificates.
    pub fn ca_periods(&self) -> impl Iterator<Item = (i64, i64)> {
        self.listed().filter(|listed| listed.is_ca).map(|ca| ca.names.valid)
    }

    /// Returns the validity period that ends first among a chain's leaf and its known issuers.
    pub fn limiting_period(&self, leaf: &Certificate, chain: &[Certificate]) -> (i64, i64) {
        let mut path = vec![leaf];
        while let Some(last) = path.last() {
            let issuers =
                chain.iter().chain(self.listed()).filter(|ca| ca.is_ca && ca.subject.matches(&last.issuer));
            // A CA that was renewed with its key lasts as long as its latest certificate.
            match issuers.max_by_key(|ca| ca.names.valid.1) {
                Some(issuer) if !path.contains(&issuer) => path.push(issuer),
                _ => break,
            }
        }
        path.iter().map(|each| each.names.valid).min_by_key(|(_, end)| *end).unwrap_or(leaf.names.valid)
    }

    /// Returns whether the revocation list of a trusted CA is past its next update.
    pub fn has_overdue_list(&self, now: UnixTime) -> bool {
        let mut overdue = self
            .revocations
            .lists()
            .filter(|list| list.next_update.is_some_and(|due| due < now.as_secs() as i64));
        overdue.any(|list| list.concerns(&self.listed().collect::<Vec<_>>()))
    }

    /// Returns a checksum of the certificates that the trusted CAs have revoked, if there are any. It does not depend on
    /// the order of the lists, nor on which issue of a list this member has.
    pub fn revoked_checksum(&self) -> Option<String> {
        let listed = Vec::from_iter(self.listed());
        let lists = self.revocations.lists().filter(|list| list.concerns(&listed));
        let serials: BTreeSet<&[u8]> = lists.flat_map(|list| &list.serials).map(Vec::as_slice).collect();
        (!serials.is_empty()).then(|| hex(&fingerprint(&Vec::from_iter(serials))[..8]))
    }

    /// Returns whether a CA of clients can also issue members' certificates.
    pub fn shares_member_ca(&self) -> bool {
        self.clients.as_ref().zip(self.peers.as_ref()).is_some_and(|(clients, peers)| {
            let is_below = |ca: &Certificate, other: &Certificate| {
                ca.public_key == other.public_key || ca.is_signed_by(other) == Some(true)
            };
            clients.listed.iter().any(|ca| ca.is_ca && peers.listed.iter().any(|other| is_below(ca, other)))
        })
    }

    /// Verifies that a certificate chain is valid at `now`, is not revoked, and is trusted for this kind of
    /// remote end. Does not check the names in the certificate.
    ///
    /// # Errors
    /// The reason why the chain is not trusted.
    pub fn verify(
        &self,
        remote: &Remote,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Rejection> {
        let (leaf, others) = split_chain(chain)?;
        if leaf.is_version_1 && !matches!(remote, Remote::Client) {
            return Err(Rejection::Invalid(format!(
                "{leaf} has X.509 version 1, which only clients may use: issue it with a subject alternative name"
            )));
        }
        let (authorities, usage) = match remote {
            Remote::Client => (self.clients.as_ref(), Usage::Client),
            Remote::Importer(link) => (self.links.get(link), Usage::Client),
            Remote::DialingPeer => (self.peers.as_ref(), Usage::Client),
            Remote::DialedPeer => (self.peers.as_ref(), Usage::Server),
            Remote::Exporter { link, authorities } => match authorities.as_ref().or(self.links.get(link)) {
                None => return self.verify_server(chain, now),
                own => (own, Usage::Server),
            },
        };
        authorities.ok_or(webpki::Error::UnknownIssuer)?.verify(&leaf, others, usage, &self.revocations, now)
    }

    /// Verifies a server's chain against the CAs of both members and clients.
    ///
    /// # Errors
    /// The reason why the chain is not trusted.
    pub fn verify_server(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Rejection> {
        let (leaf, others) = split_chain(chain)?;
        let verdicts = self
            .peers
            .iter()
            .chain(&self.clients)
            .map(|cas| cas.verify(&leaf, others, Usage::Server, &self.revocations, now));
        let best = verdicts
            .min_by_key(|verdict| (verdict.is_err(), matches!(verdict, Err(Rejection::UnknownIssuer(_)))));
        best.ok_or(webpki::Error::UnknownIssuer)?
    }

    /// Verifies a member's chain as its peers do, both when they accept and when they dial.
    ///
    /// # Errors
    /// The reason why peers reject the chain.
    pub fn verify_member(
        &self,
        chain: &[CertificateDer<'_>],
        names: &MemberNames,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        names.check(&split_chain(chain)?.0.names)?;
        self.verify(&Remote::DialingPeer, chain, now)?;
        self.verify(&Remote::DialedPeer, chain, now)
    }

    /// Determines from a certificate chain whether a caller on the gRPC port is an ordinary client, or
    /// another cluster that imports data from this one. If the chain is valid for both, the caller counts as
    /// another cluster, because importing clusters have fewer rights than clients.
    pub fn classify(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Remote {
        // Revocations are left to `verify`, so that a revoked link is not tried as a client.
        let has_issued = |cas: &Authorities| {
            split_chain(chain)
                .and_then(|(leaf, others)| {
                    cas.verify(&leaf, others, Usage::Client, &Revocations::default(), now)
                })
                .is_ok()
        };
        let link = self.links.iter().find(|(_, authorities)| has_issued(authorities));
        link.map_or(Remote::Client, |(link, _)| Remote::Importer(link.clone()))
    }

    /// Returns a warning if a remote end's own certificate is a listed CA. Nothing else distinguishes a client's
    /// certificate from `openssl req -x509` from a root, so it is trusted as both.
    pub fn pinned_ca_warning(&self, leaf: &CertificateDer<'_>) -> Option<String> {
        let ca = self.listed().find(|listed| listed.is_ca && listed.der == *leaf)?;
        Some(format!(
            "{ca} is trusted and has CA:TRUE, so its owner can issue any identity: label it PINNED CERTIFICATE in its BEGIN and END lines in the CA file, or issue it with basicConstraints=CA:FALSE"
        ))
    }

    /// Returns whether any CA file applies to the remote cluster of a link that has no CAs of its own.
    pub fn has_exporter_authorities(&self, link: &str) -> bool {
        self.links.contains_key(link) || self.clients.is_some() || self.peers.is_some()
    }

    /// Returns the names of the CAs of clients, if a file is configured.
    pub fn client_ca_names(&self) -> Option<Vec<DistinguishedName>> {
        self.clients.as_deref().map(Authorities::names)
    }

    /// Returns the names of the CAs of members, if a file is configured.
    pub fn peer_ca_names(&self) -> Option<Vec<DistinguishedName>> {
        self.peers.as_deref().map(Authorities::names)
    }

    /// Returns the names of the CAs of all linked clusters.
    pub fn link_ca_names(&self) -> Vec<DistinguishedName> {
        self.links.values().flat_map(|authorities| authorities.names()).collect()
    }

    fn listed(&self) -> impl Iterator<Item = &Certificate> {
        self.files().flat_map(|(_, listed)| listed)
    }

    fn listed_in(&self, path: &Path) -> &[Certificate] {
        self.by_file.get(path).map_or(&[], |authorities| &authorities.listed)
    }

    /// Returns the readable certificates of a CA file, which are none if it was emptied. Returns `None` if the
    /// file is missing or holds only something else, which is a mistake and not a removal.
    fn read_authorities(
        &mut self,
        files: &TlsFiles,
        path: &Path,
        contents: &Contents,
    ) -> Option<Vec<Certificate>> {
        let bundle =
            files.bundle(path, contents, &mut self.warnings).map_err(|error| self.errors.push(error)).ok()?;
        let is_wrong_file = bundle.damage.is_some() || !bundle.keys.is_empty() || bundle.text_lines > 0;
        let certificates = bundle.trusted.unwrap_or(bundle.certificates);
        self.errors.extend(match bundle.damage {
            Some(damage) => Some(at(path, damage)),
            None if !certificates.is_empty() => None,
            None if is_wrong_file => Some(contents.lacks(path, CERTIFICATE)),
            None => Some(at(path, "is empty or contains no certificate, so it trusts no CA")),
        });
        for listed in &certificates {
            if let Err(rejection) = listed.check_key() {
                self.warnings.push(format!("{}: {rejection}", path.display()));
            } else if !listed.is_ca && listed.is_version_1 && listed.issuer.matches(&listed.subject) {
                self.warnings.push(format!(
                    "{}: {listed} has X.509 version 1, so it is trusted as a client but not as a CA",
                    path.display()
                ));
            }
        }
        (!certificates.is_empty() || !is_wrong_file).then_some(certificates)
    }

    fn add_file(&mut self, files: &TlsFiles, path: &Path, certificates: Vec<Certificate>) {
        let authorities = Arc::new(Authorities::new(certificates));
        let is_for_clients = files.authorities.as_deref() == Some(path);
        let is_for_peers = files.peer_authorities.as_ref().map_or(is_for_clients, |file| file == path);
        if is_for_clients {
            self.clients = Some(authorities.clone());
        }
        if is_for_peers {
            self.peers = Some(authorities.clone());
        }
        if let Some(link) = files.link_name(path) {
            match check_label("link name", link) {
                Err(error) => self.errors.push(at(path, error.detail)),
                Ok(()) if is_for_clients || is_for_peers => self.errors.push(shared_with(path, path)),
                Ok(()) => drop(self.links.insert(link.to_owned(), authorities.clone())),
            }
        }
        self.by_file.insert(path.to_owned(), authorities);
    }

    fn read_revocations(
        &mut self,
        files: &TlsFiles,
        path: &Path,
        contents: &Contents,
        earlier: &Revocations,
    ) {
        const NO_LIST: &str =
            "the file contains no certificate revocation list; to create one, run: quorate tls revoke";
        let lists = match files.bundle(path, contents, &mut self.warnings) {
            Ok(bundle) => {
                let reason = bundle.damage.or_else(|| bundle.lists.is_empty().then(|| NO_LIST.into()));
                self.errors.extend(reason.map(|reason| at(path, reason)));
                bundle.lists
            }
            Err(error) => {
                self.errors.push(error);
                Vec::new()
            }
        };
        let (revocations, remarks) = earlier.updated(lists, &self.listed().collect::<Vec<_>>());
        self.errors.extend(remarks.rejected.into_iter().map(|reason| at(path, reason)));
        self.problems.extend(remarks.retained.into_iter().map(|reason| at(path, reason)));
        self.warnings.extend(remarks.warnings.into_iter().map(|reason| at(path, reason).to_string()));
        for (path, Authorities { listed, .. }) in self.by_file.iter().map(|(path, own)| (path, &**own)) {
            if !listed.is_empty() && listed.iter().all(|listed| revocations.check(listed).is_err()) {
                self.problems.push(at(path, "every certificate in the file is revoked, so it trusts no CA"));
            }
        }
        self.revocations = revocations;
    }
}

fn split_chain<'a, 'b>(
    chain: &'a [CertificateDer<'b>],
) -> Result<(Certificate, &'a [CertificateDer<'b>]), Rejection> {
    let parsed = chain.split_first().and_then(|(leaf, others)| Some((Certificate::parse(leaf)?, others)));
    parsed.ok_or_else(|| webpki::Error::BadDer.into())
}

fn shared_with(link: &Path, other: &Path) -> TlsError {
    at(
        link,
        format!(
            "a link needs a CA of its own, but a CA in this file is also configured in {}",
            other.display()
        ),
    )
}
