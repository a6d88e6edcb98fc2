//! Builds a member without its frontends: storage, consensus, coordination and their tasks.
//!
//! The simulator also starts its members through this module, with a simulated [`Platform`].

use std::sync::Arc;
use std::time::Duration;

use quorate_config::Config;
pub use quorate_consensus::Platform;
use quorate_consensus::bootstrap::{self, Bootstrapped, cluster_id};
use quorate_consensus::peers::table::{LocalMember, PeerTable};
use quorate_consensus::repair::{self, DataDirectory, RepairHistory};
use quorate_consensus::startup::{self, Opened};
use quorate_consensus::{MemberVersion, Replica, Wiring};
use quorate_coordination::Coordinator;
use quorate_coordination::deadlines::Deadlines;
use quorate_core::cluster::version::MINIMUM_VERSION;
use quorate_frontends::Backend;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::threads::{Threads, blocking_io};
use quorate_state::local_state::LocalState;
use quorate_storage::boot_counter_file::{BootCounter, BootCounterFile};
use quorate_transport::peer::PeerSwitch;
use tokio::time::timeout;

use crate::error::ServerError;

/// How often a member under repair repeats what it waits for.
const REPAIR_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// How often a member that waits for its cluster version updates the reason.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// A running member, without its frontends.
pub struct Member {
    /// The components that frontends call.
    pub backend: Backend,
    /// The Raft replica.
    pub replica: Replica,
    /// This member's copy of the replicated state.
    pub local: Arc<LocalState>,
    /// The background tasks, which are aborted when dropped.
    pub tasks: Vec<TaskGuard>,
}

/// A member's open data directory.
pub struct Storage {
    opened: Opened,
    repairs: Arc<RepairHistory>,
    boot_counter_file: BootCounterFile,
    boot_counter: BootCounter,
}

/// Waits until this member may participate in Raft. A member that already has data may do so at once. A new
/// member must first bootstrap the cluster with the other initial members, or be accepted by a running
/// cluster.
pub async fn bootstrap(config: &Config, platform: &Platform) -> Result<Bootstrapped, ServerError> {
    let Platform { environment, transport, switch, disk, .. } = platform;
    let files = disk.files.as_ref();
    Ok(bootstrap::bootstrap_or_join(&config.replica, environment, transport.clone(), switch, files).await?)
}

/// Creates a new member's files, or opens an existing member's. Waits while those are damaged or missing.
pub async fn open(
    config: &Config,
    platform: &Platform,
    bootstrapped: &Bootstrapped,
    metrics: &Metrics,
) -> Result<Storage, ServerError> {
    let Platform { environment, transport, switch, disk, .. } = platform;
    let config = &config.replica;
    let repairs = Arc::new(RepairHistory::load(
        disk.files.clone(),
        config.data_dir.clone(),
        environment.clone(),
        metrics,
    ));
    let boot_counter_file = BootCounterFile::new(disk.files.clone(), &config.data_dir);
    let read_boot_counter =
        || bootstrap::read_boot_counter(&boot_counter_file, config.member.0, bootstrapped);
    let index_seed = environment.random_u64();
    if bootstrapped.is_new {
        let boot_counter = read_boot_counter()?;
        // Creating the files takes many syncs, while the other initial members still need responses.
        let (config, disk, metrics) = (config.clone(), disk.clone(), metrics.clone());
        let opened = blocking_io(move || startup::open(&config, &disk, true, &metrics, index_seed)).await?;
        return Ok(Storage { opened, repairs, boot_counter_file, boot_counter });
    }
    let directory =
        DataDirectory { disk: disk.clone(), history: repairs.clone(), metrics: metrics.clone(), index_seed };
    let opened = repair::open(directory, config, bootstrapped.cluster, transport.clone(), switch).await?;
    let boot_counter = read_boot_counter()?;
    Ok(Storage { opened, repairs, boot_counter_file, boot_counter })
}

/// Waits until the member may serve clients, and reports what it waits for.
pub async fn until_servable(replica: &Replica, coordinator: &Coordinator, switch: &PeerSwitch) {
    until_repaired(replica, switch).await;
    if !replica.has_minimum_version() {
        let status = format!(
            "waiting for a leader and a majority of the voters, to get cluster version {MINIMUM_VERSION}"
        );
        tracing::info!("{status}");
        switch.set_waits_for(&status);
        while timeout(STATUS_INTERVAL, replica.until_minimum_version()).await.is_err() {
            // The version is raised by a write, which a full disk also prevents.
            match coordinator.availability().check_ready() {
                Ok(()) => switch.set_waits_for(&status),
                Err(cause) => switch.set_waits_for(&format!("{status}; {cause}")),
            }
        }
        switch.set_waits_for("");
    }
}

