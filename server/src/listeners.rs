//! Binds a member's ports, and sets up TLS for them.

use quorate_core::text::HostPort;
use quorate_dns as dns;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::threads::Executor;
use quorate_storage::bootstrap_file;
use quorate_transport::connection_limit::ConnectionLimits;
use quorate_transport::listener::Listener;
use quorate_transport::security::TlsMode;
use quorate_transport::security::acceptor::{Acceptor, Port};
use quorate_transport::security::certificates::{Certificates, PeerCheck, Uses};
use quorate_transport::security::dialer::Dialer;
use quorate_transport::security::files::TlsError;
use quorate_transport::security::metrics::{CertificateMetrics, RejectedConnections};
use quorate_transport::security::revocation_record::RevocationRecord;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::config::Config;
use crate::error::ServerError;

/// All ports of a member, bound but not yet served.
pub struct Listeners {
    pub clients: Listener,
    pub peers: Listener,
    pub http: Listener,
    pub console: Option<Listener>,
    pub consul: Option<Listener>,
    /// The plaintext and TLS listeners for ZooKeeper clients, whichever are configured.
    pub zookeeper: Vec<(TcpListener, Option<Acceptor>)>,
    pub dns: Option<dns::Sockets>,
    pub limits: ConnectionLimits,
}

impl Listeners {
    /// Binds every configured port. The peer port is bound on `consensus`, the executor of the Raft thread,
    /// so that this thread handles its I/O. All other ports are bound on the caller's runtime.
    pub async fn bind(
        config: Config,
        acceptors: Acceptors,
        consensus: Executor,
    ) -> Result<Listeners, ServerError> {
        let (tls, resources, peer_listen) = (&config.tls, &config.resources, config.peer_listen.clone());
        let limits =
            ConnectionLimits::new(resources.client_connections, resources.client_connections_per_address);
        let clients = listen("client_listen", &config.client_listen).await?;
        let peers = consensus.run(async move { listen("peer_listen", &peer_listen).await }).await?;
        let http = listen("http_listen", &config.http_listen).await?;
        let mut listeners = Listeners {
            clients: Listener::new(
                clients,
                acceptors.for_port(Port::Clients, tls.clients).closed_if(!tls.accepts_clients),
                limits.clients.clone(),
            ),
            peers: Listener::new(peers, acceptors.for_port(Port::Members, tls.members), limits.peers.clone()),
            http: Listener::new(http, acceptors.for_port(Port::Http, tls.http), limits.http.clone()),
            console: None,
            consul: None,
            zookeeper: Vec::new(),
            dns: None,
            limits,
        };
        if let Some(address) = &config.zookeeper_listen {
            let acceptor =
                tls.unifies_zookeeper_port.then(|| acceptors.for_port(Port::Zookeeper, TlsMode::Both));
            listeners.zookeeper.push((listen("zookeeper_listen", address).await?, acceptor));
        }
        if let Some(address) = &config.zookeeper_tls_listen {
            let acceptor = acceptors.for_port(Port::Zookeeper, TlsMode::Required);
            listeners.zookeeper.push((listen("zookeeper_tls_listen", address).await?, Some(acceptor)));
        }
        if let Some(settings) = &config.dns {
            let failed =
                |source| ServerError::Listen { key: "dns_listen", address: settings.listen.clone(), source };
            listeners.dns = Some(dns::listen(&settings.listen, listeners.limits.dns).await.map_err(failed)?);
        }
        if let Some(console) = &config.console {
            // The console exposes the same data as the client port, so it uses that port's TLS mode.
            let listener = listen("console_listen", &console.listen).await?;
            let acceptor = acceptors.for_port(Port::Console, tls.clients);
            listeners.console = Some(Listener::new(listener, acceptor, listeners.limits.clients.clone()));
        }
        if let Some(consul) = &config.consul {
            let listener = listen("consul_listen", &consul.listen).await?;
            let acceptor = acceptors.for_port(Port::Consul, tls.clients);
            listeners.consul = Some(Listener::new(listener, acceptor, listeners.limits.clients.clone()));
        }
        // The ZooKeeper ports and the admin socket have no `Listener` that labels their rejections.
        let limits = &mut listeners.limits;
        limits.clients = limits.clients.clone().counted_as("zookeeper", acceptors.rejections.clone());
        limits.admin = limits.admin.clone().counted_as("admin", acceptors.rejections.clone());
        Ok(listeners)
    }
}

