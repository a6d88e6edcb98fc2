//! Checks certificates against certificate revocation lists (RFC 5280, section 5).
//!
//! - A list stays in force until a newer list of the same CA replaces it, even if it is overdue or has
//!   disappeared from the file. A certificate whose CA has no list is not revoked.
//! - A list's signature is verified when it is loaded. If its CA is an intermediate that only remote ends
//!   present, it is verified in their handshakes.
//!
//! webpki's own check is not used: it consults only the first list with a matching issuer name, and so fails
//! when two CAs share a name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use x509_parser::error::X509Error;
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{self as oid, Oid};
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::ReasonCode;

use crate::bundle::Bundle;
use crate::certificate::{Certificate, KeyName};
use crate::rejection::{Rejection, SUPPORTED_SIGNATURES};

/// The signature algorithms that x509-parser can verify.
const ALGORITHMS: [Oid<'static>; 8] = [
    oid::OID_PKCS1_SHA1WITHRSA,
    oid::OID_PKCS1_SHA256WITHRSA,
    oid::OID_PKCS1_SHA384WITHRSA,
    oid::OID_PKCS1_SHA512WITHRSA,
    oid::OID_PKCS1_RSASSAPSS,
    oid::OID_SIG_ECDSA_WITH_SHA256,
    oid::OID_SIG_ECDSA_WITH_SHA384,
    oid::OID_SIG_ED25519,
];
/// The maximum number of CA keys for which a list caches whether they have signed it.
const VERDICTS_MAX: usize = 64;

/// The revocation lists in force.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    lists: Vec<Arc<List>>,
    /// The listed certificates that lie below a revoked CA, as DER, each with a description of that CA.
    orphans: BTreeMap<Vec<u8>, String>,
}

/// One revocation list.
#[derive(Debug)]
pub struct List {
    /// The issuer's distinguished name.
    pub issuer_name: String,
    /// The serial numbers of the revoked certificates.
    pub serials: BTreeSet<Vec<u8>>,
    /// When the list is due for an update, in seconds since the Unix epoch.
    pub next_update: Option<i64>,
    der: Vec<u8>,
    issuer: KeyName,
    /// The CA whose signature was verified when the list was loaded.
    signer: Option<Certificate>,
    number: Option<BigUint>,
    issued: i64,
    /// The issuing distribution point, by which a CA partitions its lists.
    scope: Option<Vec<u8>>,
    is_delta: bool,
    /// Whether each public key has signed the list. Verifying hashes the whole list, too much for each handshake.
    verdicts: Mutex<BTreeMap<Vec<u8>, bool>>,
}

/// What an operator should know about a new set of lists.
#[derive(Debug, Default)]
pub(crate) struct Remarks {
    /// The lists that are not in force, each with the reason.
    pub rejected: Vec<String>,
    /// The earlier lists that stay in force although the file lacks them.
    pub retained: Vec<String>,
    pub warnings: Vec<String>,
}

impl Revocations {
    /// Returns the lists in force.
    pub fn lists(&self) -> impl Iterator<Item = &List> {
        self.lists.iter().map(AsRef::as_ref)
    }

    /// Encodes the lists that revoke anything, each followed by its CA if that is known, as DER.
    pub fn encode(&self) -> Vec<u8> {
        let lists = self.lists().filter(|list| !list.serials.is_empty());
        let parts = lists.flat_map(|list| [&list.der[..], list.signer.as_ref().map_or(&[], |ca| &ca.der)]);
        parts.collect::<Vec<_>>().concat()
    }

    /// Decodes the result of [`Revocations::encode`].
    ///
    /// # Errors
    /// A description of the damage.
    pub fn decode(bytes: &[u8]) -> Result<Revocations, String> {
        let Bundle { certificates, lists, damage, .. } = Bundle::parse(bytes, "");
        let with_signer = |list: List| {
            let signer = certificates.iter().find(|ca| list.is_signed_by(ca)).cloned();
            Arc::new(List { signer, ..list })
        };
        damage.map_or(Ok(()), Err)?;
        Ok(Revocations { lists: lists.into_iter().map(with_signer).collect(), ..Revocations::default() })
    }

