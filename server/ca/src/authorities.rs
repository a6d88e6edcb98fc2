//! Verifies a certificate chain against the certificates of one CA file.
//!
//! - A listed CA whose issuer is listed too is an intermediate, so the whole chain above it is validated.
//! - Any other listed CA is a trust anchor. webpki takes anchors on faith, so this module checks them.
//! - Every listed certificate is also pinned: a remote end may present exactly these bytes as its own.
//! - A certificate with the PEM label `PINNED CERTIFICATE` is not a CA, whatever its extensions say.

use std::cell::RefCell;
use std::collections::BTreeSet;

use quorate_core::text::pem::{CERTIFICATE, diagnose};
use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath, anchor_from_trusted_cert};
use x509_parser::oid_registry::OID_PKCS1_SHA1WITHRSA;

use crate::bundle::Bundle;
use crate::certificate::{Certificate, Usage};
use crate::rejection::{OTHER_KEY, Rejection};
use crate::revocation::Revocations;
use crate::uri_constraints::{self, without_uri_constraints};
use crate::version_1::{OverOriginal, Upgraded};

/// How many issuers are examined to explain a rejection. webpki builds no longer path.
const ISSUERS_MAX: usize = 7;

/// The trusted certificates for one kind of remote end. It may be empty.
#[derive(Debug, Default)]
pub struct Authorities {
    pub(crate) listed: Vec<Certificate>,
    anchors: Vec<TrustAnchor<'static>>,
    /// The certificate of each anchor.
    roots: Vec<Certificate>,
    intermediates: Vec<Certificate>,
}

/// A certificate that may be an intermediate CA's.
struct Issuer<'a> {
    original: &'a Certificate,
    /// What webpki gets instead, if that differs.
    copy: Option<Upgraded>,
}

impl<'a> Issuer<'a> {
    fn new(original: &'a Certificate) -> Issuer<'a> {
        Issuer { original, copy: without_uri_constraints(original) }
    }

    fn der(&self) -> &CertificateDer<'static> {
        self.copy.as_ref().map_or(&self.original.der, |copy| &copy.der)
    }
}

impl Authorities {
    pub(crate) fn new(listed: Vec<Certificate>) -> Authorities {
        let mut own = Authorities::default();
        for ca in listed.iter().filter(|certificate| certificate.is_ca) {
            // A CA that webpki cannot validate is still trusted, because the operator has listed it.
            let is_intermediate = listed.iter().any(|issuer| ca.is_signed_by(issuer) == Some(true))
                && EndEntityCert::try_from(&ca.der).is_ok()
                && ca.parsed().signature_algorithm.algorithm != OID_PKCS1_SHA1WITHRSA;
            let copy = without_uri_constraints(ca);
            if is_intermediate {
                own.intermediates.push(ca.clone());
            } else if let Ok(anchor) =
                anchor_from_trusted_cert(copy.as_ref().map_or(&ca.der, |copy| &copy.der))
            {
                own.anchors.push(anchor.to_owned());
                own.roots.push(ca.clone());
            }
        }
        Authorities { listed, ..own }
    }

    /// Trusts the readable certificates in `text`.
    pub fn from_pem(text: &str) -> Authorities {
        Authorities::new(Bundle::parse(text.as_bytes(), "").certificates)
    }

    /// Checks new input for [`Authorities::from_pem`], which is to verify servers.
    ///
    /// # Errors
    /// A part of `text` would be ignored, or none of its certificates is usable.
    pub fn check_pem(text: &str) -> Result<(), String> {
        let Bundle { certificates, keys, lists, damage, .. } = Bundle::parse(text.as_bytes(), "");
        damage.map_or(Ok(()), Err)?;
        if !keys.is_empty() {
            return Err("the file contains a private key: give only certificates".into());
        }
        if !lists.is_empty() {
            return Err("the file contains a revocation list: move that to tls_crl".into());
        }
        let check = |listed: &Certificate| match listed.is_version_1 {
            true => Err(not_a_ca(listed)),
            false => listed.check_key().and_then(|()| listed.check_extended_usage(Usage::Server)),
        };
        match certificates.iter().map(check).reduce(Result::or) {
            Some(verdict) => verdict.map_err(|rejection| rejection.to_string()),
            None => Err(format!("the file {}", diagnose("FILE", text.as_bytes(), CERTIFICATE))),
        }
    }

    /// Returns the issuers to advertise in a handshake. Java sends only a certificate from one of them.
    pub(crate) fn names(&self) -> Vec<DistinguishedName> {
        let name = |listed: &Certificate| match listed.is_ca {
            true => listed.parsed().subject().as_raw().to_vec(),
            false => listed.parsed().issuer().as_raw().to_vec(),
        };
        self.listed.iter().map(name).collect::<BTreeSet<_>>().into_iter().map(Into::into).collect()
    }

