//! Dials linked clusters: other Quorate clusters from which this one imports data. With TLS, this member
//! presents its own certificate as a client certificate. To verify the server, it uses the first of these
//! that exists: the CAs stored with the link, the CAs in the link's `LINK.pem` file, or this member's own
//! CAs.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::certificates::Certificates;
use super::socket::Socket;
use super::trust::{Authorities, Remote, Trust};
use super::verifier::Verifier;
use crate::connect::connect_any;

/// TCP retransmits a lost SYN at growing intervals, so after this time a new attempt succeeds sooner.
const SYN_TIMEOUT: Duration = Duration::from_secs(4);

/// Connects to members of other clusters. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct LinkDialer {
    certificates: Option<Certificates>,
}

impl LinkDialer {
    /// Creates a dialer that presents this member's certificate, if it has one.
    pub fn new(certificates: Option<Certificates>) -> LinkDialer {
        LinkDialer { certificates }
    }

    /// Returns the settings for connecting to `address`, a member of the remote cluster that is linked under
    /// the name `link`. If `server_name` is not empty, the server's certificate must match that name instead
    /// of the host in `address`.
    ///
    /// # Errors
    /// Fails if the address requires TLS, but no CA is configured or the TLS configuration is invalid.
    pub fn target(
        &self,
        link: &str,
        address: &Uri,
        trusted: Option<Authorities>,
        server_name: &str,
    ) -> Result<LinkTarget, String> {
        let is_encrypted = address.scheme_str() == Some("https");
        let tls = is_encrypted.then(|| self.tls(link, trusted)).transpose()?;
        let host = address.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let port = address.port_u16().unwrap_or_default();
        let name = if server_name.is_empty() { host.clone() } else { server_name.to_owned() };
        Ok(LinkTarget { host, port, name, tls })
    }

    fn tls(&self, link: &str, trusted: Option<Authorities>) -> Result<LinkTls, String> {
        let (active, trust) = self.certificates.as_ref().map(Certificates::for_connection).unzip();
        let trust = trust.unwrap_or_else(|| watch::channel(Arc::default()).1);
        let current = trust.borrow().clone();
        if trusted.is_none() && !current.has_exporter_authorities(link) {
            return Err(
                "no CA is configured to verify the linked cluster; run: quorate link create … --tls-ca FILE --replace".into(),
            );
        }
        let remote = Remote::Exporter { link: link.to_owned(), authorities: trusted.map(Arc::new) };
        let provider =
            active.as_ref().map_or_else(|| crate::crypto_provider().into(), |active| active.provider.clone());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| error.to_string())?.dangerous();
        let builder =
            builder.with_custom_certificate_verifier(Arc::new(Verifier::new(&current, remote.clone())));
        let mut configuration = match active {
            Some(active) => {
                let own = SingleCertAndKey::from((*active.own).clone());
                builder.with_client_cert_resolver(Arc::new(own))
            }
            None => builder.with_no_client_auth(),
        };
        configuration.alpn_protocols = vec![b"h2".to_vec()];
        Ok(LinkTls { configuration: Arc::new(configuration), remote, trust })
    }
}

#[derive(Clone, Debug)]
struct LinkTls {
    configuration: Arc<ClientConfig>,
    remote: Remote,
    trust: watch::Receiver<Arc<Trust>>,
}

/// The address and TLS settings of a member of a linked cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LinkTarget {
    host: String,
    port: u16,
    /// The name that the server's certificate must contain.
    name: String,
    /// The TLS configuration, or `None` for plaintext.
    tls: Option<LinkTls>,
}

impl LinkTarget {
    /// Connects, resolving the host name again on each call.
    ///
    /// # Errors
    /// The TCP connection or the TLS handshake failed.
    pub async fn connect(self) -> io::Result<Socket> {
        let mut addresses: Vec<_> = lookup_host((self.host.as_str(), self.port)).await?.collect();
        // Shuffle, or every attempt would go to a first member that accepts connections but cannot serve.
        let random = RandomState::new();
        addresses.sort_by_key(|address| random.hash_one(address));
        let stream =
            timeout(SYN_TIMEOUT, connect_any(addresses)).await.map_err(|_| io::ErrorKind::TimedOut)??;
        let Some(LinkTls { configuration, remote, trust }) = self.tls else {
            return Ok(Socket::plain(stream, None));
        };
        let name = ServerName::try_from(self.name).map_err(io::Error::other)?;
        let stream = TlsConnector::from(configuration).connect(name, stream).await?;
        Ok(Socket::tls(stream.into(), None, remote, trust))
    }
}