    /// Returns the revocations in force once the file contains `lists`. `listed` holds the certificates of all
    /// CA files.
    pub(crate) fn updated(&self, lists: Vec<List>, listed: &[&Certificate]) -> (Revocations, Remarks) {
        let (mut next, mut remarks) = (Revocations::default(), Remarks::default());
        for mut list in lists {
            let name = format!("the revocation list of {:?}", list.issuer_name);
            let former = self.lists().filter_map(|earlier| earlier.signer.as_ref());
            list.signer = listed.iter().copied().chain(former).find(|ca| list.is_signed_by(ca)).cloned();
            if let Err(reason) = list.check(listed) {
                remarks.rejected.push(format!("{name} {reason}"));
                continue;
            }
            if list.signer.is_none() {
                remarks.warnings.push(format!("{name} is from a CA in no CA file, and is verified only when a certificate chain includes that CA"));
            }
            next.lists.push(Arc::new(list));
        }
        let current = next.lists.clone();
        for earlier in &self.lists {
            let same_ca = || current.iter().filter(|list| list.has_ca_of(earlier));
            let is_kept = |serial| same_ca().any(|list| list.serials.contains(serial));
            let (lost, name) =
                (earlier.serials.iter().filter(|serial| !is_kept(*serial)).count(), &earlier.issuer_name);
            if lost == 0 {
                continue;
            }
            if same_ca().any(|list| list.supersedes(earlier)) {
                remarks.warnings.push(format!("a newer list of {name:?} ends {lost} of its revocations"));
                continue;
            }
            next.lists.push(earlier.clone());
            if earlier.concerns(listed) {
                remarks.retained.push(format!(
                    "the file lacks {lost} of the revocations by {name:?}, which stay in force on this member; put that CA's newest list into the file"
                ));
            }
        }
        next.find_orphans(listed);
        (next, remarks)
    }

    /// Rejects a certificate that a list names, or a listed certificate below one that a list names.
    ///
    /// # Errors
    /// [`Rejection::Revoked`].
    pub fn check(&self, certificate: &Certificate) -> Result<(), Rejection> {
        self.revoked_in(certificate).map_or(Ok(()), |revoked| Err(Rejection::Revoked(revoked)))
    }

    /// Rejects an intermediate CA that has signed none of the lists in its name. They may omit revocations.
    pub(crate) fn verify_lists_of(&self, ca: &Certificate) -> Result<(), Rejection> {
        let named = || self.lists().filter(|list| list.issuer.matches(&ca.subject));
        match named().any(|list| list.signer.is_none()) && !named().any(|list| list.is_signed_by(ca)) {
            true => Err(Rejection::Invalid(format!(
                "the revocation list in the name of {ca} is not signed by that CA"
            ))),
            false => Ok(()),
        }
    }

    fn revoked_in(&self, certificate: &Certificate) -> Option<String> {
        match self.lists().any(|list| list.names(certificate)) {
            true => Some(certificate.to_string()),
            false => self.orphans.get(&*certificate.der).cloned(),
        }
    }

    /// Finds the listed certificates whose listed issuers are all revoked. Path validation alone would miss a
    /// pinned certificate, and an anchor whose issuer is in another CA file.
    fn find_orphans(&mut self, listed: &[&Certificate]) {
        let cas: Vec<_> = listed.iter().copied().filter(|listed| listed.is_ca).collect();
        let mut revoked: Vec<_> = cas.iter().filter_map(|ca| Some((*ca, self.revoked_in(ca)?))).collect();
        while let Some((ca, cause)) = revoked.pop() {
            for below in listed.iter().filter(|below| below.is_signed_by(ca) != Some(false)) {
                let mut issuers = cas.iter().filter(|issuer| below.is_signed_by(issuer) != Some(false));
                if self.revoked_in(below).is_none() && issuers.all(|issuer| self.revoked_in(issuer).is_some())
                {
                    self.orphans.insert(below.der.to_vec(), cause.clone());
                    revoked.push((below, cause.clone()));
                }
            }
        }
    }
}

