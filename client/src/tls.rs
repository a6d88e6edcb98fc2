//! TLS for client connections. Without the `tls` feature only plaintext is supported, and rustls and ring are
//! not compiled.

use quorate_core::error::{Error as Rejection, ErrorCause, ErrorKind};
use tonic::transport::Endpoint;

use crate::error::{Error, Result, chain, with_sources};

#[cfg(feature = "tls")]
pub use files::TlsFiles;
#[cfg(feature = "tls")]
pub(crate) use files::read as read_pem;

const UNTRUSTED: &str = "the member rejected the client certificate: check that it is signed by the CA in tls_client_ca, and followed by its intermediate CAs";
const REVOKED: &str = "the client certificate has been revoked: request a new one";
/// The TLS alerts with which a member rejects a client's certificate (RFC 8446, section 6.2), and their meaning.
const REJECTIONS: [(&str, &str); 8] = [
    ("CertificateRequired", "the member requires a client certificate, but none was provided"),
    ("CertificateExpired", "the client certificate has expired: renew it"),
    ("CertificateRevoked", REVOKED),
    ("CertificateUnknown", "the member rejected the client certificate: `quorate tls check` explains why"),
    ("UnsupportedCertificate", "the member rejected the client certificate: it lacks the usage clientAuth"),
    ("UnknownCA", UNTRUSTED),
    ("BadCertificate", UNTRUSTED),
    ("DecryptError", UNTRUSTED),
];

/// A client's TLS configuration, if it has one.
#[derive(Clone, Default)]
pub(crate) enum Tls {
    #[default]
    Unset,
    #[cfg(feature = "tls")]
    Config(tonic::transport::ClientTlsConfig),
    #[cfg(feature = "tls")]
    Files(TlsFiles),
}

/// tonic's configuration would print the private key.
impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Tls {
    /// Returns whether certificates are read from files, which may be renewed.
    pub(crate) fn has_files(&self) -> bool {
        #[cfg(feature = "tls")]
        if let Tls::Files(_) = self {
            return true;
        }
        false
    }

    /// Returns the scheme of endpoints that are given without one.
    pub(crate) fn scheme(&self) -> &'static str {
        #[cfg(feature = "tls")]
        if !matches!(self, Tls::Unset) {
            return "https";
        }
        "http"
    }

    /// Returns `endpoint` with the TLS configuration applied. Reads certificate files on each call, because
    /// they may have been renewed.
    pub(crate) fn apply(&self, endpoint: &Endpoint) -> Result<Endpoint> {
        #[cfg(feature = "tls")]
        if endpoint.uri().scheme_str() == Some("https") {
            let config = match self {
                Tls::Config(config) => config.clone(),
                Tls::Files(files) => files.load()?,
                Tls::Unset => TlsFiles::default().load()?,
            };
            return endpoint
                .clone()
                .tls_config(config)
                .map_err(|error| Error::BadArguments(describe(&error)));
        }
        if cfg!(not(feature = "tls")) && endpoint.uri().scheme_str() == Some("https") {
            return Err(Error::BadArguments(format!(
                "endpoint {} uses https, which requires the crate feature \"tls\"",
                endpoint.uri()
            )));
        }
        Ok(endpoint.clone())
    }
}

/// Makes X25519 the first key exchange of the process's TLS clients, unless a rustls provider is installed already.
///
/// rustls starts with P-384, which a member answers with a request for another key, at the cost of a round trip.
#[cfg(feature = "tls")]
#[allow(deprecated, reason = "the members use ring too, whose alternative needs a far longer build")]
pub fn prefer_fast_key_exchange() {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
    let _ = provider.install_default();
}

/// Returns a readable explanation if `error` was caused by a TLS failure or a TLS/plaintext mismatch,
/// otherwise `None`.
pub fn explain(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    #[cfg(feature = "tls")]
    {
        chain(error).find_map(files::reason)
    }
    #[cfg(not(feature = "tls"))]
    {
        let _ = error;
        None
    }
}

