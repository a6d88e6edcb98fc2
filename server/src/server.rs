//! Wiring: builds every room of a member, opens every door, and takes it all down in order.
//!
//! The only file that knows all rooms. Next room: frontends/.

use std::future::Future;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::select;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::rules;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use crate::config::{Config, ConfigError, Settings};
use crate::stdout::say;
use crate::systemd;
use crate::zoo_cfg;
use quorate_consensus::bootstrap::{self, Founded};
use quorate_consensus::cluster_id;
use quorate_consensus::peer_table::{Acquaintances, Introduction};
use quorate_consensus::startup::{self, Disk, StorageError};
use quorate_consensus::{Replica, Wiring};
use quorate_coordination::Coordinator;
use quorate_coordination::audit::Audit;
use quorate_coordination::deadlines::Deadlines;
use quorate_frontends::administration::Administration;
use quorate_frontends::console::logins::Logins;
use quorate_frontends::console::samples::Samples;
use quorate_frontends::xds::clients::Clients;
use quorate_frontends::{console, dns, grpc, http, peer_port, zookeeper};
use quorate_runtime::environment::Environment;
use quorate_runtime::logging;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::traces::Traces;
use quorate_state::local_state::{ApplyObserver, LocalState};
use quorate_storage::boot_counter_file::StartsFile;
use quorate_storage::data_dir::lock_data_dir;
use quorate_transport::admin_socket;
use quorate_transport::frames::client::FrameTransport;
use quorate_transport::listener::{Arrivals, Reception};
use quorate_transport::peer::PeerSwitch;
use quorate_transport::peer::PeerTransport;
use quorate_transport::security::acceptor::{Gate, Port};
use quorate_transport::security::certificates::{Certificates, Uses};
use quorate_transport::security::development::DevelopmentError;
use quorate_transport::security::dialer::Dialer;
use quorate_transport::security::files::TlsError;
use quorate_transport::security::link_dialer::LinkDialer;
use quorate_transport::security::metrics::{CertificateMeters, Refusals};
use quorate_transport::security::{AdminAccess, TlsMode};

/// How long clients get to notice that this member stops.
const DRAIN: Duration = Duration::from_millis(300);
/// Memory that is free goes back to the system this often.
const GIVE_BACK: Duration = Duration::from_secs(5);
/// How long the process waits for what still runs on threads: a name that no server knows is looked up
/// for longer than anybody who stops a member waits.
const LEFT_BEHIND: Duration = Duration::from_secs(3);