impl List {
    /// Parses a list. Returns `None` if it is malformed or followed by other bytes.
    pub(crate) fn parse(der: &[u8]) -> Option<List> {
        let (_, parsed) =
            CertificateRevocationList::from_der(der).ok().filter(|(rest, _)| rest.is_empty())?;
        let extension = |oid| parsed.tbs_cert_list.find_extension(&oid).map(|found| found.value.to_vec());
        let revoked = parsed.iter_revoked_certificates().filter(|entry| {
            entry.reason_code().is_none_or(|(_, reason)| reason != ReasonCode::RemoveFromCRL)
        });
        Some(List {
            issuer_name: parsed.issuer().to_string(),
            serials: revoked.map(|entry| entry.serial().to_bytes_be()).collect(),
            next_update: parsed.next_update().map(|time| time.timestamp()),
            der: der.to_vec(),
            issuer: KeyName::of_issuer(parsed.issuer().as_raw(), parsed.extensions()),
            signer: None,
            number: parsed.crl_number().cloned(),
            issued: parsed.last_update().timestamp(),
            scope: extension(oid::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT),
            is_delta: extension(oid::OID_X509_EXT_DELTA_CRL_INDICATOR).is_some(),
            verdicts: Mutex::default(),
        })
    }

    /// Returns whether the list revokes `certificate`.
    pub(crate) fn names(&self, certificate: &Certificate) -> bool {
        // Without key identifiers, only the signature distinguishes CAs of one name.
        let has_issued = |ca: &Certificate| {
            ca.public_key == certificate.public_key || certificate.is_signed_by(ca) != Some(false)
        };
        self.serials.contains(&certificate.serial)
            && self.issuer.matches(&certificate.issuer)
            && self.signer.as_ref().is_none_or(has_issued)
    }

    /// Checks that the list can be enforced.
    fn check(&self, listed: &[&Certificate]) -> Result<(), String> {
        let parsed = self.parsed();
        let named =
            listed.iter().find(|ca| self.signer.is_none() && ca.is_ca && self.issuer.matches(&ca.subject));
        let failure = named.and_then(|ca| parsed.verify_signature(ca.parsed().public_key()).err());
        if failure == Some(X509Error::SignatureUnsupportedAlgorithm)
            || !ALGORITHMS.contains(&parsed.signature_algorithm.algorithm)
        {
            return Err(format!("has an unsupported signature: {SUPPORTED_SIGNATURES}"));
        }
        if failure.is_some() {
            return Err("is damaged, or not signed by that CA".into());
        }
        let of_entries = parsed.iter_revoked_certificates().flat_map(|entry| entry.extensions());
        let known = [
            oid::OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
            oid::OID_X509_EXT_DELTA_CRL_INDICATOR,
            oid::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
            oid::OID_X509_EXT_CRL_NUMBER,
            oid::OID_X509_EXT_REASON_CODE,
        ];
        match parsed
            .extensions()
            .iter()
            .chain(of_entries)
            .find(|one| one.critical && !known.contains(&one.oid))
        {
            Some(unknown) => Err(format!(
                "has the unsupported critical extension {}: issue a direct list without it",
                unknown.oid
            )),
            None => Ok(()),
        }
    }

    pub(crate) fn is_signed_by(&self, ca: &Certificate) -> bool {
        if !ca.is_ca || !self.issuer.matches(&ca.subject) {
            return false;
        }
        let mut verdicts = self.verdicts.lock();
        if verdicts.len() >= VERDICTS_MAX {
            verdicts.clear();
        }
        let verify = || self.parsed().verify_signature(ca.parsed().public_key()).is_ok();
        *verdicts.entry(ca.public_key.clone()).or_insert_with(verify)
    }

