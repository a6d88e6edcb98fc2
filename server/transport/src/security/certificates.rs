//! The active TLS certificates, which are reloaded from their files while the member runs.
//!
//! The files are polled, not watched, because Kubernetes replaces a parent symlink, which raises no file
//! event. New connections use the new certificates, and open connections are verified against the new CAs and
//! revocation lists. If the new files are invalid, the previous ones stay active.

use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use quorate_core::id::Timestamp;
use quorate_runtime::environment::Environment;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ConfigBuilder, ConfigSide, ServerConfig, WantsVerifier, WantsVersions};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::ClientAuth;
use super::files::{Contents, Material, TlsError, TlsFiles};
use super::member_names::MemberNames;
use super::metrics::CertificateMetrics;
use super::trust::{Remote, Trust};
use super::verifier::Verifier;

/// How often the files are checked for changes. A revocation takes effect within this time.
const RELOAD_INTERVAL: Duration = Duration::from_secs(3);
/// If the wall clock jumps ahead by more than this many milliseconds, the certificates of open connections
/// are verified again. The timers that detect a certificate's expiry use the monotonic clock, and would miss
/// the jump.
const CLOCK_JUMP_MS: i64 = 2_000;
/// A certificate that expires within this many seconds is reported as a problem, because its renewal is
/// overdue.
const EXPIRY_WARNING_SECONDS: i64 = 7 * 24 * 3600;

/// The kinds of connection that use TLS.
#[derive(Clone, Debug)]
pub struct Uses {
    /// Whether gRPC or ZooKeeper clients connect with TLS.
    pub clients: bool,
    /// The name patterns of members' certificates, if peers connect with TLS.
    pub members: Option<MemberNames>,
}

/// A handle to the active TLS configuration. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Certificates {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    files: TlsFiles,
    uses: Uses,
    active: RwLock<Arc<ActiveConfig>>,
    /// Publishes the active CAs and revocation lists. Every connection whose remote end has presented a
    /// certificate subscribes, and verifies that certificate again after a change.
    trust: watch::Sender<Arc<Trust>>,
    /// The error of the last reload, if it failed.
    reload_error: Mutex<Option<String>>,
    metrics: CertificateMetrics,
    environment: Environment,
}

/// The TLS configurations built from one version of the files.
#[derive(Debug)]
pub struct ActiveConfig {
    contents: Contents,
    trust_contents: Contents,
    trust: Arc<Trust>,
    /// The server configuration for gRPC clients.
    pub grpc: Arc<ServerConfig>,
    /// The server configuration for ZooKeeper clients.
    pub zookeeper: Arc<ServerConfig>,
    /// The server configuration for metrics and health. It requests no client certificate, because probes and
    /// scrapers have none.
    pub http: Arc<ServerConfig>,
    /// The server configuration for the web console and Consul's API. It requests client certificates,
    /// because both expose data that is subject to access control.
    pub console: Arc<ServerConfig>,
    /// The server and client configurations for peer connections.
    pub members: Option<(Arc<ServerConfig>, Arc<ClientConfig>)>,
    /// This member's certificate chain and key.
    pub own: Arc<CertifiedKey>,
    /// The cryptography provider, with the enabled cipher suites.
    pub provider: Arc<CryptoProvider>,
    /// When this member's certificate expires, in seconds since the Unix epoch.
    pub ends: i64,
    /// The earliest upcoming expiry of any CA certificate, in seconds since the Unix epoch. If all CA
    /// certificates have expired, this is the most recent expiry.
    ca_expiry: Option<i64>,
}

impl Certificates {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// A file is unreadable or invalid. The error names the file and the remedy.
    pub fn load(
        files: TlsFiles,
        uses: Uses,
        metrics: CertificateMetrics,
        environment: Environment,
    ) -> Result<Certificates, TlsError> {
        let active = build(&files, &uses, files.read()?, files.read_trust()?, environment.wall_clock())?;
        metrics.set_expiry(active.ends, active.ca_expiry);
        if uses.clients && uses.members.is_some() && files.peer_authorities.is_none() {
            tracing::warn!(
                "every CA in tls_client_ca can also issue member certificates, because tls_peer_ca is not \
                 set; set tls_peer_ca to a CA that signs only member certificates"
            );
        }
        let shared = Shared {
            files,
            uses,
            trust: watch::Sender::new(active.trust.clone()),
            active: RwLock::new(Arc::new(active)),
            reload_error: Mutex::default(),
            metrics,
            environment,
        };
        Ok(Certificates { shared: Arc::new(shared) })
    }