/// Returns whether `error` was caused by a member's rejection of the client's certificate. That is a denial. Any
/// other TLS failure is an outage, which an operator may repair on the member.
pub(crate) fn is_denial(error: &(dyn std::error::Error + 'static)) -> bool {
    chain(error).filter_map(alert).any(|alert| REJECTIONS.iter().any(|(name, _)| *name == alert))
}

/// Returns the error that an `io::Error` wraps, which its `source` skips.
fn wrapped<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> Option<&'a (dyn std::error::Error + 'static)> {
    Some(error.downcast_ref::<std::io::Error>()?.get_ref()?)
}

/// Returns the name of the TLS alert that `error` is or wraps. h2 preserves only the text of rustls's error.
fn alert(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let inner = wrapped(error);
    #[cfg(feature = "tls")]
    if let Some(rustls::Error::AlertReceived(alert)) = inner.unwrap_or(error).downcast_ref() {
        return Some(format!("{alert:?}"));
    }
    inner?.to_string().strip_prefix("received fatal alert: ").map(str::to_owned)
}

/// Returns whether `explanation`, which ends with a result of [`explain`], says that a member has rejected the
/// client's certificate.
pub fn is_rejection(explanation: &str) -> bool {
    REJECTIONS.iter().any(|(_, meaning)| explanation.ends_with(meaning))
}

/// Returns the denial for an `explanation` that ends with a result of [`explain`]. Only a revocation has a cause,
/// because a renewal or a change on the member ends any other denial.
pub(crate) fn denial(explanation: String) -> Rejection {
    let cause =
        if explanation.ends_with(REVOKED) { ErrorCause::CredentialExpired } else { ErrorCause::Other };
    Rejection::new(ErrorKind::AuthFailed, explanation).with_cause(cause)
}

