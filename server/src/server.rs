//! Runs one member: binds its ports, bootstraps, starts its components, and shuts them down in order.

use std::sync::Arc;
use std::time::Duration;

use quorate_admin::audit::Audit;
use quorate_admin::resource_guard;
use quorate_config::Acceptors;
use quorate_config::Config;
use quorate_consensus::bootstrap::{Bootstrapped, assignment, check_directory, predecessor};
use quorate_consensus::snapshots::restore;
use quorate_consensus::startup::{CHECKPOINT, Disk, LOG, StorageError};
use quorate_consensus::{Replica, repair};
use quorate_core::cluster::version as cluster_version;
use quorate_core::error::{Error, ErrorKind};
use quorate_frontends::Backend;
use quorate_frontends::administration::Administration;
use quorate_frontends::xds_clients::Clients;
use quorate_grpc::prober::NetworkProber;
use quorate_in_place::Move;
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::threads::{ThreadPool, Threads, blocking_io};
use quorate_state::local_state::ApplyObserver;
use quorate_storage::data_dir::{DataDirLock, LOCK, lock_data_dir};
use quorate_transport::frames::client::FrameTransport;
use quorate_transport::peer::PeerSwitch;
use quorate_transport::pinned::PinnedTransport;
use quorate_transport::security::link_dialer::LinkDialer;
use tokio::sync::{oneshot, watch};

use crate::error::ServerError;
use crate::frontends::Frontends;
use crate::listeners::Listeners;
use crate::member::{self, Member, Platform};
use crate::systemd;

/// During shutdown, the pause between disconnecting the clients and stopping the tasks. It lets the clients
/// receive the error that makes them try another member.
const DRAIN: Duration = Duration::from_millis(300);
/// How often the member checks that its files still exist.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs one member until `shutdown` resolves. Notifies `ready` when the member first serves clients.
///
/// The calling thread becomes the member's consensus thread, so it should run nothing else.
pub async fn serve(
    config: Config,
    environment: Environment,
    shutdown: impl Future<Output = ()>,
    ready: oneshot::Sender<()>,
) -> Result<(), ServerError> {
    let pool = ThreadPool::start(config.resources.worker_threads).map_err(ServerError::Runtime)?;
    let outcome = run(config, environment, pool.threads(), shutdown, ready).await;
    pool.stop().await;
    outcome
}