/// Why a member does not start, or stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The configuration cannot be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An address cannot be listened on.
    #[error("{key} = {address:?}: {source}")]
    Listen {
        /// The configuration's key.
        key: &'static str,
        /// The address.
        address: String,
        /// Why.
        source: std::io::Error,
    },
    /// A certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The member may not take part.
    #[error(transparent)]
    Founding(#[from] bootstrap::FoundingError),
    /// Raft stopped: a disk failed, or the log contradicts itself.
    #[error("the member has stopped: {0}")]
    Stopped(String),
    /// The async runtime cannot be made.
    #[error("runtime: {0}")]
    Runtime(std::io::Error),
    /// The temporary directory of `dev` cannot be made.
    #[error("temporary directory: {0}; name one with --data-dir")]
    Scratch(std::io::Error),
    /// The audit log cannot be opened.
    #[error("audit_log = {path:?}: {source}")]
    Audit {
        /// The file.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
    /// Traces cannot be sent.
    #[error("otlp_endpoint: {0}")]
    Traces(String),
    /// `dev --tls` has no certificates.
    #[error(transparent)]
    Development(#[from] DevelopmentError),
    /// Not enough ports above the base.
    #[error("--port {base}: the members' ports would pass 65535; choose a lower one")]
    DevPorts {
        /// The base.
        base: u16,
    },
}

/// Runs one member until SIGTERM or SIGINT.
pub fn run(
    config_path: Option<PathBuf>,
    zoo_cfg_path: Option<PathBuf>,
    settings: Settings,
) -> Result<(), ServerError> {
    let (settings, ignored) = match (config_path, zoo_cfg_path) {
        (Some(path), _) => (settings.or(Settings::read(&path)?), Vec::new()),
        (None, Some(path)) => zoo_cfg::read(&path, settings)?,
        (None, None) => (settings, Vec::new()),
    };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(ServerError::Runtime)?;
    // What sends traces runs on it.
    let entered = runtime.enter();
    let traces =
        settings.otlp_endpoint.as_deref().map(Traces::start).transpose().map_err(ServerError::Traces)?;
    let (traces, gathering) = traces.unzip();
    let filter = format!("info,{}", quorate_consensus::LOG_FILTER);
    logging::install_with(gathering, settings.log_json.unwrap_or(false), &filter);
    for line in ignored {
        tracing::warn!("zoo.cfg: {line}");
    }
    let config = settings.into_config()?;
    if config.admin_access == AdminAccess::Anyone {
        tracing::warn!(
            "every client may change the members and read all data: admin_access = \"roles\" ends that"
        );
    }
    drop(entered);
    let outcome = runtime.block_on(async {
        let (ready, _) = oneshot::channel();
        let outcome = serve(config, Environment::system(), stop_signal(), ready).await;
        if let Some(traces) = traces {
            traces.end().await;
        }
        outcome
    });
    runtime.shutdown_timeout(LEFT_BEHIND);
    outcome
}

/// Makes a data directory out of a snapshot file, and says so: to people, or as JSON.
pub fn restore(
    snapshot: &Path,
    json: bool,
    config_path: Option<PathBuf>,
    settings: Settings,
) -> Result<(), ServerError> {
    let settings = match config_path {
        Some(path) => settings.or(Settings::read(&path)?),
        None => settings,
    };
    logging::install(settings.log_json.unwrap_or(false), "warn");
    let config = settings.into_config()?;
    let restored = quorate_consensus::restore::restore(&config.replica, snapshot, &Environment::system())?;
    let (member, data_dir) = (config.replica.member, config.replica.data_dir.display());
    if json {
        let document = serde_json::json!({
            "data_dir": config.replica.data_dir, "member": member.0, "znodes": restored.znodes, "zxid": restored.zxid,
        });
        say(&format!("{document}\n"));
        return Ok(());
    }
    say(&format!(
        "Restored {} znodes into {data_dir} for member {member}; transactions go on from {}.\n\
         Start it: quorated serve --member-id {member} --data-dir {data_dir} …\n\
         It is a new cluster of one member. Add others: quorate cluster add ID --peer H:P --client H:P, then promote.\n",
        restored.znodes, restored.zxid,
    ));
    Ok(())
}

/// Resolves at SIGTERM or SIGINT, counted from the call: one that comes while a member loads is not lost.
///
/// # Panics
/// Outside a runtime.
pub fn stop_signal() -> impl Future<Output = ()> {
    use tokio::signal::unix::{SignalKind, signal};
    let signals = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
    async {
        match signals {
            (Ok(mut terminate), Ok(mut interrupt)) => {
                tokio::select! {
                    _ = terminate.recv() => tracing::info!("SIGTERM: stopping"),
                    _ = interrupt.recv() => tracing::info!("SIGINT: stopping"),
                }
            }
            (Err(error), _) | (_, Err(error)) => {
                tracing::error!(%error, "signals cannot be heard; kill -9 is the only way to stop this member");
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Allows this process as many open files as the system lets it have: each client is one.
pub fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = rustix::process::Rlimit { current: limit.maximum, ..limit };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::debug!(%error, "the limit of open files stays");
    }
}

/// Runs one member until `shutdown` resolves. `ready` is told when it first has a quorum.
pub async fn serve(
    config: Config,
    environment: Environment,
    shutdown: impl Future<Output = ()>,
    ready: oneshot::Sender<()>,
) -> Result<(), ServerError> {
    tokio::pin!(shutdown);
    let clients = listen("client_listen", &config.client_listen).await?;
    let peers = listen("peer_listen", &config.peer_listen).await?;
    let pages = listen("http_listen", &config.http_listen).await?;
    let metrics = Metrics::new();
    let gates = Gates::new(&config, &metrics, &environment)?;
    if let Some((path, _)) = &config.audit_log {
        // Before the member waits for others.
        Audit::check(path).map_err(|source| ServerError::Audit { path: path.clone(), source })?;
    }
    let mut zookeeper_listeners = Vec::new();
    if let Some(address) = &config.zookeeper_listen {
        zookeeper_listeners.push((listen("zookeeper_listen", address).await?, None));
    }
    if let Some(address) = &config.zookeeper_tls_listen {
        let gate = gates.at(Port::Zookeeper, TlsMode::Required);
        zookeeper_listeners.push((listen("zookeeper_tls_listen", address).await?, Some(gate)));
    }
    let dns_sockets = match &config.dns {
        Some(dns) => {
            let opened = dns::listen(&dns.listen).await;
            Some(opened.map_err(|source| ServerError::Listen {
                key: "dns_listen",
                address: dns.listen.clone(),
                source,
            })?)
        }
        None => None,
    };
    let console_listener = match &config.console {
        Some(console) => Some((listen("console_listen", &console.listen).await?, console.hosts.clone())),
        None => None,
    };
    let _lock = lock_data_dir(&config.replica.data_dir).map_err(StorageError::from)?;

    // Before the member waits for others: until then, who looks after it must not take it for dead.
    let (stopping, is_stopping) = watch::channel(false);
    let known = Arc::new(OnceLock::new());
    let switch = PeerSwitch::default();
    let pages_of = http::Door {
        metrics: metrics.clone(),
        coordinator: known.clone(),
        switch: switch.clone(),
        stopping: is_stopping,
    };
    let _reporting = TaskGuard::spawn("systemd", systemd::report(pages_of.clone()));
    let http_door = TaskGuard::spawn(
        "http door",
        http::serve(
            Arrivals::of_anybody(pages, gates.at(Port::Http, config.tls.http)),
            config.http_hosts.clone(),
            pages_of,
        ),
    );
    let console = console::Door {
        inside: Arc::default(),
        switch: switch.clone(),
        logins: Logins::new(environment.clone()),
        may_write: config.console.as_ref().is_some_and(|console| console.may_write),
        samples: Samples::default(),
    };
    let console_door = console_listener.map(|(listener, hosts)| {
        // It shows what clients may read, so who gets in there gets in here.
        let arrivals = Arrivals::of_clients(listener, gates.at(Port::Console, config.tls.clients));
        TaskGuard::spawn("console", console::serve(arrivals, hosts, console.clone()))
    });
    let _renewal = gates.renewal();
    // The peer port answers as early: founders ask each other whether they are fresh.
    let mut ground = Ground {
        environment,
        transport: Arc::new(FrameTransport::new(gates.dialer(config.tls.members))),
        switch: switch.clone(),
        disk: Disk::machine(),
        observer: None,
    };
    let peers = Arrivals::of_anybody(peers, gates.at(Port::Members, config.tls.members));
    let peer_door = TaskGuard::spawn("peer door", peer_port::serve(peers, ground.switch.clone()));
    let (part, is_part) = oneshot::channel();
    let clients = Arrivals::of_clients(clients, gates.at(Port::Clients, config.tls.clients));
    let clients = Reception::open(clients);
    let waiting = grpc::waiting::refuse(clients.next_server(), switch.clone(), is_part);
    let waiting_clients = TaskGuard::spawn("waiting grpc door", waiting);
    let waiting_sessions = open_waiting_doors(&zookeeper_listeners)?;
    let founded = tokio::select! {
        founded = found(&config, &ground) => founded?,
        () = &mut shutdown => return Ok(()),
    };

    let audit = match &config.audit_log {
        Some((path, bytes_max)) => {
            let opened = Audit::open(path, *bytes_max, founded.cluster, &metrics, ground.environment.clone());
            let audit = opened.map_err(|source| ServerError::Audit { path: path.clone(), source })?;
            Some(if config.audit_reads { audit.with_reads() } else { audit })
        }
        None => None,
    };
    ground.observer = audit.clone().map(|audit| Arc::new(audit) as Arc<dyn ApplyObserver>);
    let xds = Clients::new(&metrics, ground.environment.clone());
    let rooms = open_rooms(&config, &ground, founded, metrics).await?;
    let Rooms { coordinator, replica, local, mut tasks } = rooms;
    known.get_or_init(|| coordinator.clone());
    tasks.push(waiting_clients);
    drop((part, waiting_sessions));
    let administration = Administration { access: config.admin_access, audit, xds };
    console.inside.get_or_init(|| console::Inside {
        coordinator: coordinator.clone(),
        authenticator: config.authenticator.clone(),
        administration: administration.clone(),
    });
    tasks.extend(console_door);
    let callers = match admin_socket::open(&config.replica.data_dir) {
        Ok(local) => select(clients.next_server(), local).boxed(),
        Err(error) => {
            tracing::warn!(%error, "{}: nobody can look after this member by it", admin_socket::NAME);
            clients.next_server()
        }
    };
    let grpc =
        grpc::serve(callers, coordinator.clone(), config.authenticator.clone(), administration.clone());
    let door = zookeeper::Door::new(
        coordinator.clone(),
        config.authenticator.clone(),
        administration,
        config.zookeeper_connections,
        config.zookeeper_reconfig,
    );
    for (listener, gate) in zookeeper_listeners {
        let serving = zookeeper::serve(door.clone(), listener, gate);
        tasks.push(TaskGuard::spawn("zookeeper door", serving));
    }
    if let Some((sockets, dns)) = dns_sockets.zip(config.dns.clone()) {
        let answers = dns::answers::Answers::new(coordinator.clone(), dns, ground.environment.clone());
        tasks.push(TaskGuard::spawn("dns door", dns::serve(sockets, answers)));
    }
    let guard =
        coordinator.clone().run_room_guard(config.replica.data_dir.clone(), config.disk_reserve_bytes);
    tasks.push(TaskGuard::spawn("room guard", guard));
    tasks.push(TaskGuard::spawn("monitor", coordinator.clone().run_monitor(gates.certificates.clone())));
    let targets = config.limits.check_targets.clone();
    let checks = coordinator.clone().run_checks(Arc::new(grpc::prober::NetworkProber::new(targets)));
    tasks.push(TaskGuard::spawn("health checks", checks));
    let links = coordinator.clone().run_links(LinkDialer::new(gates.certificates.clone()));
    tasks.push(TaskGuard::spawn("links", links));
    tasks.push(TaskGuard::spawn("grpc door", grpc));
    tasks.push(TaskGuard::spawn("ready", announce(coordinator.clone(), ready)));
    tasks.push(TaskGuard::spawn("memory", give_back_memory()));
    tracing::info!(
        member = %config.replica.member,
        clients = %config.client_listen,
        peers = %config.peer_listen,
        http = %config.http_listen,
        cluster = %format!("{:032x}", replica.cluster()),
        release = env!("CARGO_PKG_VERSION"),
        rules = %local.with_state(|state| state.rules()),
        rules_known = %rules::NEWEST,
        "member runs"
    );

    let outcome = tokio::select! {
        () = &mut shutdown => Ok(()),
        reason = replica.failed() => Err(ServerError::Stopped(reason)),
    };
    stopping.send_replace(true);
    systemd::stopping();
    if outcome.is_ok() {
        replica.hand_over().await;
    }
    replica.stop_serving();
    local.end_everything(&Error::new(ErrorKind::Unavailable, "this member is stopping; try another"));
    tokio::time::sleep(DRAIN).await;
    drop(tasks);
    drop((http_door, peer_door));
    replica.shut_down().await;
    tracing::info!(member = %config.replica.member, "member stopped");
    outcome
}

/// The gates of all ports, which share the member's certificates.
struct Gates {
    certificates: Option<Certificates>,
    refusals: Refusals,
}

impl Gates {
    fn new(config: &Config, metrics: &Metrics, environment: &Environment) -> Result<Gates, TlsError> {
        let tls = &config.tls;
        let uses = Uses {
            clients: tls.clients != TlsMode::Off || config.zookeeper_tls_listen.is_some(),
            members: (tls.members != TlsMode::Off).then(|| tls.member_names.clone()),
        };
        let load =
            |files| Certificates::load(files, uses, CertificateMeters::new(metrics), environment.clone());
        let certificates = tls.files.clone().map(load).transpose()?;
        if tls.clients == TlsMode::Required && config.zookeeper_listen.is_some() {
            tracing::warn!(
                "zookeeper_listen takes plain text beside client_tls = \"required\": zookeeper_tls_listen does not"
            );
        }
        Ok(Gates { certificates, refusals: Refusals::new(metrics) })
    }

    fn at(&self, port: Port, mode: TlsMode) -> Gate {
        Gate::new(port, mode, self.certificates.clone(), self.refusals.clone())
    }

    fn dialer(&self, mode: TlsMode) -> Dialer {
        Dialer::new(mode, self.certificates.clone())
    }

    /// Takes up what changes in the certificates' files.
    fn renewal(&self) -> Option<TaskGuard> {
        let certificates = self.certificates.clone()?;
        Some(TaskGuard::spawn("certificates", certificates.run_renewal()))
    }
}

/// What a member stands on: the machine, or the simulator.
pub struct Ground {
    /// Clock and randomness.
    pub environment: Environment,
    /// Carries messages to peers.
    pub transport: Arc<dyn PeerTransport>,
    /// Where peers' messages arrive.
    pub switch: PeerSwitch,
    /// What must not be lost.
    pub disk: Disk,
    /// Told of every apply.
    pub observer: Option<Arc<dyn ApplyObserver>>,
}

/// Everything of a member behind its doors.
pub struct Rooms {
    /// The face that doors see.
    pub coordinator: Coordinator,
    /// This member's part in the agreement.
    pub replica: Replica,
    /// Its copy of the state.
    pub local: Arc<LocalState>,
    /// Its tasks; they end when these are dropped.
    pub tasks: Vec<TaskGuard>,
}

/// What was needed for a moment (a large request, a checkpoint) is not kept for good.
async fn give_back_memory() {
    loop {
        tokio::time::sleep(GIVE_BACK).await;
        quorate_allocator::give_back();
    }
}

/// Whether this member may take part; waits until that is known.
pub async fn found(config: &Config, ground: &Ground) -> Result<Founded, ServerError> {
    let Ground { environment, transport, switch, disk, .. } = ground;
    let files = disk.files.as_ref();
    Ok(bootstrap::found_or_join(&config.replica, environment, transport.clone(), switch, files).await?)
}

/// Builds every room of a member on its disk, and lets it answer its peers: all of a member but its
/// doors. The simulator begins here.
pub async fn open_rooms(
    config: &Config,
    ground: &Ground,
    founded: Founded,
    metrics: Metrics,
) -> Result<Rooms, ServerError> {
    let Ground { environment, transport, switch, disk, observer } = ground;
    let starts_file = StartsFile::new(disk.files.clone(), &config.replica.data_dir);
    let starts = bootstrap::read_starts(&starts_file, config.replica.member.0, &founded)?;
    let acquaintances = Arc::new(Acquaintances::new(Introduction {
        member: config.replica.member.0,
        cluster: founded.cluster,
        starts,
        is_verified: founded.is_verified,
        mark: environment.random_u64(),
        address: config.replica.present.clone(),
        named: config.replica.founders.clone(),
    }));
    let opened = startup::open(&config.replica, disk, founded.is_new, &metrics, environment.random_u64())?;
    let local = LocalState::new(config.replica.member, opened.state, opened.applied_index);
    let local = Arc::new(local.observed_by(observer.clone()));
    let deadlines = Arc::new(Deadlines::default());
    let started = startup::start_raft(
        &config.replica,
        &founded,
        acquaintances.clone(),
        opened.stores,
        local.clone(),
        transport.clone(),
        &metrics,
    )
    .await?;
    let (replica, mut tasks) = Replica::start(Wiring {
        member: config.replica.member,
        cluster: founded.cluster,
        raft: started.raft,
        transport: transport.clone(),
        touches: deadlines.clone(),
        local: local.clone(),
        snapshots: started.snapshots,
        births: founded.births,
        name_id: cluster_id::by_name(&config.replica.cluster_name),
        acquaintances,
        starts_in_log: started.starts_in_log,
        starts_file,
        log: started.log,
        suspension: started.suspension,
        lease: config.replica.timing.election_max,
        heartbeat: config.replica.timing.heartbeat,
        environment: environment.clone(),
        metrics: metrics.clone(),
    });
    switch.set(Arc::new(replica.peer_service()));
    replica.greet_everybody().await?;
    let coordinator = Coordinator::new(
        config.replica.member,
        local.clone(),
        replica.clone(),
        config.limits.clone(),
        deadlines,
        metrics,
        environment.random_u64() >> 1,
    );
    tasks.push(TaskGuard::spawn("wakes", local.clone().run_wakes()));
    tasks.push(TaskGuard::spawn("heartbeats", coordinator.clone().run_heartbeats()));
    tasks.push(TaskGuard::spawn("serving", coordinator.clone().run_serving()));
    tasks.push(TaskGuard::spawn("resends", coordinator.clone().run_resends()));
    tasks.push(TaskGuard::spawn("expiry", coordinator.clone().run_expiry()));
    tasks.push(TaskGuard::spawn("digests", coordinator.clone().run_comparisons()));
    tasks.push(TaskGuard::spawn("directory", coordinator.clone().run_directory()));
    tasks.push(TaskGuard::spawn("first upgrade", coordinator.clone().run_first_upgrade()));
    tasks.push(TaskGuard::spawn("reports", coordinator.clone().run_reports()));
    tasks.push(TaskGuard::spawn("published membership", coordinator.clone().run_publication()));
    Ok(Rooms { coordinator, replica, local, tasks })
}

/// The ZooKeeper ports answer before the member is part of its cluster.
fn open_waiting_doors(listeners: &[(TcpListener, Option<Gate>)]) -> Result<Vec<TaskGuard>, ServerError> {
    let mut doors = Vec::new();
    for (listener, _) in listeners {
        doors.push(TaskGuard::spawn("waiting zookeeper door", zookeeper::waiting::refuse(twin(listener)?)));
    }
    Ok(doors)
}

/// A second owner of the same port.
fn twin(listener: &TcpListener) -> Result<TcpListener, ServerError> {
    let twin = listener.as_fd().try_clone_to_owned().and_then(|twin| TcpListener::from_std(twin.into()));
    twin.map_err(ServerError::Runtime)
}

async fn listen(key: &'static str, address: &str) -> Result<TcpListener, ServerError> {
    let bound = match TcpListener::bind(address).await {
        // A machine without IPv6 has all its addresses in IPv4.
        Err(_) if address.starts_with("[::]:") => TcpListener::bind(address.replace("[::]", "0.0.0.0")).await,
        bound => bound,
    };
    bound.map_err(|source| ServerError::Listen { key, address: address.to_owned(), source })
}

/// Notifies the caller when this member first serves clients.
async fn announce(coordinator: Coordinator, ready: oneshot::Sender<()>) {
    coordinator.until_current().await;
    // The caller may not be waiting.
    let _ = ready.send(());
}
