//! TLS for connections to instances, whose certificates are verified by a service's names instead of their addresses.
//!
//! The files are read for every connection, including those that tonic opens by itself after a GOAWAY.

use std::sync::{Arc, Mutex};

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use quorate_core::text::pem::{CERTIFICATE, PRIVATE_KEY};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::ServiceExt;

use super::dialer::{KEEPALIVE, KEEPALIVE_PROBES, Security};
use crate::error::{Error, Result};
use crate::registry::{PeerName, ServiceIdentity, ServiceName};
use crate::sync::locked;
use crate::tls::{TlsFiles, read_pem};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A channel's TLS files.
#[derive(Debug)]
pub(super) struct InstanceTls {
    files: TlsFiles,
    provider: Arc<CryptoProvider>,
    /// The last usable certificate. It is presented while the files do not match, as in the middle of a renewal.
    certificate: Mutex<Option<Arc<CertifiedKey>>>,
}

impl InstanceTls {
    /// Checks the files.
    pub(super) fn new(files: TlsFiles) -> Result<InstanceTls> {
        let tls = InstanceTls {
            files,
            #[allow(
                deprecated,
                reason = "ring lacks post-quantum key exchange, but its alternative needs a far longer build"
            )]
            provider: Arc::new(ring::default_provider()),
            certificate: Mutex::default(),
        };
        tls.roots()?;
        tls.certificate()?;
        Ok(tls)
    }

    /// Returns a connector that accepts only the instances of `service`.
    pub(super) fn connector(
        self: &Arc<Self>,
        service: &ServiceName,
        security: &Security,
    ) -> Result<Connector, String> {
        let identity = match (security, &self.files.server_name) {
            (Security::Identity(identity), _) => identity.clone(),
            (_, Some(name)) => ServiceIdentity::new([name]).map_err(|error| error.detail)?,
            (_, None) => ServiceIdentity::of_host(service),
        };
        let server_name =
            ServerName::try_from(identity.server_name(service)).map_err(|error| error.to_string())?;
        Ok(Connector { tls: self.clone(), identity, server_name })
    }

    fn roots(&self) -> Result<RootCertStore> {
        let mut roots = RootCertStore::empty();
        let Some(path) = &self.files.ca_certificate else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            return Ok(roots);
        };
        roots.add_parsable_certificates(
            CertificateDer::pem_slice_iter(read_pem(path, CERTIFICATE)?.as_bytes()).flatten(),
        );
        match roots.is_empty() {
            true => Err(Error::BadArguments(format!("{}: contains no valid CA certificate", path.display()))),
            false => Ok(roots),
        }
    }

    fn certificate(&self) -> Result<Option<Arc<CertifiedKey>>> {
        let Some((certificate, key)) = &self.files.certificate else { return Ok(None) };
        let load = || {
            let (chain, secret) = (read_pem(certificate, CERTIFICATE)?, read_pem(key, PRIVATE_KEY)?);
            let invalid = |reason: String| {
                Error::BadArguments(format!("{} and {}: {reason}", certificate.display(), key.display()))
            };
            let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).flatten().collect();
            let secret = PrivateKeyDer::from_pem_slice(secret.as_bytes())
                .map_err(|error| invalid(error.to_string()))?;
            CertifiedKey::from_der(chain, secret, &self.provider)
                .map_err(|error| invalid(crate::tls::describe(&error)))
        };
        let loaded = load();
        let mut last = locked(&self.certificate);
        match loaded {
            Ok(pair) => *last = Some(Arc::new(pair)),
            Err(error) if last.is_none() => return Err(error),
            Err(error) => {
                tracing::warn!(%error, "failed to reload the client certificate; keeping the previous one")
            }
        }
        Ok(last.clone())
    }
}

/// Opens TLS connections to the instances of one service.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    tls: Arc<InstanceTls>,
    identity: ServiceIdentity,
    server_name: ServerName<'static>,
}

impl Connector {
    pub(super) async fn connect(self, uri: Uri) -> Result<TokioIo<TlsStream<TcpStream>>, BoxError> {
        let provider = self.tls.provider.clone();
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Verifier { roots: self.tls.roots()?, identity: self.identity, algorithms };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match self.tls.certificate()? {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE));
        tcp.set_keepalive_interval(Some(KEEPALIVE / KEEPALIVE_PROBES));
        tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
        let stream = tcp.oneshot(uri).await?.into_inner();
        Ok(TokioIo::new(TlsConnector::from(Arc::new(config)).connect(self.server_name, stream).await?))
    }
}

/// Accepts a certificate that a trusted CA has issued for one of the identity's names.
#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    identity: ServiceIdentity,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)?;
        let certificate = webpki::EndEntityCert::try_from(leaf).map_err(|_| CertificateError::BadEncoding)?;
        let is_proven = |name: &PeerName| match name.is_spiffe_id() {
            true => certificate.valid_uri_names().any(|uri| uri == name.as_str()),
            false => ServerName::try_from(name.as_str())
                .is_ok_and(|name| verify_server_name(&parsed, &name).is_ok()),
        };
        if self.identity.names().iter().any(is_proven) {
            return Ok(ServerCertVerified::assertion());
        }
        let presented: Vec<&str> =
            certificate.valid_uri_names().chain(certificate.valid_dns_names()).collect();
        let expected: Vec<&str> = self.identity.names().iter().map(PeerName::as_str).collect();
        let reason = format!(
            "the instance's certificate names {presented:?}, but the service requires one of {expected:?}"
        );
        Err(rustls::Error::General(reason))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