/// Formats an error as its TLS explanation if it has one, otherwise as its chain of sources.
pub(crate) fn describe(error: &(dyn std::error::Error + 'static)) -> String {
    explain(error).unwrap_or_else(|| with_sources(error))
}

#[cfg(feature = "tls")]
mod files {
    use std::error::Error as StdError;
    use std::path::{Path, PathBuf};

    use quorate_core::text::decode;
    use quorate_core::text::pem::{CERTIFICATE, PRIVATE_KEY, diagnose};
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use rustls::{CertificateError, Error as TlsError};
    use tonic::transport::{Certificate, ClientTlsConfig, Identity};

    use crate::error::{Error, Result};

    /// The paths of a client's PEM files. The files are read for each new connection, so a long-running
    /// client picks up renewed certificates.
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// use quorate::tls::TlsFiles;
    ///
    /// let tls = TlsFiles::new().ca_certificate("ca.pem").certificate("client.pem", "client-key.pem");
    /// let client = quorate::Client::builder().endpoints(["quorate-1:7400"]).tls_files(tls).connect().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct TlsFiles {
        pub(crate) ca_certificate: Option<PathBuf>,
        pub(crate) certificate: Option<(PathBuf, PathBuf)>,
        pub(crate) server_name: Option<String>,
    }

    impl TlsFiles {
        /// Returns a configuration that verifies members against the system's trusted CAs and presents no
        /// client certificate.
        pub fn new() -> TlsFiles {
            TlsFiles::default()
        }

        /// Sets the file with the CA certificate, or CA bundle, that members' certificates are verified
        /// against.
        pub fn ca_certificate(mut self, path: impl Into<PathBuf>) -> TlsFiles {
            self.ca_certificate = Some(path.into());
            self
        }

        /// Sets the client certificate and its private key, for mutual TLS.
        pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> TlsFiles {
            self.certificate = Some((certificate.into(), key.into()));
            self
        }

        /// Sets the name to expect in members' certificates. Defaults to the endpoint's host.
        pub fn server_name(mut self, name: impl Into<String>) -> TlsFiles {
            self.server_name = Some(name.into());
            self
        }

        /// Reads the files and returns a tonic TLS configuration.
        ///
        /// # Errors
        /// [`Error::BadArguments`], with the file's path, if a file is unreadable or invalid.
        pub fn load(&self) -> Result<ClientTlsConfig> {
            let mut config = match &self.ca_certificate {
                Some(path) => {
                    ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(path, CERTIFICATE)?))
                }
                None => ClientTlsConfig::new().with_native_roots(),
            };
            if let Some((certificate, key)) = &self.certificate {
                let identity = Identity::from_pem(read(certificate, CERTIFICATE)?, read(key, PRIVATE_KEY)?);
                config = config.identity(identity);
            }
            if let Some(name) = &self.server_name {
                config = config.domain_name(name);
            }
            Ok(config)
        }
    }

    pub(crate) fn read(path: &Path, label: &str) -> Result<String> {
        let bad =
            |reason: &dyn std::fmt::Display| Error::BadArguments(format!("{}: {reason}", path.display()));
        let contents = std::fs::read(path).map_err(|error| bad(&error))?;
        let usable = decode(&contents).ok().filter(|text| {
            text.contains(&format!("{label}-----")) && !text.contains("ENCRYPTED") && is_intact(text)
        });
        usable.ok_or_else(|| bad(&diagnose(&path.display().to_string(), &contents, label)))
    }

    /// Returns whether the PEM parser reads every section. It silently skips one whose BEGIN does not start a line.
    fn is_intact(text: &str) -> bool {
        let lines = || text.lines().filter(|line| !line.starts_with('#'));
        let begins = lines().filter(|line| line.starts_with("-----BEGIN ")).count();
        begins == lines().filter(|line| line.contains("-----END ")).count()
            && CertificateDer::pem_slice_iter(text.as_bytes()).all(|section| section.is_ok())
    }

    /// Returns a readable explanation if `error` is a TLS error, or an `io::Error` that wraps one.
    pub(super) fn reason(error: &(dyn StdError + 'static)) -> Option<String> {
        if let Some(alert) = super::alert(error) {
            return Some(explain_alert(&alert));
        }
        let error = super::wrapped(error).unwrap_or(error).downcast_ref::<TlsError>()?;
        Some(match error {
            TlsError::InvalidMessage(_) => {
                "this port does not use TLS: prefix the address with http://".into()
            }
            // The signature is bad if a trusted CA has the issuer's name, but another key.
            TlsError::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
                "the member's certificate is not signed by a trusted CA: check the CA certificate".into()
            }
            TlsError::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => format!("{error}; set the TLS server name if it differs from the address"),
            TlsError::InvalidCertificate(CertificateError::Other(reason)) if reason.to_string().contains("UnsupportedCertVersion") => {
                "a certificate has X.509 version 1, which this client does not support: replace it with `quorate tls renew`".into()
            }
            TlsError::InvalidCertificate(CertificateError::Other(reason)) => {
                format!("the client's or the member's certificate is unusable ({reason}): run `quorate tls check`")
            }
            TlsError::General(reason) if reason.contains("private key") => {
                "the client's private key is damaged or unsupported: generate a P-256, P-384, Ed25519 or RSA key with openssl genpkey".into()
            }
            TlsError::InconsistentKeys(_) => {
                "the client's private key does not match its certificate: use a matching pair of files, with the client's own certificate first".into()
            }
            other => format!("TLS error: {other}"),
        })
    }

    /// Explains why a member aborted the handshake, given the name of its TLS alert (RFC 8446, section 6.2).
    fn explain_alert(alert: &str) -> String {
        let known = super::REJECTIONS.iter().find(|(name, _)| *name == alert);
        known.map_or_else(
            || format!("the member rejected the TLS handshake: {alert}"),
            |(_, meaning)| (*meaning).into(),
        )
    }
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use tonic::transport::{ClientTlsConfig, Identity};

    #[test]
    fn debug_output_does_not_depend_on_the_private_key() {
        let with_key = |key| super::Tls::Config(ClientTlsConfig::new().identity(Identity::from_pem("", key)));
        assert_eq!(format!("{:?}", with_key("first")), format!("{:?}", with_key("second")));
    }
}
