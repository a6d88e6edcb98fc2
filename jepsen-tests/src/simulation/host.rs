//! A simulated host. Its disk and clock persist while its member starts, crashes and restarts.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_config::{Config, Settings};
use quorate_consensus::bootstrap::BootstrapError;
use quorate_consensus::peers::messages::MemberStatus;
use quorate_consensus::repair::wait_for_identity;
use quorate_consensus::startup::SegmentSizes;
use quorate_coordination::Coordinator;
use quorate_core::id::MemberId;
use quorate_core::injected_bugs::{InjectedBug, is_injected};
use quorate_runtime::environment::Environment;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::scheduler::Scheduler;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::threads::Threads;
use quorate_server::error::ServerError;
use quorate_server::member::{Member, Platform, bootstrap, open, until_servable};
use quorate_transport::peer::PeerSwitch;
use quorate_transport::peer::PeerTransport;
use tokio::sync::Notify;

use super::clock::Clock;
use super::disk::{DiskContents, Tripwire, data_dir};
use super::disk_latency::{DiskFault, DiskLatency};
use super::early_acks::EarlyAcks;
use super::environment::SteadyDelays;
use super::incarnation::{Incarnation, Node};
use super::invariants::Inspector;
use super::linked_cluster::LinkedCluster;
use super::network::{Endpoint, Network};
use super::slow_snapshots::SlowSnapshots;
use super::socket::{Sockets, address};
use super::starvation::{BURSTS_MS, PAUSES_MS, starve};
use super::violations::Violations;

/// State shared by all hosts.
#[derive(Clone)]
pub struct Shared {
    /// The simulated network.
    pub network: Network,
    /// Checks invariants on every applied entry.
    pub inspector: Inspector,
    /// Collects invariant violations.
    pub violations: Violations,
}

/// The cluster configuration, generated from the seed.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The number of initial members.
    pub members: u64,
    /// The number of log bytes that triggers a checkpoint.
    pub checkpoint_bytes: u64,
    /// The maximum time between checkpoints.
    pub checkpoint_interval: Duration,
    /// The sizes of log segments.
    pub segments: SegmentSizes,
    /// The maximum latency of a batch of log writes, apart from occasional spikes.
    pub disk_slowest: Duration,
    /// The steady round trips and sync times.
    pub delays: SteadyDelays,
}

impl Setup {
    /// Returns the configuration of an initial member, or of a joining member if `join` is set.
    pub fn config(&self, member: Node, join: bool) -> Config {
        let initial_members: Vec<String> =
            (1..=self.members).map(|id| format!("{id}={}/{id}:7400", address(id))).collect();
        let settings = Settings {
            member_id: Some(member),
            data_dir: Some(data_dir(member)),
            initial_cluster: Some(initial_members.join(",")),
            cluster_name: Some("simulation".into()),
            join: Some(join),
            client_listen: Some(format!("{member}:7400")),
            peer_listen: Some(address(member)),
            http_listen: Some(format!("{member}:7480")),
            ..Settings::default()
        };
        let mut config = settings.into_config().expect("the simulation's settings are complete");
        config.replica.checkpoints.log_bytes = self.checkpoint_bytes;
        config.replica.checkpoints.interval = self.checkpoint_interval;
        config
    }
}

/// A simulated host that runs one member.
pub struct Host {
    /// The member's id, which is also its network address.
    pub node: Node,
    /// The host's wall clock.
    pub clock: Clock,
    shared: Shared,
    config: Config,
    segments: SegmentSizes,
    disk_slowest: Duration,
    latency: DiskLatency,
    scheduler: Scheduler,
    /// The task that keeps pausing the member, while it is starved.
    starvation: Option<TaskGuard>,
    pub(super) media: DiskContents,
    running: Option<Running>,
    tripped: Arc<Notify>,
    random: fastrand::Rng,
    operations: u64,
    lost: Arc<Loss>,
}

/// What a member's disk has lost, and whether the member has detected that.
#[derive(Debug, Default)]
struct Loss {
    is_lost: AtomicBool,
    is_noticed: AtomicBool,
    /// Whether a fault of its files permits the member to stop, or not to start.
    may_fail: AtomicBool,
    /// Whether the latest start has failed.
    has_failed: AtomicBool,
    /// Whether the latest start has yet to open its files.
    is_opening: AtomicBool,
}

/// The running incarnation of a member.
struct Running {
    incarnation: Incarnation,
    wire: Arc<Tripwire>,
    components: Arc<Mutex<Option<Member>>>,
}