/// Creates the TLS acceptor of each port. All acceptors share the member's certificates.
#[derive(Clone)]
pub struct Acceptors {
    pub certificates: Option<Certificates>,
    rejections: RejectedConnections,
    reloads_on_hangup: bool,
}

impl Acceptors {
    pub fn new(config: &Config, metrics: &Metrics, environment: &Environment) -> Result<Acceptors, TlsError> {
        let tls = &config.tls;
        let load = |files| {
            Certificates::load(files, uses(config), CertificateMetrics::new(metrics), environment.clone())
        };
        let certificates = tls.files.clone().map(load).transpose()?;
        if tls.clients == TlsMode::Required && config.zookeeper_listen.is_some() {
            tracing::warn!(
                "zookeeper_listen accepts plaintext although client_tls = \"required\"; use zookeeper_tls_listen instead"
            );
        }
        Ok(Acceptors {
            certificates,
            rejections: RejectedConnections::new(metrics),
            reloads_on_hangup: tls.reloads_on_hangup,
        })
    }

    fn for_port(&self, port: Port, mode: TlsMode) -> Acceptor {
        Acceptor::new(port, mode, self.certificates.clone(), self.rejections.clone())
    }

    pub fn dialer(&self, mode: TlsMode) -> Dialer {
        Dialer::new(mode, self.certificates.clone())
    }

    /// Spawns the task that reloads the certificates when their files change. Returns `None` if no port uses
    /// TLS.
    pub fn renewal(&self) -> Option<TaskGuard> {
        let certificates = self.certificates.clone()?;
        let hangups = self.reloads_on_hangup.then(|| signal(SignalKind::hangup()).ok()).flatten();
        Some(TaskGuard::spawn("certificates", certificates.run_renewal(hangups)))
    }
}

fn uses(config: &Config) -> Uses {
    let Config { tls, replica, .. } = config;
    let has_peers = replica.join || replica.initial_members.len() > 1 || replica.peers.len() > 1;
    Uses {
        clients: tls.clients != TlsMode::Off
            || config.zookeeper_tls_listen.is_some()
            || tls.unifies_zookeeper_port,
        client_auth: tls.client_auth,
        client_host: HostPort::with_optional_host(&replica.advertise.client).bare_host().into(),
        members: (tls.members != TlsMode::Off).then(|| tls.member_names.clone()),
        peer_check: match has_peers {
            true if tls.members == TlsMode::Required => PeerCheck::Fail,
            false if tls.is_standalone => PeerCheck::Log,
            _ => PeerCheck::Report,
        },
        cipher_suites: tls.cipher_suites.clone(),
        record: tls.files.as_ref().filter(|files| files.revocations.is_some()).map(|_| RevocationRecord {
            path: replica.data_dir.join("revocations"),
            after: replica.data_dir.join(bootstrap_file::NAME),
        }),
    }
}

async fn listen(key: &'static str, address: &str) -> Result<TcpListener, ServerError> {
    let bound = match TcpListener::bind(address).await {
        // Fall back to the IPv4 wildcard address on a machine without IPv6.
        Err(_) if address.starts_with("[::]:") => TcpListener::bind(address.replace("[::]", "0.0.0.0")).await,
        bound => bound,
    };
    // The default backlog of 128 drops connections when many clients reconnect at once. The kernel lowers this
    // one to `net.core.somaxconn`.
    let bound = bound.and_then(|listener| Ok(rustix::net::listen(&listener, i32::MAX).map(|()| listener)?));
    bound.map_err(|source| ServerError::Listen { key, address: address.to_owned(), source })
}
