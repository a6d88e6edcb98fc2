//! Dials other members, with TLS if configured. In the TLS mode `both`, the dialer tries TLS first and falls
//! back to plaintext.
//!
//! An attacker on the network can force that fallback, so use `both` only while migrating a cluster to TLS.

use std::io;

use http::uri::Authority;
use rustls::pki_types::ServerName;
use tokio::net::{TcpStream, lookup_host};
use tokio_rustls::TlsConnector;

use super::TlsMode;
use super::certificates::Certificates;
use super::socket::Socket;
use super::trust::Remote;
use super::verifier::describe;

/// Connects to members. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Dialer {
    mode: TlsMode,
    certificates: Option<Certificates>,
}

impl Dialer {
    /// Creates a dialer. Without certificates it uses only plaintext.
    pub fn new(mode: TlsMode, certificates: Option<Certificates>) -> Dialer {
        let mode = if certificates.is_some() { mode } else { TlsMode::Off };
        Dialer { mode, certificates }
    }

    /// Connects to a member at `HOST:PORT`.
    pub async fn dial(&self, address: &str) -> io::Result<Socket> {
        let invalid =
            || io::Error::new(io::ErrorKind::InvalidInput, format!("{address}: expected HOST:PORT"));
        let address: Authority = address.parse().map_err(|_| invalid())?;
        let host = address.host().trim_matches(['[', ']']).to_owned();
        let port = address.port_u16().ok_or_else(invalid)?;
        if self.mode != TlsMode::Off {
            let stream = connect(&host, port).await?;
            match (self.handshake(stream, &host).await, self.mode) {
                (Err(error), TlsMode::Both) => {
                    tracing::debug!(%address, %error, "TLS handshake failed; falling back to plaintext")
                }
                (Err(error), _) => {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("TLS with {address} failed: {}", describe(&error)),
                    ));
                }
                (socket, _) => return socket,
            }
        }
        Ok(Socket::plain(connect(&host, port).await?, None))
    }

    async fn handshake(&self, stream: TcpStream, host: &str) -> io::Result<Socket> {
        let not_configured = || io::Error::other("peer TLS is not configured");
        let (active, trust) = self.certificates.as_ref().ok_or_else(not_configured)?.for_connection();
        let (_, configuration) = active.members.as_ref().ok_or_else(not_configured)?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(configuration.clone()).connect(name, stream).await?;
        Ok(Socket::tls(stream.into(), None, Remote::DialedPeer, trust))
    }
}

async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    crate::connect::connect_any(lookup_host((host, port)).await?).await
}
