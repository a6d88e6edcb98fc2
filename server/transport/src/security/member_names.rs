//! Verifies that a certificate belongs to a member of this cluster.
//!
//! The CA's signature is not enough, because the CA also signs client certificates. By default a member's
//! certificate must contain `spiffe://TRUST-DOMAIN/quorate/CLUSTER/member/ID`. `tls_peer_names` configures
//! other names.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::names::Names;

/// The name patterns that identify members' certificates. `*` matches within one segment: between slashes in
/// a URI, or between dots in a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberNames(Vec<String>);

impl MemberNames {
    /// Returns the default pattern for the members of cluster `name`.
    pub fn of_cluster(name: &str) -> MemberNames {
        MemberNames(vec![format!("spiffe://*/quorate/{name}/member/*")])
    }

    /// Parses a comma-separated list of patterns.
    ///
    /// # Errors
    /// A pattern is empty or consists only of wildcards.
    pub fn parse(text: &str) -> Result<MemberNames, String> {
        let patterns: Vec<String> = text.split(',').map(|part| part.trim().to_owned()).collect();
        match patterns.iter().find(|pattern| pattern.trim_matches(['*', '.', '/']).is_empty()) {
            Some(pattern) => Err(format!(
                "{pattern:?} would accept any certificate; use a pattern that matches only members, such as *.quorate.svc or spiffe://example.org/quorate/*"
            )),
            None => Ok(MemberNames(patterns)),
        }
    }

    fn check(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let names = Names::of(certificate).unwrap_or_default();
        let is_known = |name: &String, between| self.0.iter().any(|pattern| matches(pattern, name, between));
        let uris = names.uris.iter().any(|uri| is_known(uri, '/'));
        if uris || names.hosts.iter().any(|host| !host.contains('*') && is_known(host, '.')) {
            return Ok(());
        }
        let shown = [&names.uris[..], &names.hosts].concat().join(", ");
        Err(Error::General(format!(
            "the certificate does not belong to a member of this cluster: it names {:?}, but members must match {}",
            if shown.is_empty() { "(none)" } else { &shown },
            self.0.join(", ")
        )))
    }
}

/// Matches `name` against `pattern`, segment by segment.
fn matches(pattern: &str, name: &str, between: char) -> bool {
    let (mut patterns, mut parts) = (pattern.split(between), name.split(between));
    loop {
        match (patterns.next(), parts.next()) {
            (None, None) => return true,
            (Some(pattern), Some(part)) if part_matches(pattern, part) => {}
            _ => return false,
        }
    }
}

fn part_matches(pattern: &str, part: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern.eq_ignore_ascii_case(part),
        Some((first, last)) => {
            part.len() > first.len() + last.len() && part.starts_with(first) && part.ends_with(last)
        }
    }
}

/// A client certificate verifier that accepts only members.
#[derive(Debug)]
pub(super) struct MemberClientVerifier {
    pub names: MemberNames,
    /// Verifies the certificate chain.
    pub chain: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for MemberClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chain.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.chain.verify_client_cert(own, others, now)?;
        self.names.check(own)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// A server certificate verifier that accepts only members. It matches the certificate against the member
/// name patterns instead of the dialed address, because members' addresses can change.
#[derive(Debug)]
pub(super) struct MemberServerVerifier {
    pub names: MemberNames,
    pub authorities: Arc<RootCertStore>,
    pub provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for MemberServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _address: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let algorithms = self.provider.signature_verification_algorithms.all;
        let parsed = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.authorities, others, now, algorithms)?;
        self.names.check(own)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_within_one_segment() {
        let own = MemberNames::of_cluster("prod").0.remove(0);
        for (pattern, name, between, expected) in [
            (own.as_str(), "spiffe://example.org/quorate/prod/member/1", '/', true),
            (&own, "spiffe://example.org/quorate/staging/member/1", '/', false),
            (&own, "spiffe://example.org/quorate/prod/member/1/x", '/', false),
            (&own, "spiffe://example.org/quorate/prod/member/", '/', false),
            (&own, "spiffe://example.org/x/quorate/prod/member/1", '/', false),
            ("*.quorate.svc", "a.quorate.svc", '.', true),
            ("*.quorate.svc", "a.b.quorate.svc", '.', false),
            ("quorate-*.example.org", "quorate-2.Example.org", '.', true),
            ("quorate-*.example.org", "quorate-.example.org", '.', false),
        ] {
            assert_eq!(matches(pattern, name, between), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn pattern_that_matches_everything_is_rejected() {
        for text in ["*", "", "a,*", "*.*"] {
            MemberNames::parse(text).expect_err(text);
        }
        MemberNames::parse("*.quorate.svc, quorate-0").expect("both patterns are valid");
    }
}
