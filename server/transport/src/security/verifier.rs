//! Verifies the remote end's certificate during TLS handshakes: its chain against [`Trust`] and, for a
//! member, its names.

use std::sync::Arc;

use quorate_ca::version_1::Upgraded;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::member_names::MemberNames;
use super::names::Names;
use super::trust::{Remote, Trust};

/// Verifies the certificate of a connection's remote end.
#[derive(Debug)]
pub(super) struct Verifier {
    trust: Arc<Trust>,
    remote: Remote,
    algorithms: WebPkiSupportedAlgorithms,
    /// The name patterns that the certificate must match if the remote end is a member. They are checked
    /// instead of the usual TLS host name, because members' addresses can change.
    pub member_names: Option<MemberNames>,
    /// Whether to also accept the certificates of other clusters that import data from this one.
    pub accepts_links: bool,
    /// Whether clients may connect without a certificate.
    pub is_optional: bool,
    /// The CA names that the handshake advertises to clients, so that they can choose a certificate.
    pub ca_names: Vec<DistinguishedName>,
}

impl Verifier {
    /// Creates a verifier that requires a certificate from a CA that is trusted for `remote`, the expected
    /// kind of remote end.
    pub fn new(trust: &Arc<Trust>, remote: Remote) -> Verifier {
        Verifier {
            trust: trust.clone(),
            remote,
            algorithms: crate::crypto_provider().signature_verification_algorithms,
            member_names: None,
            accepts_links: false,
            is_optional: false,
            ca_names: Vec::new(),
        }
    }

    /// Verifies a chain, and the names in it if it must belong to a member.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        let remote = if self.accepts_links { self.trust.classify(chain, now) } else { self.remote.clone() };
        self.trust.verify(&remote, chain, now)?;
        if let Some((names, own)) = self.member_names.as_ref().zip(chain.first()) {
            names.check(&Names::of(own).unwrap_or_default())?;
        }
        Ok(())
    }
}

fn chain<'a>(own: &'a CertificateDer<'_>, others: &'a [CertificateDer<'_>]) -> Vec<CertificateDer<'a>> {
    let others = others.iter().map(AsRef::as_ref);
    std::iter::once(own.as_ref()).chain(others).map(CertificateDer::from).collect()
}

/// Returns a client's certificate in a form from which rustls can take the public key.
fn as_version_3<'a>(certificate: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    Upgraded::of(certificate).map_or_else(|| certificate.as_ref().into(), |upgraded| upgraded.der)
}

/// Describes a failed handshake. rustls shows a verifier's own reason only in its debug form.
pub(super) fn describe(error: &std::io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(rustls::CertificateError::Other(reason))) => reason.to_string(),
        Some(Error::NoCertificatesPresented) => {
            format!(
                "{error}; if it has one, `quorate tls check` shows whether its key and issuer are accepted"
            )
        }
        _ => error.to_string(),
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.ca_names
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(&chain(own, others), now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &as_version_3(certificate), signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &as_version_3(certificate), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(&chain(own, others), now)?;
        if self.member_names.is_none() {
            verify_server_name(&ParsedCertificate::try_from(own)?, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
