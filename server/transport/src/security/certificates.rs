//! The active TLS certificates, which are reloaded from their files while the member runs.
//!
//! The files are polled, not watched, because Kubernetes replaces a parent symlink, which raises no file
//! event. New connections use the new certificates. If the new files are invalid, the previous certificates
//! stay active.

use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use quorate_core::id::Timestamp;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ConfigBuilder, ConfigSide, RootCertStore, ServerConfig, WantsVerifier, WantsVersions,
};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::ClientAuth;
use super::files::{Contents, Material, TlsError, TlsFiles};
use super::member_names::{MemberClientVerifier, MemberNames, MemberServerVerifier};
use super::metrics::CertificateMetrics;
use super::names::Names;
use quorate_runtime::environment::Environment;

/// How often the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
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
    /// The error of the last reload, if it failed.
    reload_error: Mutex<Option<String>>,
    metrics: CertificateMetrics,
    environment: Environment,
}

/// The TLS configurations built from one version of the files.
#[derive(Debug)]
pub struct ActiveConfig {
    contents: Contents,
    /// The server configuration for gRPC clients.
    pub grpc: Arc<ServerConfig>,
    /// The server configuration for ZooKeeper clients.
    pub zookeeper: Arc<ServerConfig>,
    /// The server configuration for metrics and health. It requests no client certificate, because probes and
    /// scrapers have none.
    pub http: Arc<ServerConfig>,
    /// The server configuration for the console. It requests client certificates, because the console shows
    /// client data.
    pub console: Arc<ServerConfig>,
    /// The server and client configurations for peer connections.
    pub members: Option<(Arc<ServerConfig>, Arc<ClientConfig>)>,
    /// This member's certificate chain and key.
    pub own: Arc<CertifiedKey>,
    /// The trusted CAs.
    pub authorities: Option<Arc<RootCertStore>>,
    /// When this member's certificate expires, in seconds since the Unix epoch.
    pub ends: i64,
    /// When the next CA certificate expires, in seconds since the Unix epoch. If all have expired, this is
    /// the most recent expiry.
    ca_expiry: Option<i64>,
    /// The names and validity period of this member's certificate.
    names: Names,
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
        let active = build(&files, &uses, files.read()?, environment.wall_clock())?;
        metrics.set_expiry(active.ends, active.ca_expiry);
        let shared = Shared {
            files,
            uses,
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
        reload_error.into_iter().chain(end).collect()
    }

    /// Reloads the files periodically until shutdown.
    pub async fn run_renewal(self) {
        loop {
            sleep(RELOAD_INTERVAL).await;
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
    /// The files are unreadable or invalid. The previous configuration stays active.
    pub fn reload(&self) -> Result<(), TlsError> {
        let contents = self.shared.files.read()?;
        if contents == self.active().contents {
            return Ok(());
        }
        let (files, now) = (&self.shared.files, self.shared.environment.wall_clock());
        // Do not replace a valid certificate with one that has expired or is not valid yet. The next reload
        // checks the new certificate again.
        if files.check_time(&self.active().names, now).is_ok() {
            files.check_time(&files.parse(&contents, &ring::default_provider())?.names, now)?;
        }
        let next = build(files, &self.shared.uses, contents, now)?;
        self.shared.metrics.set_expiry(next.ends, next.ca_expiry);
        tracing::info!(ends = next.ends, "reloaded the TLS certificate, key and CAs");
        *self.shared.active.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(next);
        Ok(())
    }
}

fn build(
    files: &TlsFiles,
    uses: &Uses,
    contents: Contents,
    now: Timestamp,
) -> Result<ActiveConfig, TlsError> {
    let provider = Arc::new(ring::default_provider());
    let material = files.parse(&contents, &provider)?;
    for warning in files.warnings(&material.names, now) {
        tracing::warn!("{warning}");
    }
    let of_clients = match (files.client_auth, &material.authorities) {
        (ClientAuth::None, _) => None,
        (_, None) if uses.clients => {
            return Err(TlsError::NoAuthority(
                "tls_client_ca: missing, and client certificates are enabled: set it to the file of the CAs that sign them, or \
                 set tls_client_auth = \"none\"",
            ));
        }
        (_, None) => None,
        (client_auth, Some(authorities)) => {
            Some(verifier(authorities, &provider, client_auth == ClientAuth::Want)?)
        }
    };
    let members = match (&uses.members, &material.authorities) {
        (None, _) => None,
        (Some(_), None) => {
            return Err(TlsError::NoAuthority(
                "tls_client_ca: missing, and members authenticate each other with TLS: set it to the file of the CAs that \
                 sign their certificates",
            ));
        }
        (Some(names), Some(authorities)) => {
            let chain = verifier(authorities, &provider, false)?;
            let accepting = MemberClientVerifier { names: names.clone(), chain };
            if files.check_time(&material.names, now).is_ok() {
                warn_if_rejected(&accepting, &material.own, files, now);
            }
            let calling = MemberServerVerifier {
                names: names.clone(),
                authorities: authorities.clone(),
                provider: provider.clone(),
            };
            let mut client = versions(ClientConfig::builder_with_provider(provider.clone()))?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(calling))
                .with_client_cert_resolver(Arc::new(own(&material)));
            client.alpn_protocols = vec![b"h2".to_vec()];
            let server = server(&material, &provider, Some(Arc::new(accepting)), &[b"h2"])?;
            Some((server, Arc::new(client)))
        }
    };
    // Find the next CA expiry. Skip expired certificates, because CA bundles often contain some that expired
    // long ago.
    let ends = || material.ca_expiries.iter().copied();
    let ca_expiry = ends().filter(|end| *end >= now.0 / 1000).min().or(ends().max());
    Ok(ActiveConfig {
        grpc: server(&material, &provider, of_clients.clone(), &[b"h2"])?,
        zookeeper: server(&material, &provider, of_clients.clone(), &[])?,
        console: server(&material, &provider, of_clients, &[b"http/1.1"])?,
        http: server(&material, &provider, None, &[b"http/1.1"])?,
        members,
        own: material.own.clone(),
        authorities: material.authorities.clone(),
        ends: material.names.valid.1,
        ca_expiry,
        names: material.names,
        contents,
    })
}

/// Verifies this member's own certificate in the way that a peer with the same settings would. Logs a warning
/// if peers would reject it.
fn warn_if_rejected(accepting: &MemberClientVerifier, own: &CertifiedKey, files: &TlsFiles, now: Timestamp) {
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now.0.unsigned_abs()));
    if let Err(error) = accepting.verify_client_cert(&own.cert[0], &own.cert[1..], now) {
        tracing::warn!(
            "{}: other members will reject this certificate ({error}): use a member certificate signed by a CA in tls_client_ca",
            files.certificate.display()
        );
    }
}

fn verifier(
    authorities: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
    may_lack: bool,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider.clone());
    let verifier = if may_lack { verifier.allow_unauthenticated() } else { verifier };
    verifier.build().map_err(|error| TlsError::Rustls(error.to_string()))
}

fn server(
    material: &Material,
    provider: &Arc<CryptoProvider>,
    verifier: Option<Arc<dyn ClientCertVerifier>>,
    protocols: &[&[u8]],
) -> Result<Arc<ServerConfig>, TlsError> {
    let builder = versions(ServerConfig::builder_with_provider(provider.clone()))?;
    let builder = match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(own(material)));
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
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