    /// Verifies `leaf`, which the remote end has presented together with `others`.
    pub(crate) fn verify(
        &self,
        leaf: &Certificate,
        others: &[CertificateDer<'_>],
        usage: Usage,
        revocations: &Revocations,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        leaf.check_leaf(usage)?;
        leaf.check_time(now)?;
        let presented: Vec<_> = others.iter().filter_map(|der| Certificate::parse(der)).collect();
        let upgraded = Upgraded::of(&leaf.der);
        let end = EndEntityCert::try_from(upgraded.as_ref().map_or(&leaf.der, |upgraded| &upgraded.der))?;
        if !self.listed.iter().any(|listed| listed.der == leaf.der) {
            let issuers: Vec<Issuer<'_>> =
                presented.iter().chain(&self.intermediates).map(Issuer::new).collect();
            let copies: Vec<&Upgraded> =
                issuers.iter().filter_map(|issuer| issuer.copy.as_ref()).chain(&upgraded).collect();
            let supported = crate::crypto_provider().signature_verification_algorithms.all;
            let algorithms: Vec<_> = supported.iter().map(|inner| OverOriginal(*inner, &copies)).collect();
            let algorithms: Vec<&dyn SignatureVerificationAlgorithm> =
                algorithms.iter().map(|one| one as _).collect();
            let candidates: Vec<_> = issuers.iter().map(|issuer| issuer.der().clone()).collect();
            // webpki tries the next path after an error, but cannot carry our reason.
            let rejected = RefCell::new(None);
            let check = |path: &VerifiedPath<'_>| {
                self.check_path(path, leaf, &issuers, usage, revocations, now).map_err(|rejection| {
                    rejected.replace(Some(rejection));
                    webpki::Error::UnknownIssuer
                })
            };
            let purpose = match usage {
                Usage::Client => KeyUsage::client_auth(),
                Usage::Server => KeyUsage::server_auth(),
            };
            end.verify_for_usage(&algorithms, &self.anchors, &candidates, now, purpose, None, Some(&check))
                .map_err(|error| {
                rejected
                    .take()
                    .or_else(|| self.trace(leaf, &presented, now).err())
                    .unwrap_or_else(|| error.into())
            })?;
        }
        revocations.check(leaf)?;
        // A presented certificate may lie above the anchor, and so outside the path.
        presented.iter().try_for_each(|other| revocations.check(other))
    }

    /// Checks what webpki does not: revocation, the CAs' key usage and constraints on URIs, and the anchor's own certificate.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        leaf: &Certificate,
        issuers: &[Issuer<'_>],
        usage: Usage,
        revocations: &Revocations,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        // Check every certificate that webpki may have seen as this one. Otherwise a client could present the copy
        // itself beside the original, and so shed the constraints.
        let originals = path.intermediate_certificates().flat_map(|seen| {
            issuers.iter().filter(move |issuer| signed_part(issuer.der()) == signed_part(&seen.der()))
        });
        for ca in originals.map(|issuer| issuer.original) {
            if !ca.is_ca {
                return Err(not_a_ca(ca));
            }
            uri_constraints::check(ca, leaf)?;
            if let Some(pinned) = self.listed.iter().find(|listed| !listed.is_ca && listed.der == ca.der) {
                return Err(not_a_ca(pinned));
            }
            revocations.check(ca)?;
            revocations.verify_lists_of(ca)?;
        }
        // Compare addresses, because a renewed CA certificate gives an anchor equal to the expired one's.
        let root =
            self.anchors.iter().zip(&self.roots).find(|(anchor, _)| std::ptr::eq(*anchor, path.anchor()));
        let (_, root) = root.ok_or(webpki::Error::UnknownIssuer)?;
        let below = path.intermediate_certificates().filter(|ca| ca.subject() != ca.issuer()).count();
        if root.path_length_max.is_some_and(|max| below > max as usize) {
            return Err(webpki::Error::PathLenConstraintViolated.into());
        }
        uri_constraints::check(root, leaf)?;
        root.check_time(now)?;
        root.check_extended_usage(usage)?;
        revocations.check(root)
    }

    /// Follows a rejected chain by its issuers' names, and fails at the certificate that breaks it. webpki's error
    /// names none, and may be about one that the chain does not need.
    fn trace(&self, leaf: &Certificate, presented: &[Certificate], now: UnixTime) -> Result<(), Rejection> {
        let check = |issuer: &Certificate| match issuer.is_ca {
            true => issuer.check_key().and_then(|()| issuer.check_time(now)),
            false => Err(not_a_ca(issuer)),
        };
        let mut last = leaf;
        for _ in 0..ISSUERS_MAX {
            let named = || {
                self.listed
                    .iter()
                    .chain(presented)
                    .filter(move |ca| *ca != last && ca.subject.name == last.issuer.name)
            };
            let issuers = named().filter(|ca| last.issuer.matches(&ca.subject));
            let is_self_signed = last.issuer.matches(&last.subject);
            let Some(issuer) = issuers.min_by_key(|ca| check(ca).is_err()).filter(|_| !is_self_signed) else {
                return Err(Rejection::UnknownIssuer(match named().next() {
                    _ if is_self_signed => format!("{last} is self-signed, and not in the CA file"),
                    Some(_) => OTHER_KEY.into(),
                    None => format!(
                        "the issuer {:?} is missing; append it to the certificate or, if it is a root, to the CA file",
                        last.parsed().issuer().to_string()
                    ),
                }));
            };
            check(issuer)?;
            if self.roots.contains(issuer) {
                break;
            }
            last = issuer;
        }
        Ok(())
    }
}

fn signed_part(certificate: &[u8]) -> Option<&[u8]> {
    crate::der::fields(certificate)?.first().copied()
}

fn not_a_ca(issuer: &Certificate) -> Rejection {
    if Certificate::parse(&issuer.der).is_some_and(|unlabelled| unlabelled.is_ca) {
        return Rejection::Invalid(format!(
            "{issuer} cannot issue others: it is listed as a PINNED CERTIFICATE"
        ));
    }
    Rejection::Invalid(format!(
        "{issuer} cannot issue others: a CA needs X.509 version 3, basicConstraints=CA:TRUE and the key usage keyCertSign"
    ))
}