impl Host {
    /// Creates a stopped host with an empty disk.
    pub fn new(
        config: Config,
        setup: &Setup,
        shared: Shared,
        clock: Clock,
        random: fastrand::Rng,
        tripped: Arc<Notify>,
    ) -> Host {
        let node = config.replica.member.0;
        for other in 1..node {
            let one_way = setup.delays.round_trip_between(node, other) / 2;
            shared.network.add_delay(node, other, one_way);
            shared.network.add_delay(other, node, one_way);
        }
        let latency = DiskLatency::default();
        latency.set_steady(setup.delays.sync_of(node));
        Host {
            node,
            clock,
            shared,
            config,
            lost: Arc::default(),
            segments: setup.segments,
            disk_slowest: setup.disk_slowest,
            latency,
            scheduler: Scheduler::default(),
            starvation: None,
            media: DiskContents::default(),
            running: None,
            tripped,
            random,
            operations: 0,
        }
    }

    /// Returns the number of checkpoints since the last compaction.
    pub fn checkpoints_since_compaction(&self) -> u64 {
        self.media.checkpoints.commits()
    }

    /// Makes every compaction run out of space, although the disk reports enough.
    pub fn limit_disk_by_quota(&self) {
        self.media.checkpoints.limit_by_quota();
    }

    /// Sets the free space that the disk reports.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.media.files.set_free_bytes(bytes);
    }

    /// Removes the quota, and returns how many compactions and received snapshots have exceeded it.
    pub fn remove_disk_quota(&self) -> u64 {
        self.media.checkpoints.remove_quota()
    }

    /// Makes the member lead only while no other voter can, from its next start on.
    pub fn avoid_leadership(&mut self) {
        self.config.replica.avoids_leadership = true;
    }

    /// Starts the member unless it is already running.
    pub fn start(&mut self) {
        if self.running.is_some() {
            return;
        }
        self.lost.has_failed.store(false, Ordering::Relaxed);
        self.lost.is_opening.store(true, Ordering::Relaxed);
        let incarnation = Incarnation::begin_under(self.node, self.scheduler.clone());
        let wire = Arc::new(Tripwire::new(incarnation.clone(), self.tripped.clone()));
        let components = Arc::new(Mutex::new(None));
        let sockets = Sockets { network: self.shared.network.clone(), incarnation: incarnation.clone() };
        let mut transport: Arc<dyn PeerTransport> = Arc::new(SlowSnapshots::new(sockets));
        if is_injected(InjectedBug::ReplyBeforeCommit) {
            transport = Arc::new(EarlyAcks(transport));
        }
        let platform = Platform {
            environment: Environment::new(self.clock.clone()),
            threads: Threads::default(),
            transport,
            switch: PeerSwitch::default(),
            disk: self.media.mount(
                &wire,
                self.segments,
                self.disk_slowest,
                self.latency.clone(),
                self.random.fork(),
            ),
            observer: Some(self.shared.inspector.observer(incarnation.clone())),
        };
        self.shared.network.trace.note(format_args!("start {}", self.node));
        let reachable =
            Endpoint { incarnation: incarnation.clone(), peers: platform.switch.clone(), clients: None };
        self.shared.network.listen(reachable);
        let boot = Boot {
            config: self.config.clone(),
            platform,
            incarnation: incarnation.clone(),
            shared: self.shared.clone(),
            components: components.clone(),
            lost: self.lost.clone(),
            stopped: self.tripped.clone(),
        };
        let booting = boot.run();
        incarnation.spawn(booting);
        self.running = Some(Running { incarnation, wire, components });
    }

    /// Sets the steady time of the log's syncs that begin from now on.
    pub fn set_sync_time(&self, sync: Duration) {
        self.latency.set_steady(sync);
    }

    /// Replaces the fault of the disk. `None` heals it.
    pub fn set_disk_fault(&self, fault: Option<DiskFault>) {
        self.shared.network.trace.note(format_args!("disk {} {fault:?}", self.node));
        self.latency.set_fault(fault);
    }

    /// Sets whether the member runs only in short bursts.
    pub fn set_starved(&mut self, is_starved: bool) {
        if is_starved == self.is_starved() {
            return;
        }
        self.shared.network.trace.note(format_args!("starved {} {is_starved}", self.node));
        self.starvation = is_starved.then(|| self.spawn_pauses(PAUSES_MS, BURSTS_MS));
        self.scheduler.resume();
    }

    /// Starves the member with pauses and bursts of these lengths.
    pub fn pause_repeatedly(&mut self, pause: Duration, burst: Duration) {
        let exactly = |length: Duration| length.as_millis() as u64..length.as_millis() as u64 + 1;
        self.starvation = Some(self.spawn_pauses(exactly(pause), exactly(burst)));
    }

    fn spawn_pauses(&mut self, pauses_ms: Range<u64>, bursts_ms: Range<u64>) -> TaskGuard {
        TaskGuard::spawn(
            "starvation",
            starve(self.scheduler.clone(), self.random.fork(), pauses_ms, bursts_ms),
        )
    }

    /// Returns whether the member runs only in short bursts.
    pub fn is_starved(&self) -> bool {
        self.starvation.is_some()
    }

    /// Runs `work` as part of the member, so that it shares the member's pauses.
    pub async fn run<T: 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.scheduler.adopt(Box::pin(work)).await
    }

    /// Returns the current fault of the disk.
    pub fn disk_fault(&self) -> Option<DiskFault> {
        self.latency.fault()
    }

    /// Crashes the member with a power loss: unsynced writes are lost or torn.
    pub fn crash(&mut self) {
        let Some(Running { incarnation, wire, components }) = self.running.take() else { return };
        incarnation.end();
        self.operations += wire.operations();
        self.shared.network.trace.note(format_args!("crash {}", self.node));
        let random = &mut self.random;
        // Choose the percentage of unsynced sectors that survive. One crash in three keeps none, like a power
        // loss on most disks.
        let spared = [0, 50, 90][random.usize(..3)];
        self.media.crash(|| random.u32(..100) < spared);
        let Some(Member { replica, tasks, .. }) = components.lock().take() else { return };
        drop(tasks);
        // The replica can no longer reach the disk or the network. Shutting it down only frees its memory.
        self.shared.network.spawn_detached(async move { replica.shut_down().await });
    }

    /// Crashes the member and replaces its disk with an empty one.
    pub fn lose_disk(&mut self) {
        self.crash();
        self.media = DiskContents::default();
        self.lost.is_lost.store(true, Ordering::Relaxed);
    }

    /// Sets whether a fault of its files permits the member to stop, or not to start.
    pub fn permit_failure(&self, may_fail: bool) {
        self.lost.may_fail.store(may_fail, Ordering::Relaxed);
    }

    /// Returns whether the latest start has ended with a permitted failure.
    pub fn has_failed_to_start(&self) -> bool {
        self.lost.has_failed.load(Ordering::Relaxed)
    }

    /// Returns whether the member has been started, and has not opened its files yet.
    pub fn waits_for_files(&self) -> bool {
        self.lost.is_opening.load(Ordering::Relaxed)
    }

    /// Returns whether the member is running, and under repair.
    pub fn is_repairing(&self) -> bool {
        self.with_components(|member| member.replica.repair_wait().borrow().is_some()).unwrap_or(false)
    }

    /// Returns whether this host's disk was wiped by [`Host::lose_disk`].
    pub fn is_lost(&self) -> bool {
        self.lost.is_lost.load(Ordering::Relaxed)
    }

    /// Returns true if the member has detected the loss of its disk and failed to start.
    pub fn has_detected_loss(&self) -> bool {
        self.lost.is_noticed.load(Ordering::Relaxed)
    }

    /// Schedules a crash at the member's nth mutating disk operation from now, where n is `operations`; 0
    /// cancels the crash. `takes_effect` says whether that operation is still performed before the crash.
    pub fn crash_at(&self, operations: u64, takes_effect: bool) {
        if let Some(running) = &self.running {
            running.wire.set(operations, takes_effect);
        }
    }

    /// Returns true if the member has crashed at a disk operation. The caller must then call [`Host::crash`]
    /// to complete the crash.
    pub fn has_tripped(&self) -> bool {
        self.running.as_ref().is_some_and(|running| !running.incarnation.is_alive())
    }

    /// Returns true if the member was started and has not crashed.
    pub fn is_running(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.incarnation.is_alive())
    }

    /// Returns true if the member has finished starting: its log is open and it accepts clients.
    pub fn is_open(&self) -> bool {
        self.is_running() && self.with_components(|_| ()).is_some() && !self.is_repairing()
    }

    /// Calls `inspect` with the components of the member. Returns `None` if it has not finished starting.
    pub fn with_components<T>(&self, inspect: impl FnOnce(&Member) -> T) -> Option<T> {
        let running = self.running.as_ref()?;
        let components = running.components.lock();
        components.as_ref().map(inspect)
    }

    /// Returns true if the member considers itself the leader.
    pub fn leads(&self) -> bool {
        self.with_components(|components| {
            components.replica.leadership().borrow().leader == Some(MemberId(self.node))
        })
        .unwrap_or(false)
    }

    /// Returns true if the member is the leader, and has recently confirmed that with a quorum.
    pub fn leads_quorum(&self) -> bool {
        self.with_components(|member| member.replica.is_leader()).unwrap_or(false)
    }

    /// Returns the member's request handler, if it has finished starting.
    pub fn coordinator(&self) -> Option<Coordinator> {
        self.with_components(|member| member.backend.coordinator.clone())
    }

    /// Returns the member's status, if it has finished starting.
    pub fn status(&self) -> Option<MemberStatus> {
        self.with_components(|member| member.replica.own_status())
    }

    /// Returns the last log index that the member has applied.
    pub fn applied(&self) -> u64 {
        self.with_components(|components| components.local.progress_now().index).unwrap_or(0)
    }

    /// Returns true if the digest (hash) of the member's state, which is updated with each change, equals a
    /// digest recomputed from scratch. Also returns true if the member is not running.
    pub fn is_digest_consistent(&self) -> bool {
        self.with_components(|components| {
            components.local.with_state(|state| state.recompute_digest() == state.digest())
        })
        .unwrap_or(true)
    }

    /// Returns the number of disk operations across all restarts.
    pub fn operations(&self) -> u64 {
        self.operations + self.running.as_ref().map_or(0, |running| running.wire.operations())
    }
}

