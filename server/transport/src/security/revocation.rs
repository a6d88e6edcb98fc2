//! Checks certificates against certificate revocation lists (RFC 5280, section 5).
//!
//! This module matches lists to CAs by key identifier as well as by name. Two CAs often share a name, for
//! example during a CA rotation, or when two clusters both use the default name. rustls's own check would
//! fail in that case: it consults only the first list with a matching issuer name, and rejects the
//! certificate if another CA signed that list.
//!
//! A certificate whose CA has no list is not revoked. A list that is overdue for an update stays in force.

use std::collections::BTreeSet;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

/// The first byte of a DER document.
const DER_SEQUENCE: u8 = 0x30;

/// The certificates that a set of certificate revocation lists (CRLs) has revoked.
#[derive(Debug, Default)]
pub struct Revocations {
    lists: Vec<List>,
    /// The earliest time at which a list is due for an update, in seconds since the Unix epoch.
    pub next_update: Option<i64>,
}

#[derive(Debug)]
struct List {
    /// The issuer's name, as DER.
    issuer: Vec<u8>,
    key_id: Option<Vec<u8>>,
    serials: BTreeSet<Vec<u8>>,
}

impl Revocations {
    /// Parses one revocation list in DER format, or any number in PEM format.
    ///
    /// A list's signature is verified only if the list was issued by one of `authorities` and uses a
    /// supported algorithm. Lists from other issuers are accepted without verification, because they may come
    /// from intermediate CAs.
    ///
    /// # Errors
    /// Fails if the contents are not revocation lists, or if a signature is wrong.
    pub fn parse(contents: &[u8], authorities: &[CertificateDer<'_>]) -> Result<Revocations, String> {
        let encoded = match contents.first() {
            Some(&DER_SEQUENCE) => vec![CertificateRevocationListDer::from(contents.to_vec())],
            _ => CertificateRevocationListDer::pem_slice_iter(contents)
                .collect::<Result<_, _>>()
                .map_err(|error| format!("the revocation list is a damaged PEM file: {error}"))?,
        };
        if encoded.is_empty() {
            return Err(
                "the file contains no certificate revocation list; to create one, run: quorate tls revoke"
                    .into(),
            );
        }
        let authorities: Vec<_> =
            authorities.iter().filter_map(|ca| X509Certificate::from_der(ca).ok()).collect();
        let mut revocations = Revocations::default();
        for der in &encoded {
            let (_, parsed) = CertificateRevocationList::from_der(der)
                .map_err(|error| format!("the file is not a certificate revocation list: {error}"))?;
            let list = List {
                issuer: parsed.issuer().as_raw().to_vec(),
                key_id: authority_key_id(parsed.extensions()).map(<[u8]>::to_vec),
                serials: parsed.iter_revoked_certificates().map(|one| one.serial().to_bytes_be()).collect(),
            };
            let is_issuer =
                |ca: &&X509Certificate<'_>| list.is_from(ca.subject().as_raw(), subject_key_id(ca));
            let issuers: Vec<_> = authorities.iter().map(|(_, ca)| ca).filter(is_issuer).collect();
            let has_signed = |ca: &&X509Certificate<'_>| {
                matches!(
                    parsed.verify_signature(ca.public_key()),
                    Ok(()) | Err(X509Error::SignatureUnsupportedAlgorithm)
                )
            };
            if !issuers.is_empty() && !issuers.iter().any(has_signed) {
                return Err(format!(
                    "the revocation list names {} as its issuer, but is not signed by that CA",
                    parsed.issuer()
                ));
            }
            let due = parsed.next_update().map(|time| time.timestamp());
            revocations.next_update = revocations.next_update.into_iter().chain(due).min();
            revocations.lists.push(list);
        }
        Ok(revocations)
    }

    /// Returns whether a list names this certificate. A certificate that cannot be parsed counts as revoked if
    /// there is any list.
    pub fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        if self.lists.is_empty() {
            return false;
        }
        let Ok((_, certificate)) = X509Certificate::from_der(certificate) else { return true };
        let (serial, key_id) = (certificate.serial.to_bytes_be(), authority_key_id(certificate.extensions()));
        self.lists
            .iter()
            .any(|list| list.is_from(certificate.issuer().as_raw(), key_id) && list.serials.contains(&serial))
    }
}

impl List {
    /// Returns whether the CA with this name and key identifier has issued the list. Key identifiers are
    /// optional, and are compared only if both are known.
    fn is_from(&self, name: &[u8], key_id: Option<&[u8]>) -> bool {
        self.issuer == name && self.key_id.as_deref().zip(key_id).is_none_or(|(own, other)| own == other)
    }
}

fn authority_key_id<'a>(extensions: &[X509Extension<'a>]) -> Option<&'a [u8]> {
    extensions.iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => {
            authority.key_identifier.as_ref().map(|id| id.0)
        }
        _ => None,
    })
}

fn subject_key_id<'a>(certificate: &X509Certificate<'a>) -> Option<&'a [u8]> {
    certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use quorate_ca::{CertificateAuthority, Owner, Pair};

    use super::*;

    fn der(pair: &Pair) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(pair.certificate.as_bytes()).expect("a certificate")
    }

    #[test]
    fn lists_of_two_cas_with_one_name_both_apply() {
        let (mut lists, mut authorities, mut certificates) = (String::new(), Vec::new(), Vec::new());
        for _ in 0..2 {
            let (ca, own) = CertificateAuthority::create("same name", 1).expect("a CA");
            let issue = || ca.issue(&Owner::Client("web".into()), 1).expect("a certificate");
            let (first, second, kept) = (issue(), issue(), issue());
            let list = ca.revoke(None, &[&first.certificate], 1).expect("a list");
            lists += &ca.revoke(Some(&list), &[&second.certificate], 1).expect("a longer list");
            authorities.push(der(&own));
            certificates.extend([(der(&first), true), (der(&second), true), (der(&kept), false)]);
        }
        let revocations = Revocations::parse(lists.as_bytes(), &authorities).expect("two lists");
        for (certificate, is_revoked) in certificates {
            assert_eq!(revocations.contains(&certificate), is_revoked);
        }
    }

    #[test]
    fn empty_and_altered_lists_are_rejected() {
        let (ca, own) = CertificateAuthority::create("tests", 1).expect("a CA");
        let list = ca.revoke(None, &[], 1).expect("a list");
        let mut list = CertificateRevocationListDer::from_pem_slice(list.as_bytes()).expect("PEM").to_vec();
        Revocations::parse(&list, &[der(&own)]).expect("DER is accepted");
        *list.last_mut().expect("a signature") ^= 1;
        for (contents, problem) in
            [(&list[..], "not signed"), (b"", "contains no"), (&list[..40], "is not a")]
        {
            let error = Revocations::parse(contents, &[der(&own)]).expect_err(problem);
            assert!(error.contains(problem), "{error}");
        }
    }
}