    /// Returns the active configuration, for new connections.
    pub fn active(&self) -> Arc<ActiveConfig> {
        self.shared.active.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns what a new connection needs: the active TLS configuration, and a receiver that reports every
    /// later change to the trusted CAs and revocation lists.
    pub(super) fn for_connection(&self) -> (Arc<ActiveConfig>, watch::Receiver<Arc<Trust>>) {
        // Subscribe first. A reload replaces the configuration before it notifies, so no change is missed.
        let trust = self.shared.trust.subscribe();
        (self.active(), trust)
    }

    /// Returns the problems that need an operator's attention: a failed reload, or a certificate at or near
    /// expiry.
    pub fn problems(&self) -> Vec<String> {
        let reload_error = self.shared.reload_error.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (active, now) = (self.active(), self.shared.environment.wall_clock().0 / 1000);
        let ends = [("its certificate", Some(active.ends)), ("a CA certificate", active.ca_expiry)];
        let end = ends.into_iter().filter_map(|(certificate, end)| match end? - now {
            ..0 => Some(format!("{certificate} has expired")),
            left @ 0..EXPIRY_WARNING_SECONDS => {
                Some(format!("{certificate} expires in {} hours", left / 3600))
            }
            _ => None,
        });
        let reload_error = reload_error
            .map(|reload_error| format!("{reload_error}; the previous certificate remains in use"));
        let overdue = active.trust.revocations.next_update.filter(|due| *due < now);
        let overdue = overdue.map(|_| "a revocation list in tls_crl is overdue for an update".to_owned());
        reload_error.into_iter().chain(end).chain(overdue).collect()
    }

    /// Reloads the files periodically until shutdown.
    pub async fn run_renewal(self) {
        let started = Instant::now();
        let clock_offset = || self.shared.environment.wall_clock().0 - started.elapsed().as_millis() as i64;
        let mut offset = clock_offset();
        loop {
            sleep(RELOAD_INTERVAL).await;
            let previous = std::mem::replace(&mut offset, clock_offset());
            self.shared.trust.send_if_modified(|_| offset - previous > CLOCK_JUMP_MS);
            let reloading = self.clone();
            // Use a blocking thread, so that a hung file system does not stall the member.
            let Ok(reloaded) = spawn_blocking(move || reloading.reload()).await else { return };
            self.shared.metrics.reload_failed.set(reloaded.is_err().into());
            let reload_error = reloaded.err().map(|error| error.to_string());
            let mut known = self.shared.reload_error.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(reload_error) = reload_error.as_ref().filter(|_| reload_error != *known) {
                tracing::error!("{reload_error}; the previous certificate remains in use");
            }
            *known = reload_error;
        }
    }

    /// Reloads the files and activates their contents if they have changed.
    ///
    /// # Errors
    /// The files are unreadable or invalid. If the error concerns only this member's own certificate, new CAs
    /// and revocation lists still take effect.
    pub fn reload(&self) -> Result<(), TlsError> {
        let (active, trust_contents) = (self.active(), self.shared.files.read_trust()?);
        let (contents, outcome) = match self.read_own(&active) {
            Ok(contents) => (contents, Ok(())),
            Err(error) => (active.contents.clone(), Err(error)),
        };
        let has_trust_changed = trust_contents != active.trust_contents;
        if contents == active.contents && !has_trust_changed {
            return outcome;
        }
        let now = self.shared.environment.wall_clock();
        let next = Arc::new(build(&self.shared.files, &self.shared.uses, contents, trust_contents, now)?);
        self.shared.metrics.set_expiry(next.ends, next.ca_expiry);
        tracing::info!(ends = next.ends, "reloaded the TLS certificate, key and CAs");
        *self.shared.active.write().unwrap_or_else(PoisonError::into_inner) = next.clone();
        if has_trust_changed {
            self.shared.trust.send_replace(next.trust.clone());
        }
        outcome
    }

    /// Reads this member's own certificates and keys, and checks that they can replace the active ones.
    fn read_own(&self, active: &ActiveConfig) -> Result<Contents, TlsError> {
        let (files, now) = (&self.shared.files, self.shared.environment.wall_clock());
        let contents = files.read()?;
        if contents != active.contents {
            for files in [files, &files.for_peers()] {
                let next = files.parse(&contents, &active.provider)?;
                // Do not replace a valid certificate with one that has expired or is not valid yet. The next
                // reload checks the new certificate again.
                if files.check_time(&files.parse(&active.contents, &active.provider)?.names, now).is_ok() {
                    files.check_time(&next.names, now)?;
                }
            }
        }
        Ok(contents)
    }
}

fn build(
    files: &TlsFiles,
    uses: &Uses,
    contents: Contents,
    trust_contents: Contents,
    now: Timestamp,
) -> Result<ActiveConfig, TlsError> {
    let provider = Arc::new(files.cipher_suites.provider());
    let peer_files = files.for_peers();
    let (material, of_peers) = (files.parse(&contents, &provider)?, peer_files.parse(&contents, &provider)?);
    let trust = Arc::new(Trust::parse(files, &trust_contents)?);
    let mut warnings = files.warnings(&material.names, now);
    if files.peer_identity.is_some() {
        warnings.extend(peer_files.warnings(&of_peers.names, now));
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    let client_cas = trust.client_ca_names().filter(|_| files.client_auth != ClientAuth::None);
    if uses.clients && files.client_auth != ClientAuth::None && client_cas.is_none() {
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
        verifier.is_optional = files.client_auth == ClientAuth::Want;
        Some(verifier)
    };
    let members =
        uses.members.as_ref().map(|names| for_peers(&peer_files, &of_peers, names, &trust, &provider, now));
    // Find the next CA expiry. Skip expired certificates, because CA bundles often contain some that expired
    // long ago.
    let ends = || trust.ca_expiries.iter().chain(&material.ca_expiries).chain(&of_peers.ca_expiries).copied();
    let ca_expiry = ends().filter(|end| *end >= now.0 / 1000).min().or(ends().max());
    Ok(ActiveConfig {
        grpc: server(&material, &provider, of_clients(true), &[b"h2"])?,
        zookeeper: server(&material, &provider, of_clients(false), &[])?,
        console: server(&material, &provider, of_clients(false), &[b"http/1.1"])?,
        http: server(&material, &provider, None, &[b"http/1.1"])?,
        members: members.transpose()?,
        own: material.own.clone(),
        provider,
        ends: material.names.valid.1.min(of_peers.names.valid.1),
        ca_expiry,
        contents,
        trust_contents,
        trust,
    })
}

/// Builds the server and client configurations for connections between members.
fn for_peers(
    files: &TlsFiles,
    material: &Material,
    names: &MemberNames,
    trust: &Arc<Trust>,
    provider: &Arc<CryptoProvider>,
    now: Timestamp,
) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>), TlsError> {
    let (mut accepting, mut dialing) =
        (Verifier::new(trust, Remote::DialingPeer), Verifier::new(trust, Remote::DialedPeer));
    (accepting.member_names, dialing.member_names) = (Some(names.clone()), Some(names.clone()));
    accepting.ca_names = trust.peer_ca_names().ok_or(TlsError::NoAuthority(
        "tls_client_ca: missing, but peer TLS needs a CA to verify the other members; set tls_client_ca or \
         tls_peer_ca to a CA certificate file",
    ))?;
    // Verify this member's own certificate in the way that a peer with the same settings would.
    let unix_time = UnixTime::since_unix_epoch(Duration::from_millis(now.0.unsigned_abs()));
    if files.check_time(&material.names, now).is_ok()
        && let Err(error) = accepting.verify(&material.own.cert, unix_time)
    {
        let key = if files.peer_authorities.is_some() { "tls_peer_ca" } else { "tls_client_ca" };
        tracing::warn!(
            "{}: other members will reject this certificate ({error}): use a member certificate signed by a CA in {key}",
            files.certificate.display()
        );
    }
    let mut client = versions(ClientConfig::builder_with_provider(provider.clone()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(dialing))
        .with_client_cert_resolver(Arc::new(own(material)));
    client.alpn_protocols = vec![b"h2".to_vec()];
    client.resumption = Resumption::disabled();
    Ok((server(material, provider, Some(accepting), &[b"h2"])?, Arc::new(client)))
}

fn server(
    material: &Material,
    provider: &Arc<CryptoProvider>,
    verifier: Option<Verifier>,
    protocols: &[&[u8]],
) -> Result<Arc<ServerConfig>, TlsError> {
    let builder = versions(ServerConfig::builder_with_provider(provider.clone()))?;
    let verifies_clients = verifier.is_some();
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(own(material)));
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    if verifies_clients {
        // A resumed session would keep the certificate of its first handshake without verifying it again.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(Arc::new(config))
}

fn own(material: &Material) -> SingleCertAndKey {
    SingleCertAndKey::from((*material.own).clone())
}

fn versions<Side: ConfigSide>(
    builder: ConfigBuilder<Side, WantsVersions>,
) -> Result<ConfigBuilder<Side, WantsVerifier>, TlsError> {
    builder.with_safe_default_protocol_versions().map_err(|error| TlsError::Rustls(error.to_string()))
}
