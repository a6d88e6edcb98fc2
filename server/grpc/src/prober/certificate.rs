//! The client certificate that health checks present to instances that ask for one.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_transport::security::files::{TlsError, TlsFiles, at};
use quorate_transport::security::key_pair::{KeyPair, parse_chain};
use quorate_transport::security::member_names::MemberNames;
use quorate_transport::security::names::Names;
use rustls::sign::CertifiedKey;

/// The files of the certificate for health checks, and what it must differ from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckCertificateFiles {
    /// The certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// The member's own files, if it uses TLS.
    pub member_files: Option<TlsFiles>,
    /// The names that identify a member.
    pub member_names: MemberNames,
}

impl CheckCertificateFiles {
    /// Reads the certificate and its key.
    ///
    /// # Errors
    /// A file is invalid, or the certificate would let a check act as a member.
    pub fn load(&self) -> Result<Arc<CertifiedKey>, TlsError> {
        let files =
            TlsFiles { certificate: self.certificate.clone(), key: self.key.clone(), ..TlsFiles::default() };
        let pair = KeyPair::parse(&files, &files.read(), &mut Vec::new())?;
        if self.is_members(&pair.leaf().names) {
            let reason = "this certificate identifies a member, and any client that may register an instance could \
                          use it; give health checks their own, such as one from `quorate tls create-cert client`";
            return Err(at(&self.certificate, reason));
        }
        Ok(pair.certified)
    }

    fn is_members(&self, names: &Names) -> bool {
        // With a CA of their own, members need no particular name.
        let has_patterns = self.member_names.check(&Names::default()).is_err();
        let own = self.member_files.iter().flat_map(|files| [files.clone(), files.for_peers()]);
        let mut own = own.filter_map(|files| parse_chain(&files, &files.read(), &mut Vec::new()).ok());
        // These names are what ACLs and roles identify a caller by.
        let is_same = |other: &Names| {
            let has_subject = names.subject.as_ref().is_some_and(|subject| !subject.is_empty());
            has_subject && other.subject == names.subject
                || other.uris.iter().any(|uri| names.uris.contains(uri))
        };
        has_patterns && self.member_names.check(names).is_ok() || own.any(|chain| is_same(&chain[0].names))
    }
}