async fn run(
    mut config: Config,
    environment: Environment,
    threads: &Threads,
    shutdown: impl Future<Output = ()>,
    ready: oneshot::Sender<()>,
) -> Result<(), ServerError> {
    tokio::pin!(shutdown);
    config.check_exposure()?;
    let metrics = Metrics::new();
    let acceptors = Acceptors::new(&config, &metrics, &environment)?;
    let workers = &threads.workers;
    let listeners =
        workers.run(Listeners::bind(config.clone(), acceptors.clone(), threads.consensus.clone())).await?;
    let probes_max = listeners.limits.health_checks;
    check_audit_log(&config)?;
    config.check_admin_password()?;
    // Locking would create a file in a directory that no member has used.
    if !config.replica.data_dir.join(LOCK).exists() {
        check_directory(&config.replica)?;
    }
    let lock = Arc::new(lock_data_dir(&config.replica.data_dir).map_err(StorageError::from)?);
    let _renewal = workers.enter(|| acceptors.renewal());
    let transport = Arc::new(FrameTransport::new(acceptors.dialer(config.tls.members)));
    let mut platform = Platform {
        environment: environment.clone(),
        threads: threads.clone(),
        transport: Arc::new(PinnedTransport::new(
            transport,
            threads.clone(),
            listeners.limits.calls_per_peer,
        )),
        switch: PeerSwitch::default(),
        disk: Disk::real(),
        observer: None,
    };
    let (stopping, is_stopping) = watch::channel(false);
    let frontends =
        workers.enter(|| Frontends::open(&config, listeners, &platform, &metrics, is_stopping))?;
    let preparing = async {
        repair::wait_for_identity(&config.replica, &platform.disk.files, &platform.switch).await;
        Move::prepare(&config, &platform).await
    };
    let in_place = tokio::select! {
        prepared = preparing => prepared?,
        () = &mut shutdown => return Ok(()),
    };
    let bootstrapped = tokio::select! {
        bootstrapped = bootstrap(&mut config, &platform) => bootstrapped?,
        () = &mut shutdown => return Ok(()),
    };
    // The probes would otherwise keep asking the operator to add this member, until it serves.
    platform.switch.set_waits_for("");

    crate::access::record_bootstrap(&config, &bootstrapped)?;
    let audit = open_audit_log(&config, bootstrapped.cluster, &metrics, &environment)?;
    platform.observer = audit.clone().map(|audit| Arc::new(audit) as Arc<dyn ApplyObserver>);
    let xds = Clients::new(&metrics, environment.clone());
    let storage = tokio::select! {
        storage = member::open(&config, &platform, &bootstrapped, &metrics) => storage?,
        () = &mut shutdown => return Ok(()),
    };
    let data_dir = &config.replica.data_dir;
    lock.watch(&[LOG, CHECKPOINT].map(|name| data_dir.join(name))).map_err(StorageError::from)?;
    restore::remove_marker(data_dir)?;
    let mut member = Member::start(&config, &platform, bootstrapped, storage, metrics).await?;
    let replica = member.replica.clone();
    // The other members learn of a repair, or of a new member's progress, from this member's monitor.
    let must_wait = replica.repair_wait().borrow().is_some() || !replica.has_minimum_version();
    if must_wait {
        member.tasks.extend(workers.enter(|| spawn_monitoring(&config, &member.backend, &acceptors)));
    }
    let preparing = async {
        member::until_servable(&replica, &member.backend.coordinator, &platform.switch).await;
        let access =
            crate::access::start(&config, &mut member, audit.as_ref(), &environment, workers).await?;
        if let Some(in_place) = in_place {
            in_place.complete(&member.backend, &platform).await?;
        }
        Ok(access)
    };
    let access = tokio::select! {
        access = preparing => access.map(Some),
        () = &mut shutdown => Ok(None),
        error = failure(&replica, &config, &lock) => Err(error),
    };
    let Ok(Some(access)) = access else {
        stop(member).await;
        return access.map(drop);
    };
    let administration =
        Administration { coordinator: member.backend.coordinator.clone(), access, audit, xds };
    workers.enter(|| {
        member.tasks.extend(frontends.serve_clients(&config, &member.backend, administration, &environment));
        if !must_wait {
            member.tasks.extend(spawn_monitoring(&config, &member.backend, &acceptors));
        }
        member.tasks.extend(spawn_host_tasks(&config, &member.backend, &acceptors, probes_max, ready));
    });
    member.tasks.push(TaskGuard::spawn(
        "memory release",
        crate::memory::run_release(member.local.clone(), threads.clone()),
    ));
    log_start(&config, &member);

    let is_restored = !member.local.cluster().ancestors.is_empty();
    let outcome = tokio::select! {
        () = &mut shutdown => Ok(()),
        error = failure(&replica, &config, &lock) => Err(error),
        error = predecessor::until_found(&replica, &config.replica), if is_restored => Err(error.into()),
    };
    stopping.send_replace(true);
    if !matches!(outcome, Err(ServerError::NeedsRestart(_) | ServerError::Removed)) {
        systemd::stopping();
    }
    if outcome.is_ok() {
        member.replica.retire().await;
    }
    stop(member).await;
    tracing::info!(member = %config.replica.member, "member stopped");
    outcome
}

/// Waits until this member may take part in Raft. If it takes its id from the cluster, stores that in `config`.
async fn bootstrap(config: &mut Config, platform: &Platform) -> Result<Bootstrapped, ServerError> {
    if config.replica.peers.is_empty() {
        return member::bootstrap(config, platform).await;
    }
    let Platform { environment, transport, switch, .. } = platform;
    let (replica, bootstrapped) =
        assignment::assign(&config.replica, environment, transport.clone(), switch).await?;
    config.replica = replica;
    Ok(bootstrapped)
}

/// Fails early, before bootstrap waits for other members, if the audit log cannot be written.
fn check_audit_log(config: &Config) -> Result<(), ServerError> {
    let Some((path, _)) = &config.audit_log else { return Ok(()) };
    Audit::check(path).map_err(|source| ServerError::Audit { path: path.clone(), source })
}

