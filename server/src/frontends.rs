//! Starts a member's frontends (its network services), in two phases.
//!
//! The first phase opens the ports before bootstrap, which can last until the other members have started.
//! Peers and health probes are served, and clients get an error that says what the member is waiting for.
//! [`Frontends::serve_clients`] starts the second phase.
//!
//! Start both phases on the tokio runtime of the worker threads, because they spawn their tasks on the
//! current runtime.

use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};

use futures_util::StreamExt;
use futures_util::stream::select;
use quorate_config::Config;
use quorate_console as console;
use quorate_console::logins::Logins;
use quorate_console::samples::Samples;
use quorate_consul::ConsulFrontend;
use quorate_dns as dns;
use quorate_frontends::Backend;
use quorate_frontends::administration::Administration;
use quorate_grpc::{self as grpc, peer_port};
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_transport::admin_socket;
use quorate_transport::connection_limit::ConnectionLimits;
use quorate_transport::listener::ListenerHandoff;
use quorate_transport::security::acceptor::Acceptor;
use quorate_zookeeper as zookeeper;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use crate::error::ServerError;
use crate::http;
use crate::listeners::Listeners;
use crate::member::Platform;
use crate::systemd;

/// The frontends of a member that does not serve clients yet.
pub struct Frontends {
    clients: ListenerHandoff,
    zookeeper: Vec<(TcpListener, Option<Acceptor>)>,
    dns: Option<dns::Sockets>,
    limits: ConnectionLimits,
    console: console::ConsoleFrontend,
    consul: Option<ConsulFrontend>,
    /// Gives the HTTP frontend access to the backend. Set once the member has started.
    backend: Arc<OnceLock<Backend>>,
    /// Gives the HTTP frontend access to the statistics of the ZooKeeper frontend.
    admin_server: Arc<OnceLock<zookeeper::ZooKeeperFrontend>>,
    /// Handles to the tasks that respond to clients with an error until bootstrap completes. Dropping the
    /// handles stops those tasks.
    rejecting: (oneshot::Sender<()>, Vec<TaskGuard>),
    tasks: Vec<TaskGuard>,
}

impl Frontends {
    /// Starts serving peers and health probes. `/readyz` fails once `stopping` is true.
    pub fn open(
        config: &Config,
        listeners: Listeners,
        platform: &Platform,
        metrics: &Metrics,
        stopping: watch::Receiver<bool>,
    ) -> Result<Frontends, ServerError> {
        let switch = &platform.switch;
        let backend = Arc::new(OnceLock::new());
        let admin_server = Arc::new(OnceLock::new());
        let probes = http::HttpFrontend {
            metrics: metrics.clone(),
            backend: backend.clone(),
            switch: switch.clone(),
            zookeeper: admin_server.clone(),
            stopping,
        };
        let console = console::ConsoleFrontend {
            components: Arc::default(),
            switch: switch.clone(),
            logins: Logins::new(platform.environment.clone()),
            may_write: config.console.as_ref().is_some_and(|console| console.may_write),
            samples: Samples::default(),
            polls: console::activity::Polls::default(),
            cluster_name: config.replica.cluster_name.as_str().into(),
        };
        let clients = ListenerHandoff::open(listeners.clients);
        let (started, has_started) = oneshot::channel();
        let mut tasks = vec![
            TaskGuard::spawn("systemd", systemd::report(probes.clone())),
            TaskGuard::spawn("http", http::serve(listeners.http, config.http_hosts.clone(), probes)),
            platform.threads.consensus.spawn("peers", peer_port::serve(listeners.peers, switch.clone())),
            TaskGuard::spawn(
                "grpc during bootstrap",
                grpc::startup::serve(clients.next_server(), switch.clone(), has_started),
            ),
        ];
        if let Some((listener, settings)) = listeners.console.zip(config.console.as_ref()) {
            tasks.push(TaskGuard::spawn(
                "console",
                console::serve(listener, settings.hosts.clone(), console.clone()),
            ));
        }
        let consul = config.consul.clone().map(|settings| ConsulFrontend::new(settings, switch.clone()));
        if let Some((listener, frontend)) = listeners.consul.zip(consul.clone()) {
            tasks.push(TaskGuard::spawn("consul", frontend.serve(listener)));
        }
        let mut rejecting = Vec::new();
        if let Some(sockets) = listeners.dns.clone() {
            rejecting.push(TaskGuard::spawn("dns during bootstrap", dns::serve_during_startup(sockets)));
        }
        for (listener, _) in &listeners.zookeeper {
            rejecting.push(TaskGuard::spawn(
                "zookeeper during bootstrap",
                zookeeper::startup::serve(duplicate(listener)?, listeners.limits.clients.clone()),
            ));
        }
        let Listeners { zookeeper, dns, limits, .. } = listeners;
        Ok(Frontends {
            clients,
            zookeeper,
            dns,
            limits,
            console,
            consul,
            backend,
            admin_server,
            rejecting: (started, rejecting),
            tasks,
        })
    }

