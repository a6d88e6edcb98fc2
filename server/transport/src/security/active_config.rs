//! Builds rustls's configuration for each port from this member's identity and what it trusts.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::UnixTime;
use rustls::server::{ClientHello, NoServerSessionStorage};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ConfigBuilder, ConfigSide, NamedGroup, ServerConfig, WantsVerifier, WantsVersions,
};

use super::ClientAuth;
use super::certificates::Uses;
use super::files::TlsError;
use super::key_pair::KeyPair;
use super::member_names::MemberNames;
use super::own_identity::OwnIdentity;
use super::trust::{Remote, Trust};
use super::verifier::Verifier;

/// The key exchanges that cost little CPU time. P-384 costs over ten times as much, but rustls prefers it.
const FAST_GROUPS: [NamedGroup; 2] = [NamedGroup::X25519, NamedGroup::secp256r1];

/// The server configurations of one port.
#[derive(Clone, Debug)]
pub struct PortConfig {
    /// For the clients that offer one of the [`FAST_GROUPS`].
    usual: Arc<ServerConfig>,
    /// Has every supported key exchange.
    complete: Arc<ServerConfig>,
}

impl PortConfig {
    pub(super) fn select(&self, hello: &ClientHello<'_>) -> Arc<ServerConfig> {
        let offers_fast =
            hello.named_groups().unwrap_or_default().iter().any(|group| FAST_GROUPS.contains(group));
        if offers_fast { self.usual.clone() } else { self.complete.clone() }
    }
}

/// The TLS configurations built from one version of the files.
#[derive(Debug)]
pub struct ActiveConfig {
    pub(super) identity: OwnIdentity,
    pub(super) trust: Arc<Trust>,
    /// The server configuration for gRPC clients.
    pub grpc: PortConfig,
    /// The server configuration for ZooKeeper clients.
    pub zookeeper: PortConfig,
    /// The server configuration for metrics and health. It requests no client certificate, because probes and
    /// scrapers have none.
    pub http: PortConfig,
    /// The server configuration for the web console and Consul's API. It requests client certificates,
    /// because both expose data that is subject to access control.
    pub console: PortConfig,
    /// The server and client configurations for peer connections.
    pub members: Option<(PortConfig, Arc<ClientConfig>)>,
    /// This member's certificate chain and key.
    pub own: Arc<CertifiedKey>,
    /// The cryptography provider, with the enabled cipher suites.
    pub provider: Arc<CryptoProvider>,
    /// When this member's certificate or one of its issuers expires, in seconds since the Unix epoch.
    pub ends: i64,
    /// When the certificate that expires then became valid.
    pub begins: i64,
    /// A checksum of the revoked certificates, if there are any.
    pub revoked_checksum: Option<String>,
    /// The validity periods of the CA certificates that have not expired, or else of the last one that has.
    pub(super) ca_periods: Vec<(i64, i64)>,
}

pub(super) fn build(
    uses: &Uses,
    identity: OwnIdentity,
    trust: Arc<Trust>,
    now: UnixTime,
) -> Result<ActiveConfig, TlsError> {
    let provider = Arc::new(uses.cipher_suites.provider());
    let (pair, peer_pair) = (&identity.for_clients, &identity.for_peers);
    let client_cas = trust.client_ca_names().filter(|_| uses.client_auth != ClientAuth::None);
    if uses.clients && uses.client_auth != ClientAuth::None && client_cas.is_none() {
        return Err(TlsError::NoAuthority(
            "tls_client_ca: missing, but required to verify client certificates; set it to a CA certificate \
             file, or set tls_client_auth = \"none\"",
        ));
    }
    let of_clients = |accepts_links| {
        let mut verifier = Verifier::new(&trust, Remote::Client);
        verifier.ca_names = client_cas.clone()?;
        verifier.ca_names.extend(trust.link_ca_names().into_iter().filter(|_| accepts_links));
        verifier.accepts_links = accepts_links;
        verifier.is_optional = uses.client_auth == ClientAuth::Want;
        Some(verifier)
    };
    let members = uses.members.as_ref().map(|names| for_peers(peer_pair, names, &trust, &provider));
    // Skip expired certificates, because CA bundles often contain some that expired long ago.
    let intermediates = pair.chain[1..].iter().chain(&peer_pair.chain[1..]);
    let mut ca_periods = Vec::from_iter(trust.ca_periods().chain(intermediates.map(|ca| ca.names.valid)));
    ca_periods.sort_by_key(|(_, end)| *end);
    let oldest = ca_periods.last().map_or(0, |(_, end)| *end).min(now.as_secs() as i64);
    ca_periods.retain(|(_, end)| *end >= oldest);
    let [for_clients, for_members] =
        [pair, peer_pair].map(|pair| trust.limiting_period(pair.leaf(), &pair.chain));
    let (begins, ends) = std::cmp::min_by_key(for_clients, for_members, |(_, end)| *end);
    Ok(ActiveConfig {
        grpc: client_port(pair, &provider, of_clients(true), &[b"h2"])?,
        zookeeper: client_port(pair, &provider, of_clients(false), &[])?,
        console: client_port(pair, &provider, of_clients(false), &[b"http/1.1"])?,
        http: client_port(pair, &provider, None, &[b"http/1.1"])?,
        members: members.transpose()?,
        own: pair.certified.clone(),
        provider,
        ends,
        begins,
        revoked_checksum: trust.revoked_checksum(),
        ca_periods,
        identity,
        trust,
    })
}