fn open_audit_log(
    config: &Config,
    cluster: u128,
    metrics: &Metrics,
    environment: &Environment,
) -> Result<Option<Audit>, ServerError> {
    let Some((path, bytes_max)) = &config.audit_log else { return Ok(None) };
    let audit = Audit::open(path, *bytes_max, cluster, metrics, environment.clone())
        .map_err(|source| ServerError::Audit { path: path.clone(), source })?;
    Ok(Some(if config.audit_reads { audit.with_reads() } else { audit }))
}

/// Spawns the tasks that measure this machine and report to the other members.
fn spawn_monitoring(config: &Config, backend: &Backend, acceptors: &Acceptors) -> [TaskGuard; 3] {
    let Backend { coordinator, monitor, diagnostics, .. } = backend.clone();
    let (data_dir, reserve_bytes) = (config.replica.data_dir.clone(), config.replica.disk_reserve_bytes);
    [
        TaskGuard::spawn("events", diagnostics.run(data_dir.clone())),
        TaskGuard::spawn("resource guard", resource_guard::run(coordinator, data_dir, reserve_bytes)),
        TaskGuard::spawn("monitor", monitor.run(acceptors.certificates.clone())),
    ]
}

/// Spawns the background tasks that use the real network or disk. The simulator replaces or omits
/// these tasks.
fn spawn_host_tasks(
    config: &Config,
    backend: &Backend,
    acceptors: &Acceptors,
    probes_max: usize,
    ready: oneshot::Sender<()>,
) -> [TaskGuard; 4] {
    let Backend { coordinator, discovery, links, .. } = backend.clone();
    let prober = NetworkProber::new(config.limits.check_targets.clone());
    let prober =
        Arc::new(prober.with_tls_files(config.tls.check_certificate.clone(), config.tls.check_ca.clone()));
    [
        TaskGuard::spawn("sources", discovery.clone().run_sources()),
        TaskGuard::spawn("health checks", discovery.run_checks(prober, probes_max)),
        TaskGuard::spawn("links", links.run(LinkDialer::new(acceptors.certificates.clone()))),
        TaskGuard::spawn("ready", async move {
            coordinator.availability().until_current().await;
            // Ignore the error: the caller of `serve` may have dropped the receiver.
            let _ = ready.send(());
        }),
    ]
}

async fn failure(replica: &Replica, config: &Config, lock: &Arc<DataDirLock>) -> ServerError {
    let reason = tokio::select! {
        reason = replica.failed() => reason,
        reason = until_files_are_lost(replica, lock) => reason,
        () = assignment::until_obsolete(replica, &config.replica), if !config.replica.peers.is_empty() => return ServerError::Removed,
    };
    replica.restart_purpose().map_or(ServerError::Stopped(reason), ServerError::NeedsRestart)
}

/// Waits until a file is lost that the next start would need, and returns the reason to stop. Writes to a deleted
/// file succeed, so the member would otherwise acknowledge entries that it does not store.
async fn until_files_are_lost(replica: &Replica, lock: &Arc<DataDirLock>) -> String {
    let mut previous = None;
    loop {
        replica.ticker().next(FILE_CHECK_INTERVAL).await;
        let lock = lock.clone();
        let files = replica.stored_files();
        match blocking_io(move || lock.verify(&files)).await.map_err(|error| error.to_string()) {
            // One failure proves nothing, because the member may have removed the file after listing it.
            Err(error) if previous.as_ref() == Some(&error) => {
                return format!(
                    "its data directory has lost files: {error}. Start the member again: it waits for the files, \
                     repairs itself from its peers, or says how to replace it"
                );
            }
            outcome => previous = outcome.err(),
        }
    }
}

fn log_start(config: &Config, member: &Member) {
    tracing::info!(
        member = %config.replica.member,
        clients = %config.client_listen,
        peers = %config.peer_listen,
        http = %config.http_listen,
        cluster = %format!("{:032x}", member.replica.cluster()),
        release = env!("CARGO_PKG_VERSION"),
        rules = %member.local.cluster().cluster_version,
        rules_known = %cluster_version::NEWEST_VERSION,
        "member started"
    );
}

/// Disconnects the clients, then stops the tasks and Raft.
async fn stop(Member { replica, local, tasks, .. }: Member) {
    replica.stop_serving();
    let reason = Error::new(ErrorKind::Unavailable, "this member is stopping; try another member");
    local.on_state_thread(move |local| local.disconnect_all(&reason)).await;
    tokio::time::sleep(DRAIN).await;
    drop(tasks);
    replica.shut_down().await;
}
