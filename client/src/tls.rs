//! Encrypted connections. Without the feature `tls` there are none, and the crate does without rustls and ring.

use tonic::transport::Endpoint;

use crate::error::{Error, Result};

#[cfg(feature = "tls")]
pub use files::TlsFiles;

/// How connections are encrypted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tls {
    #[cfg(feature = "tls")]
    chosen: Option<Chosen>,
}

#[cfg(feature = "tls")]
#[derive(Clone, Debug)]
enum Chosen {
    Given(tonic::transport::ClientTlsConfig),
    Files(TlsFiles),
}

impl Tls {
    #[cfg(feature = "tls")]
    pub(crate) fn given(config: tonic::transport::ClientTlsConfig) -> Tls {
        Tls { chosen: Some(Chosen::Given(config)) }
    }

    #[cfg(feature = "tls")]
    pub(crate) fn files(files: TlsFiles) -> Tls {
        Tls { chosen: Some(Chosen::Files(files)) }
    }

    /// Returns the scheme of endpoints that are given without one.
    pub(crate) fn scheme(&self) -> &'static str {
        #[cfg(feature = "tls")]
        if self.chosen.is_some() {
            return "https";
        }
        "http"
    }

    /// Lets the next connection to an endpoint be encrypted as chosen. Files are read now: they may have changed.
    pub(crate) fn apply(&self, endpoint: &Endpoint) -> Result<Endpoint> {
        #[cfg(feature = "tls")]
        if endpoint.uri().scheme_str() == Some("https") {
            let config = match &self.chosen {
                Some(Chosen::Given(config)) => config.clone(),
                Some(Chosen::Files(files)) => files.load()?,
                None => TlsFiles::default().load()?,
            };
            return endpoint.clone().tls_config(config).map_err(|error| Error::BadArguments(told(&error)));
        }
        if cfg!(not(feature = "tls")) && endpoint.uri().scheme_str() == Some("https") {
            return Err(Error::BadArguments(format!("{}: needs the feature \"tls\"", endpoint.uri())));
        }
        Ok(endpoint.clone())
    }
}

/// Says in plain words why a connection or a call failed for TLS, or for lack of it; `None` if it was something else.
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

/// An error in plain words, or with all that stand behind it.
pub(crate) fn told(error: &(dyn std::error::Error + 'static)) -> String {
    explain(error).unwrap_or_else(|| chain(error).map(ToString::to_string).collect::<Vec<_>>().join(": "))
}

fn chain<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}

#[cfg(feature = "tls")]
mod files {
    use std::error::Error as StdError;
    use std::io;
    use std::path::{Path, PathBuf};

    use quorate_core::pem::{CERTIFICATE, PRIVATE_KEY, why_not};
    use quorate_core::text::decode;
    use rustls::{CertificateError, Error as TlsError};
    use tonic::transport::{Certificate, ClientTlsConfig, Identity};

    use crate::error::{Error, Result};

    /// Certificates as PEM files. They are read for each new connection, so a client that runs for months takes up
    /// renewed ones.
    ///
    /// ```no_run
    /// # async fn example() -> quorate::Result<()> {
    /// use quorate::tls::TlsFiles;
    ///
    /// let tls = TlsFiles::new().authority("ca.pem").certificate("client.pem", "client-key.pem");
    /// let client = quorate::Client::builder().endpoints(["quorate-1:7400"]).tls_files(tls).connect().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct TlsFiles {
        authority: Option<PathBuf>,
        certificate: Option<(PathBuf, PathBuf)>,
        server_name: Option<String>,
    }

    impl TlsFiles {
        /// None yet: members are checked by the authorities that this machine trusts, and the client shows no
        /// certificate.
        pub fn new() -> TlsFiles {
            TlsFiles::default()
        }

        /// Sets the authority, or several in one file, that signs the members' certificates.
        pub fn authority(mut self, path: impl Into<PathBuf>) -> TlsFiles {
            self.authority = Some(path.into());
            self
        }

        /// Sets what the client shows: its certificate and the private key.
        pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> TlsFiles {
            self.certificate = Some((certificate.into(), key.into()));
            self
        }

        /// Sets the name that the members' certificates have, if it is not that of the endpoint.
        pub fn server_name(mut self, name: impl Into<String>) -> TlsFiles {
            self.server_name = Some(name.into());
            self
        }

        /// Reads the files.
        ///
        /// # Errors
        /// [`Error::BadArguments`] names the file.
        pub fn load(&self) -> Result<ClientTlsConfig> {
            let mut config = match &self.authority {
                Some(path) => {
                    ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(path, CERTIFICATE)?))
                }
                None => ClientTlsConfig::new().with_native_roots(),
            };
            if let Some((certificate, key)) = &self.certificate {
                let shown = Identity::from_pem(read(certificate, CERTIFICATE)?, read(key, PRIVATE_KEY)?);
                config = config.identity(shown);
            }
            if let Some(name) = &self.server_name {
                config = config.domain_name(name);
            }
            Ok(config)
        }
    }

    fn read(path: &Path, wanted: &str) -> Result<String> {
        let bad = |why: &dyn std::fmt::Display| Error::BadArguments(format!("{}: {why}", path.display()));
        let contents = std::fs::read(path).map_err(|error| bad(&error))?;
        let text = decode(&contents).unwrap_or_default();
        match text.contains(&format!("{wanted}-----")) && !text.contains("ENCRYPTED") {
            true => Ok(text),
            false => Err(bad(&why_not(&path.display().to_string(), &contents, wanted))),
        }
    }

    /// What one link of an error's chain says of TLS. An I/O error hides the error that it is made of from its chain, and
    /// HTTP/2 keeps only the text of it.
    pub(super) fn reason(error: &(dyn StdError + 'static)) -> Option<String> {
        let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        let inner: Option<&(dyn StdError + 'static)> = inner.map(|inner| inner as _);
        let Some(error) = inner.unwrap_or(error).downcast_ref::<TlsError>() else {
            return refused_as(inner?.to_string().strip_prefix("received fatal alert: ")?);
        };
        Some(match error {
            TlsError::InvalidMessage(_) => {
                "this port speaks plain text: write http:// before the address".into()
            }
            TlsError::InvalidCertificate(CertificateError::UnknownIssuer) => {
                "the member's certificate is of another authority than the one named here".into()
            }
            TlsError::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => format!("{error}; the server name can be set apart from the address"),
            TlsError::InconsistentKeys(_) => {
                "the client's key does not belong to its certificate: name the two files that were made together".into()
            }
            TlsError::AlertReceived(alert) => return refused_as(&format!("{alert:?}")),
            other => format!("TLS: {other}"),
        })
    }

    /// Why a member ended the handshake, by the name of its alert (RFC 8446, section 6.2).
    fn refused_as(alert: &str) -> Option<String> {
        Some(match alert {
            "CertificateRequired" => "the member asks for a certificate, and none was shown".into(),
            "UnknownCA" | "BadCertificate" | "CertificateUnknown" | "DecryptError" => {
                "the member does not accept this certificate: is it of the authority in its tls_client_ca?"
                    .into()
            }
            "CertificateExpired" => "the certificate shown has expired".into(),
            other => format!("the member refuses the connection: {other}"),
        })
    }
}