    fn has_ca_of(&self, earlier: &List) -> bool {
        self.issuer.matches(&earlier.issuer) && earlier.signer.as_ref().is_none_or(|ca| self.is_signed_by(ca))
    }

    /// Returns whether this list is a later edition of `earlier`, a list of the same CA.
    fn supersedes(&self, earlier: &List) -> bool {
        let is_newer = match self.number.as_ref().zip(earlier.number.as_ref()) {
            Some((own, other)) => own > other && self.issued >= earlier.issued,
            None => self.issued > earlier.issued,
        };
        is_newer && self.scope == earlier.scope && (earlier.is_delta || !self.is_delta)
    }

    /// Returns whether the list's CA may still be part of a trusted chain. It is not after a CA rotation.
    pub(crate) fn concerns(&self, listed: &[&Certificate]) -> bool {
        self.signer.as_ref().is_none_or(|ca| {
            listed.iter().any(|other| {
                other.public_key == ca.public_key
                    || other.is_signed_by(ca) != Some(false)
                    || ca.is_signed_by(other) != Some(false)
            })
        })
    }

    pub(crate) fn parsed(&self) -> CertificateRevocationList<'_> {
        CertificateRevocationList::from_der(&self.der).expect("these bytes have been parsed before").1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CertificateAuthority, Owner, Pair};

    fn parsed(pair: &Pair) -> Certificate {
        Bundle::parse(pair.certificate.as_bytes(), "").certificates.remove(0)
    }

    fn lists(text: &str) -> Vec<List> {
        Bundle::parse(text.as_bytes(), "").lists
    }

    #[test]
    fn lists_of_two_cas_with_one_name_both_apply() {
        let (mut text, mut authorities, mut certificates) = (String::new(), Vec::new(), Vec::new());
        for _ in 0..2 {
            let (ca, own) = CertificateAuthority::create("same name", 1).expect("a CA");
            let issue = || ca.issue(&Owner::Client("web".into()), 1).expect("a certificate");
            let (first, second, kept) = (issue(), issue(), issue());
            let list = ca.revoke(None, &[&first.certificate], 1).expect("a list");
            text += &ca.revoke(Some(&list), &[&second.certificate], 1).expect("a longer list");
            authorities.push(parsed(&own));
            certificates.extend([(first, true), (second, true), (kept, false)]);
        }
        let (revocations, _) =
            Revocations::default().updated(lists(&text), &[&authorities[0], &authorities[1]]);
        for (certificate, is_revoked) in certificates {
            assert_eq!(revocations.check(&parsed(&certificate)).is_err(), is_revoked);
        }
    }

    #[test]
    fn only_a_newer_list_ends_a_revocation() {
        let (ca, own) = CertificateAuthority::create("tests", 1).expect("a CA");
        let (own, web) = (parsed(&own), ca.issue(&Owner::Client("web".into()), 1).expect("a certificate"));
        let first = ca.revoke(None, &[&web.certificate], 1).expect("a list");
        let restarted = ca.revoke(None, &[], 1).expect("a list with the same number");
        let newer = ca.revoke(Some(&restarted), &[], 1).expect("a list with a higher number");
        let (active, _) = Revocations::default().updated(lists(&first), &[&own]);
        let active = Revocations::decode(&active.encode()).expect("intact");
        for (text, stays) in [("", true), (&restarted, true), (&newer, false)] {
            let (next, remarks) = active.updated(lists(text), &[&own]);
            assert_eq!(next.check(&parsed(&web)).is_err(), stays);
            assert_eq!((remarks.retained.len(), remarks.warnings.len()), if stays { (1, 0) } else { (0, 1) });
        }
        assert!(active.updated(Vec::new(), &[]).1.retained.is_empty(), "a removed CA needs no list");
    }
}
