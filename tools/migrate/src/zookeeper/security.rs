//! The credentials and TLS settings of a connection to ZooKeeper.

use std::fmt::{self, Display};
use std::path::Path;
use std::sync::Arc;

use quorate_core::text::pem::{CERTIFICATE, PRIVATE_KEY, diagnose};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::error::Error as ClientError;
use crate::{Error, Result};

/// A credential, such as `USER:PASSWORD` for the schemes `digest` and `sasl`.
#[derive(Clone)]
pub struct Credential {
    pub scheme: String,
    pub secret: String,
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:…", self.scheme)
    }
}

/// How a client proves its identity and protects its connections.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// The credentials to present on each connection.
    pub credentials: Vec<Credential>,
    /// The TLS settings, or `None` for plain text.
    pub tls: Option<Tls>,
}

/// The TLS settings of a client.
#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ClientConfig>,
    server_name: Option<String>,
}

impl Tls {
    /// Reads the PEM files of the trusted CAs and, if given, of the client's certificate and key. Servers must
    /// have a certificate for `server_name`, which defaults to their host.
    pub fn load(ca: &Path, identity: Option<(&Path, &Path)>, server_name: Option<String>) -> Result<Tls> {
        let mut roots = RootCertStore::empty();
        for certificate in read_pem::<CertificateDer>(ca, CERTIFICATE)? {
            roots.add(certificate).map_err(|error| invalid(ca, &error))?;
        }
        #[allow(
            deprecated,
            reason = "ring lacks post-quantum key exchange, but its alternative needs a far longer build"
        )]
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| Error::other(format!("cannot set up TLS: {error}")))?
            .with_root_certificates(roots);
        let config = match identity {
            Some((certificate, key_file)) => {
                let key = read_pem::<PrivateKeyDer>(key_file, PRIVATE_KEY)?.remove(0);
                let chain = read_pem(certificate, CERTIFICATE)?;
                builder.with_client_auth_cert(chain, key).map_err(|error| invalid(key_file, &error))?
            }
            None => builder.with_no_client_auth(),
        };
        Ok(Tls { config: Arc::new(config), server_name })
    }

    /// Performs the TLS handshake with the server at `host`.
    pub(super) async fn connect(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> Result<TlsStream<TcpStream>, ClientError> {
        let name = self.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(name.to_owned())
            .map_err(|error| ClientError::Tls(format!("{name}: {error}")))?;
        let connected = TlsConnector::from(self.config.clone()).connect(name, stream).await;
        connected.map_err(|error| ClientError::Tls(error.to_string()))
    }
}

/// Reads the objects of one type from a PEM file. Fails if there is none.
fn read_pem<T: PemObject>(path: &Path, label: &str) -> Result<Vec<T>> {
    let contents = std::fs::read(path).map_err(|error| invalid(path, &error))?;
    let text = quorate_core::text::decode(&contents).unwrap_or_default();
    match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<T>, _>>() {
        Ok(objects) if !objects.is_empty() => Ok(objects),
        _ => Err(invalid(path, &diagnose(&path.display().to_string(), &contents, label))),
    }
}

fn invalid(path: &Path, problem: &dyn Display) -> Error {
    Error::usage(format!("{}: {problem}", path.display()))
}
