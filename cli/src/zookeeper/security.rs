//! The credentials and TLS settings of a connection to ZooKeeper, and the flags that set them.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use quorate_core::text::pem::{CERTIFICATE, PRIVATE_KEY, diagnose};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::error::Error;
use crate::failure::{Failure, Outcome};
use crate::values::AuthArgument;

// The doc comments of the fields are help texts.
#[derive(Args, Debug)]
pub struct SecurityArguments {
    /// Authenticate to ZooKeeper: digest:USER:PASSWORD, or sasl:USER:PASSWORD for SASL with DIGEST-MD5.
    #[arg(long, value_name = "SCHEME:CREDENTIAL")]
    zookeeper_auth: Vec<AuthArgument>,
    /// Connect to ZooKeeper with TLS, and verify its certificates with this CA (PEM file).
    #[arg(long, value_name = "FILE")]
    zookeeper_tls_ca: Option<PathBuf>,
    /// Authenticate to ZooKeeper with this client certificate (PEM file).
    #[arg(long, value_name = "FILE", requires = "zookeeper_tls_ca")]
    zookeeper_tls_cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM file). Defaults to the certificate file.
    #[arg(long, value_name = "FILE", requires = "zookeeper_tls_cert")]
    zookeeper_tls_key: Option<PathBuf>,
    /// Server name to expect in ZooKeeper's certificates, if it differs from the server's host.
    #[arg(long, value_name = "NAME", requires = "zookeeper_tls_ca")]
    zookeeper_tls_server_name: Option<String>,
}

/// How a client proves its identity and protects its connections.
#[derive(Clone, Debug, Default)]
pub struct Security {
    /// The credentials to present on each connection.
    pub credentials: Vec<AuthArgument>,
    /// The TLS settings, or `None` for plain text.
    pub tls: Option<Tls>,
}

/// The TLS settings of a client.
#[derive(Clone, Debug)]
pub struct Tls {
    config: Arc<ClientConfig>,
    server_name: Option<String>,
}

impl SecurityArguments {
    /// Builds the credentials and TLS settings from the flags, reading the PEM files that they name.
    pub fn load(&self) -> Outcome<Security> {
        let credentials = self.zookeeper_auth.clone();
        if credentials.iter().any(|auth| auth.scheme == "sasl" && !auth.credential.contains(':')) {
            return Err(Failure::usage("--zookeeper-auth: expected sasl:USER:PASSWORD"));
        }
        let Some(ca) = &self.zookeeper_tls_ca else { return Ok(Security { credentials, tls: None }) };
        let mut roots = RootCertStore::empty();
        for certificate in read_pem::<CertificateDer>(ca, CERTIFICATE)? {
            roots.add(certificate).map_err(|error| invalid(ca, &error))?;
        }
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| Failure::other(format!("cannot set up TLS: {error}")))?
            .with_root_certificates(roots);
        let config = match &self.zookeeper_tls_cert {
            Some(certificate) => {
                let key_file = self.zookeeper_tls_key.as_ref().unwrap_or(certificate);
                let key = read_pem::<PrivateKeyDer>(key_file, PRIVATE_KEY)?.remove(0);
                let chain = read_pem(certificate, CERTIFICATE)?;
                builder.with_client_auth_cert(chain, key).map_err(|error| invalid(key_file, &error))?
            }
            None => builder.with_no_client_auth(),
        };
        let tls = Tls { config: Arc::new(config), server_name: self.zookeeper_tls_server_name.clone() };
        Ok(Security { credentials, tls: Some(tls) })
    }
}

impl Tls {
    /// Performs the TLS handshake with the server at `host`.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> Result<TlsStream<TcpStream>, Error> {
        let name = self.server_name.as_deref().unwrap_or(host);
        let name =
            ServerName::try_from(name.to_owned()).map_err(|error| Error::Tls(format!("{name}: {error}")))?;
        let connected = TlsConnector::from(self.config.clone()).connect(name, stream).await;
        connected.map_err(|error| Error::Tls(error.to_string()))
    }
}

/// Reads the objects of one type from a PEM file. Fails if there is none.
fn read_pem<T: PemObject>(path: &Path, label: &str) -> Outcome<Vec<T>> {
    let contents = std::fs::read(path).map_err(|error| invalid(path, &error))?;
    let text = quorate_core::text::decode(&contents).unwrap_or_default();
    match T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<T>, _>>() {
        Ok(objects) if !objects.is_empty() => Ok(objects),
        _ => Err(invalid(path, &diagnose(&path.display().to_string(), &contents, label))),
    }
}

fn invalid(path: &Path, problem: &dyn Display) -> Failure {
    Failure::usage(format!("{}: {problem}", path.display()))
}