/// The inputs of a member's startup task.
struct Boot {
    config: Config,
    platform: Platform,
    incarnation: Incarnation,
    shared: Shared,
    components: Arc<Mutex<Option<Member>>>,
    lost: Arc<Loss>,
    /// Notified if the member stops in order to restart.
    stopped: Arc<Notify>,
}

impl Boot {
    /// Starts the member like `server::serve`, but without listeners. Returns when the member stops.
    async fn run(self) {
        let Boot { config, platform, incarnation, shared, components: slot, lost, stopped } = self;
        let node = incarnation.node();
        let is_lost = lost.is_lost.load(Ordering::Relaxed);
        let opened = async {
            wait_for_identity(&config.replica, &platform.disk.files, &platform.switch).await;
            let bootstrapped = bootstrap(&config, &platform).await?;
            let metrics = Metrics::new();
            let storage = open(&config, &platform, &bootstrapped, &metrics).await?;
            lost.is_opening.store(false, Ordering::Relaxed);
            Member::start(&config, &platform, bootstrapped, storage, metrics).await
        };
        let components = match opened.await {
            _ if !incarnation.is_alive() => return,
            Ok(components) => components,
            Err(ServerError::Bootstrap(BootstrapError::DiskLost { .. })) if is_lost => {
                shared.network.trace.note(format_args!("{node} failed to start: its disk was lost"));
                lost.is_noticed.store(true, Ordering::Relaxed);
                return;
            }
            Err(error) if lost.may_fail.load(Ordering::Relaxed) => {
                lost.has_failed.store(true, Ordering::Relaxed);
                return shared.network.trace.note(format_args!("{node} failed to start: {error}"));
            }
            Err(error) => {
                // Crashes never damage synced data, so any other startup failure is a bug.
                shared.violations.violated("member failed to start", format_args!("{node}: {error}"));
                return;
            }
        };
        if is_lost {
            shared.violations.violated(
                "lost disk",
                format_args!("member {node} joined the cluster although its disk was lost"),
            );
        }
        let linked = LinkedCluster { network: shared.network.clone(), member: node };
        let links = components.backend.links.clone();
        let (replica, coordinator) = (components.replica.clone(), components.backend.coordinator.clone());
        *slot.lock() = Some(components);
        let serve = async {
            until_servable(&replica, &coordinator, &platform.switch).await;
            shared.network.listen(Endpoint {
                incarnation: incarnation.clone(),
                peers: platform.switch.clone(),
                clients: Some(coordinator),
            });
            shared.network.trace.note(format_args!("open {node}"));
            if let Some(components) = &mut *slot.lock() {
                components.tasks.push(TaskGuard::spawn("links", links.run(linked)));
            }
            std::future::pending().await
        };
        let reason = tokio::select! {
            biased;
            never = serve => never,
            reason = replica.failed() => reason,
        };
        if !incarnation.is_alive() {
            return;
        }
        if replica.restart_purpose().is_none() && !lost.may_fail.load(Ordering::Relaxed) {
            shared.violations.violated("member stopped unexpectedly", format_args!("{node}: {reason}"));
        }
        incarnation.end();
        stopped.notify_one();
    }
}
