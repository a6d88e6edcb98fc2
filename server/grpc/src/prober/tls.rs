//! TLS for health checks. A check never presents the member's own certificate, because any client that may
//! register an instance could then make requests with the member's identity. Checks have a
//! [certificate of their own](super::certificate).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_core::registry::ProbeTls;
use quorate_runtime::open_files::is_shortage;
use quorate_transport::security::files::{TlsError, at};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::certificate::CheckCertificateFiles;
use super::reloaded::Reloaded;

/// Performs the TLS handshakes of health checks.
#[derive(Debug, Default)]
pub(super) struct TlsDialer {
    /// The operating system's CA certificates, loaded on first use.
    system_roots: OnceCell<Arc<RootCertStore>>,
    shared_roots: Option<Reloaded<PathBuf, SharedRoots>>,
    certificate: Option<Reloaded<CheckCertificateFiles, CertifiedKey>>,
}

/// The CAs of `check_tls_ca`.
#[derive(Debug)]
struct SharedRoots {
    alone: RootCertStore,
    with_system: Arc<RootCertStore>,
}

impl TlsDialer {
    pub(super) fn new(certificate: Option<CheckCertificateFiles>, ca: Option<PathBuf>) -> TlsDialer {
        TlsDialer {
            system_roots: OnceCell::new(),
            shared_roots: ca.map(|path| Reloaded::new("CA file", path)),
            certificate: certificate.map(|files| Reloaded::new("certificate", files)),
        }
    }

    /// Performs the client's TLS handshake on `stream`. The server name is `settings.server_name`, or `host`
    /// if that is empty.
    pub(super) async fn connect(
        &self,
        stream: TcpStream,
        settings: &ProbeTls,
        host: &str,
        alpn: &[u8],
    ) -> Result<TlsStream<TcpStream>, String> {
        let name = if settings.server_name.is_empty() { host } else { &settings.server_name };
        let name = ServerName::try_from(name.to_owned())
            .map_err(|error| format!("invalid TLS server name: {error}"))?;
        let provider = Arc::new(quorate_transport::crypto_provider());
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| error.to_string())?;
        let builder = match settings.skips_verification {
            true => {
                builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate(algorithms)))
            }
            false => builder.with_root_certificates(self.roots(&settings.ca_pem).await?),
        };
        let mut configuration = match &self.certificate {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(
                own.current(CheckCertificateFiles::load).await?,
            ))),
            None => builder.with_no_client_auth(),
        };
        configuration.alpn_protocols.extend((!alpn.is_empty()).then(|| alpn.to_vec()));
        let handshake = TlsConnector::from(Arc::new(configuration)).connect(name, stream).await;
        handshake.map_err(|error| format!("TLS handshake failed: {error}"))
    }

    async fn system_roots(&self) -> Result<Arc<RootCertStore>, String> {
        let load = async || {
            let loaded = spawn_blocking(rustls_native_certs::load_native_certs).await.unwrap_or_default();
            // The result is kept for good, so it must not be that of a passing shortage.
            for error in &loaded.errors {
                if matches!(&error.kind, rustls_native_certs::ErrorKind::Io { inner, .. } if is_shortage(inner))
                {
                    return Err(error.to_string());
                }
            }
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(loaded.certs);
            Ok(Arc::new(roots))
        };
        self.system_roots.get_or_try_init(load).await.cloned()
    }

    async fn roots(&self, ca_pem: &str) -> Result<Arc<RootCertStore>, String> {
        let shared = match &self.shared_roots {
            Some(shared) => {
                let system = self.system_roots().await?;
                let load = move |path: &PathBuf| {
                    let alone = read_cas(path)?;
                    let with_system = Arc::new(alone.roots.iter().chain(&system.roots).cloned().collect());
                    Ok(Arc::new(SharedRoots { alone, with_system }))
                };
                Some(shared.current(load).await?)
            }
            None => None,
        };
        let roots = match shared {
            Some(shared) if ca_pem.is_empty() => shared.with_system.clone(),
            None if ca_pem.is_empty() => self.system_roots().await?,
            // A check's own CA is a copy from its registration, which must not hold up a rotation.
            shared => {
                let mut roots = shared.map_or_else(RootCertStore::empty, |shared| shared.alone.clone());
                roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca_pem.as_bytes()).flatten());
                Arc::new(roots)
            }
        };
        match roots.is_empty() {
            true => {
                Err("no valid CA certificate is available to verify the instance; add one to the health \
                 check's TLS settings"
                    .into())
            }
            false => Ok(roots),
        }
    }
}

/// Reads a PEM file of CA certificates.
///
/// # Errors
/// The file cannot be read, has an invalid certificate, or has none.
pub fn read_cas(path: &Path) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(path).map_err(|error| at(path, error.to_string()))? {
        let certificate = certificate.map_err(|error| at(path, error.to_string()))?;
        roots.add(certificate).map_err(|error| at(path, error.to_string()))?;
    }
    if roots.is_empty() { Err(at(path, "contains no PEM certificate")) } else { Ok(roots) }
}

/// A certificate verifier that trusts any certificate. It checks only that the server holds the certificate's
/// private key.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