/// Waits for the end of a repair. The member must serve no client until then, not even stale data, because its tree
/// and its access policy may be empty.
async fn until_repaired(replica: &Replica, switch: &PeerSwitch) {
    let mut waits = replica.repair_wait();
    while let Some(wait) = { *waits.borrow_and_update() } {
        let status = format!("this member is repairing damaged files, and waits for {wait}");
        tracing::warn!("{status}");
        switch.set_repair_status(&status);
        if let Ok(Err(_)) = timeout(REPAIR_LOG_INTERVAL, waits.changed()).await {
            // The repair has failed, which stops the member.
            std::future::pending::<()>().await;
        }
    }
}

impl Member {
    /// Starts Raft and the background tasks, and begins to serve peers.
    pub async fn start(
        config: &Config,
        platform: &Platform,
        bootstrapped: Bootstrapped,
        storage: Storage,
        metrics: Metrics,
    ) -> Result<Member, ServerError> {
        let has_unfinished_move = quorate_in_place::is_unfinished(config);
        let Config { replica: config, limits, resources, .. } = config;
        let Platform { environment, threads, transport, switch, observer, .. } = platform;
        let Storage { opened, repairs, boot_counter_file, boot_counter } = storage;
        let peer_table = Arc::new(PeerTable::new(LocalMember {
            member: config.member.0,
            boot_counter,
            is_verified: bootstrapped.is_verified,
            mark: environment.random_u64(),
            address: config.announced.clone(),
            initial_members: config.initial_members.clone(),
        }));
        let local = LocalState::new(config.member, opened.state, opened.applied_index);
        let local = local.written_by(threads.state.clone()).with_client_memory(resources.client_memory_bytes);
        let local = Arc::new(local.observed_by(observer.clone()));
        let deadlines = Arc::new(Deadlines::default());
        let started = startup::start_raft(
            config,
            &bootstrapped,
            peer_table,
            opened.stores,
            local.clone(),
            transport.clone(),
            &metrics,
        )
        .await?;
        if !local.cluster().ancestors.is_empty() {
            bootstrap::predecessor::check(config, &started, switch).await?;
        }
        let wiring = Wiring {
            started,
            touches: deadlines.clone(),
            avoids_leadership: config.avoids_leadership,
            local: local.clone(),
            workers: threads.workers.clone(),
            incarnation_ids: bootstrapped.incarnation_ids,
            name_id: cluster_id::by_name(&config.cluster_name),
            boot_counter_file,
            repairs,
            environment: environment.clone(),
            metrics: metrics.clone(),
        };
        let (replica, mut tasks) = wiring.start();
        switch.set(replica.peer_service());
        replica.handshake_with_all().await?;
        let coordinator = Coordinator::new(
            config.member,
            local.clone(),
            replica.clone(),
            limits.clone(),
            deadlines,
            metrics,
            environment.random_u64() >> 1,
        );
        let backend = Backend::new(coordinator);
        if has_unfinished_move {
            backend.monitor.report_unfinished_move();
        }
        if !config.peers.is_empty() {
            tasks.push(
                threads
                    .workers
                    .spawn("configured peers", backend.monitor.clone().watch_peers(config.clone())),
            );
        }
        tasks.extend(spawn_tasks(&backend, &local, threads, bootstrapped.peer_versions));
        Ok(Member { backend, replica, local, tasks })
    }
}

/// Spawns the background tasks that run both in a real server and in the simulator. They do I/O only through
/// the [`Platform`].
///
/// The tasks that keep sessions alive are spawned on the thread that applies log entries, where busy clients
/// cannot delay them.
fn spawn_tasks(
    backend: &Backend,
    local: &Arc<LocalState>,
    threads: &Threads,
    peer_versions: Vec<MemberVersion>,
) -> [TaskGuard; 12] {
    let Backend { coordinator, discovery, admin, .. } = backend;
    let Threads { state, workers, .. } = threads;
    let [heartbeats, serving, resends, expiry] = std::array::from_fn(|_| coordinator.clone());
    [
        state.spawn("event wakes", local.clone().run_event_wakes()),
        state.spawn("heartbeats", async move { heartbeats.sessions().run_heartbeats().await }),
        state.spawn("serving", async move { serving.availability().run_serving().await }),
        state.spawn("resends", async move { resends.writes().run_resends().await }),
        state.spawn("expiry", async move { expiry.sessions().run_expiry().await }),
        workers.spawn("admin requests", admin.clone().serve_peers()),
        workers.spawn("digests", admin.digests.clone().run()),
        workers.spawn("directory", discovery.clone().run_directory()),
        workers.spawn("automatic upgrade", admin.upgrades.clone().run_automatic_upgrade(peer_versions)),
        workers.spawn("reports", discovery.clone().run_reports()),
        workers.spawn("published membership", admin.membership.clone().run_publication()),
        workers.spawn("reply wakes", local.clone().run_reply_wakes()),
    ]
}