    /// Starts serving clients, and returns the tasks of all frontends.
    pub fn serve_clients(
        self,
        config: &Config,
        backend: &Backend,
        administration: Administration,
        environment: &Environment,
    ) -> Vec<TaskGuard> {
        let mut tasks = self.tasks;
        let authenticator = &config.authenticator;
        self.backend.get_or_init(|| backend.clone());
        backend.coordinator.local().connections().resize(self.limits.admitted_clients);
        drop(self.rejecting);
        self.console.components.get_or_init(|| console::ConsoleComponents {
            backend: backend.clone(),
            authenticator: authenticator.clone(),
            administration: administration.clone(),
        });
        if let Some(consul) = &self.consul {
            consul.start(backend.clone(), authenticator.clone(), administration.clone());
        }
        let connections = match admin_socket::open(&config.replica.data_dir, self.limits.admin) {
            Ok(local) => select(self.clients.next_server(), local).boxed(),
            Err(error) => {
                tracing::warn!(%error, "cannot open the admin socket {}; continuing without it", admin_socket::NAME);
                self.clients.next_server()
            }
        };
        if let Some(address) = config.zookeeper_advertise.clone() {
            let membership = backend.admin.membership.clone();
            tasks
                .push(TaskGuard::spawn("advertised address", membership.keep_own_address_published(address)));
        }
        let xds_clients = administration.xds.clone();
        let xds = |context| quorate_xds::routes(context, xds_clients);
        let grpc =
            grpc::serve(connections, backend.clone(), authenticator.clone(), administration.clone(), xds);
        tasks.push(TaskGuard::spawn("grpc", async move {
            let _listener = self.clients;
            grpc.await;
        }));
        let frontend = zookeeper::ZooKeeperFrontend::new(
            backend,
            authenticator.clone(),
            administration,
            config.zookeeper_connections,
            config.zookeeper_reconfig,
            config.zookeeper.clone(),
            environment.clone(),
        );
        self.admin_server.get_or_init(|| frontend.clone());
        for (listener, acceptor) in self.zookeeper {
            let limit = self.limits.clients.clone();
            tasks.push(TaskGuard::spawn(
                "zookeeper",
                zookeeper::serve(frontend.clone(), listener, acceptor, limit),
            ));
        }
        if let Some((sockets, settings)) = self.dns.zip(config.dns.clone()) {
            let responder = dns::responder::Responder::new(
                backend.discovery.directory().clone(),
                settings,
                environment.clone(),
            );
            tasks.push(TaskGuard::spawn("dns", dns::serve(sockets, responder)));
        }
        tasks
    }
}

/// Returns a second handle to the same listening socket.
fn duplicate(listener: &TcpListener) -> Result<TcpListener, ServerError> {
    let socket = listener.as_fd().try_clone_to_owned().and_then(|fd| TcpListener::from_std(fd.into()));
    socket.map_err(ServerError::Runtime)
}
