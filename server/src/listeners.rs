//! Binds a member's ports.

use quorate_config::{Acceptors, Config};
use quorate_dns as dns;
use quorate_runtime::threads::Executor;
use quorate_transport::connection_limit::ConnectionLimits;
use quorate_transport::listener::Listener;
use quorate_transport::security::TlsMode;
use quorate_transport::security::acceptor::{Acceptor, Port};
use tokio::net::TcpListener;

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