/// Builds the server and client configurations for connections between members.
fn for_peers(
    pair: &KeyPair,
    names: &MemberNames,
    trust: &Arc<Trust>,
    provider: &Arc<CryptoProvider>,
) -> Result<(PortConfig, Arc<ClientConfig>), TlsError> {
    let (mut accepting, mut dialing) =
        (Verifier::new(trust, Remote::DialingPeer), Verifier::new(trust, Remote::DialedPeer));
    (accepting.member_names, dialing.member_names) = (Some(names.clone()), Some(names.clone()));
    accepting.ca_names = trust.peer_ca_names().ok_or(TlsError::NoAuthority(
        "tls_client_ca: missing, but peer TLS needs a CA to verify the other members; set tls_client_ca or \
         tls_peer_ca to a CA certificate file",
    ))?;
    let mut client = versions(ClientConfig::builder_with_provider(provider.clone()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(dialing))
        .with_client_cert_resolver(Arc::new(own(pair)));
    client.alpn_protocols = vec![b"h2".to_vec()];
    client.resumption = Resumption::disabled();
    // A dialing member begins with rustls's preferred key exchange, and another one would cost it a round trip.
    let complete = server(pair, provider, Some(Arc::new(accepting)), &[b"h2"])?;
    Ok((PortConfig { usual: complete.clone(), complete }, Arc::new(client)))
}

/// Builds the configurations of a port for clients.
fn client_port(
    pair: &KeyPair,
    provider: &Arc<CryptoProvider>,
    verifier: Option<Verifier>,
    protocols: &[&[u8]],
) -> Result<PortConfig, TlsError> {
    let verifier = verifier.map(Arc::new);
    let mut fast = CryptoProvider::clone(provider);
    fast.kx_groups.retain(|group| FAST_GROUPS.contains(&group.name()));
    Ok(PortConfig {
        usual: server(pair, &Arc::new(fast), verifier.clone(), protocols)?,
        complete: server(pair, provider, verifier, protocols)?,
    })
}

fn server(
    pair: &KeyPair,
    provider: &Arc<CryptoProvider>,
    verifier: Option<Arc<Verifier>>,
    protocols: &[&[u8]],
) -> Result<Arc<ServerConfig>, TlsError> {
    let builder = versions(ServerConfig::builder_with_provider(provider.clone()))?;
    let verifies_clients = verifier.is_some();
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(own(pair)));
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    if verifies_clients {
        // A resumed session would keep the certificate of its first handshake without verifying it again, even
        // if the client has another certificate by now.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    } else {
        // Unlike rustls's cache of 256 sessions, tickets suffice for any number of clients. Their key is never stored,
        // and a change of the certificate files replaces it.
        config.ticketer = Ticketer::new().map_err(|error| TlsError::Rustls(error.to_string()))?;
    }
    Ok(Arc::new(config))
}

fn own(pair: &KeyPair) -> SingleCertAndKey {
    SingleCertAndKey::from((*pair.certified).clone())
}

fn versions<Side: ConfigSide>(
    builder: ConfigBuilder<Side, WantsVersions>,
) -> Result<ConfigBuilder<Side, WantsVerifier>, TlsError> {
    builder.with_safe_default_protocol_versions().map_err(|error| TlsError::Rustls(error.to_string()))
}
