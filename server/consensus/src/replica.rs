//! [`Replica`], the handle to a member's Raft node: its shared state, startup and shutdown.
//!
//! The other methods of [`Replica`] are grouped by topic in the other modules of this crate.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::cluster::Boot;
use quorate_core::id::{MemberId, Timestamp};
use quorate_runtime::environment::Environment;
use quorate_runtime::handoff::Handoff;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::threads::Executor;
use quorate_runtime::ticker::Ticker;
use quorate_state::local_state::LocalState;
use quorate_storage::boot_counter_file::BootCounterFile;
use quorate_storage::bootstrap_file::IncarnationId;
use quorate_storage::log_store::LogReader;
use quorate_storage::types::TypeConfig;
use quorate_transport::peer::PeerTransport;
use tokio::sync::watch;

use crate::cluster_clock::ClusterClock;
use crate::fast_failover::FastFailover;
use crate::leadership::follow_leadership;
use crate::link_lags::LinkLags;
use crate::messages::Envelope;
use crate::opaque::Opaque;
use crate::peer_service::PeerService;
use crate::peer_table::PeerTable;
use crate::proposal_queue::{ProposalQueue, proposal_queue};
use crate::proposer::{Capacity, Proposer};
use crate::raft_ticker::RaftTicker;
use crate::read_barrier::Barrier;
use crate::reconfiguration::Steps;
use crate::serving::{ServingState, Timeouts};
use crate::snapshots::Snapshots;
use crate::state_machine::StateMachine;
use crate::suspension::Suspension;
use crate::throttle::Throttle;
use crate::{
    Leadership, SessionTouches, fast_failover, health_report, lease, peer_table, raft_ticker, read_barrier,
    reconfiguration, serving, snapshots, watchdog,
};

/// openraft's `Raft` with Quorate's types.
pub type QuorateRaft = openraft::Raft<TypeConfig, StateMachine>;

/// A handle to this member's Raft node and its background tasks. Cheap to clone.
#[derive(Clone)]
pub struct Replica {
    pub(crate) inner: Opaque<Arc<Inner>>,
}

/// The state that this crate's modules share.
pub(crate) struct Inner {
    pub(crate) member: MemberId,
    pub(crate) cluster: u128,
    pub(crate) raft: Opaque<QuorateRaft>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) touches: Arc<dyn SessionTouches>,
    pub(crate) local: Arc<LocalState>,
    pub(crate) workers: Executor,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) queue: ProposalQueue,
    pub(crate) steps: Steps,
    pub(crate) barrier: Barrier,
    pub(crate) fast_failover: FastFailover,
    pub(crate) raft_ticker: RaftTicker,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) lost: watch::Sender<u64>,
    pub(crate) incarnation_ids: BTreeMap<u64, IncarnationId>,
    pub(crate) peer_table: Arc<PeerTable>,
    /// Each member's latest boot (process start), by member id. The boots are read at startup from the log
    /// entries that are not yet applied. They are used to detect a member whose disk was rolled back.
    pub(crate) boots_in_log: BTreeMap<u64, Boot>,
    pub(crate) boot_counter_file: BootCounterFile,
    /// A provisional cluster id, derived from the cluster's name. Members use it while they bootstrap or
    /// join, before they know the cluster's unique id.
    pub(crate) name_id: u128,
    /// Set to the reason when this member must stop.
    pub(crate) fatal: watch::Sender<Option<String>>,
    /// Whether this machine is low on disk space or memory.
    pub(crate) capacity: watch::Sender<Capacity>,
    /// Why the leader currently rejects all writes, if it does.
    pub(crate) write_rejection: watch::Sender<Option<String>>,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) link_lags: LinkLags,
    pub(crate) health_reporter: std::sync::OnceLock<std::sync::Weak<dyn health_report::HealthReporter>>,
    pub(crate) discovery_handler:
        std::sync::OnceLock<std::sync::Weak<crate::discovery_calls::DiscoveryHandler>>,
    pub(crate) ticker: Ticker,
    pub(crate) timeouts: Timeouts,
    pub(crate) serving: ServingState,
    pub(crate) suspension: Arc<Suspension>,
    /// A lease that is valid while a large append request from the leader is still arriving. Each received
    /// part renews the lease. On a slow link, such a request delays heartbeats although the leader is alive.
    /// So this member neither starts an election nor grants pre-votes while the lease is valid.
    pub(crate) append_arriving: lease::Lease,
    /// How long the current log write has been stalled.
    pub(crate) disk_stall: watch::Sender<Duration>,
}

/// The components from which a [`Replica`] is built.
pub struct Wiring {
    /// This member's id.
    pub member: MemberId,
    /// The cluster's id.
    pub cluster: u128,
    /// The running Raft node.
    pub raft: QuorateRaft,
    /// Carries messages to peers.
    pub transport: Arc<dyn PeerTransport>,
    /// Receives session heartbeats.
    pub touches: Arc<dyn SessionTouches>,
    /// The local state to which committed entries are applied.
    pub local: Arc<LocalState>,
    /// The worker threads, which serve those peer requests that must lock the replicated state.
    pub workers: Executor,
    /// The manager of checkpoints and snapshot transfers.
    pub snapshots: Arc<Snapshots>,
    /// The random id that each initial member generated when it first used its empty data directory, by
    /// member id.
    pub incarnation_ids: BTreeMap<u64, IncarnationId>,
    /// A provisional cluster id, derived from the cluster's name. Members use it while they bootstrap or
    /// join, before they know the cluster's unique id.
    pub name_id: u128,
    /// The handshake state and addresses of each peer.
    pub peer_table: Arc<PeerTable>,
    /// Each member's latest boot (process start), by member id. The boots are read at startup from the log
    /// entries that are not yet applied. They are used to detect a member whose disk was rolled back.
    pub boots_in_log: BTreeMap<u64, Boot>,
    /// The file with this member's boot counter.
    pub boot_counter_file: BootCounterFile,
    /// A reader of Raft's log.
    pub log: LogReader,
    /// Whether this member is suspended from sending Raft messages. Shared with Raft's network layer.
    pub suspension: Arc<Suspension>,
    /// The length of the leader lease.
    pub lease: Duration,
    /// The interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// Clock and randomness.
    pub environment: Environment,
    /// The member's metrics.
    pub metrics: Metrics,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("member", &self.inner.member).finish_non_exhaustive()
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner").field("member", &self.member).finish_non_exhaustive()
    }
}

impl Replica {
    /// Builds the replica and spawns its background tasks. Dropping the guards stops them.
    pub fn start(wiring: Wiring) -> (Replica, Vec<TaskGuard>) {
        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        let handoff = Arc::new(Handoff::new(wiring.workers.clone()));
        let (queue, queued) = proposal_queue(wiring.local.tenants(), handoff.clone());
        let (steps, pending) = reconfiguration::steps();
        let lost = watch::Sender::new(0);
        let capacity = watch::Sender::new(Capacity::Sufficient);
        let write_rejection = watch::Sender::new(None);
        let envelope = Envelope { cluster: wiring.cluster, from: wiring.member.0, to: 0 };
        let clock = Arc::new(ClusterClock::new(wiring.environment.clone(), wiring.local.clone()));
        let proposer = Proposer {
            raft: wiring.raft.clone(),
            transport: wiring.transport.clone(),
            leadership: leadership.clone(),
            envelope,
            peer_table: wiring.peer_table.clone(),
            environment: wiring.environment,
            clock: clock.clone(),
            metrics: wiring.metrics,
            lost: lost.clone(),
            capacity: capacity.subscribe(),
            write_rejection: write_rejection.clone(),
            queue: queued,
            throttle: Throttle::new(wiring.local.clone()),
        };
        let inner = Arc::new(Inner {
            member: wiring.member,
            cluster: wiring.cluster,
            raft: Opaque::new(wiring.raft.clone()),
            transport: wiring.transport,
            touches: wiring.touches,
            local: wiring.local,
            workers: wiring.workers,
            snapshots: wiring.snapshots,
            queue,
            steps,
            barrier: Barrier::default(),
            fast_failover: FastFailover::new(wiring.lease),
            raft_ticker: RaftTicker::new(wiring.heartbeat, wiring.lease),
            leadership: leadership.clone(),
            lost,
            incarnation_ids: wiring.incarnation_ids,
            peer_table: wiring.peer_table.clone(),
            boots_in_log: wiring.boots_in_log,
            boot_counter_file: wiring.boot_counter_file,
            name_id: wiring.name_id,
            fatal: watch::Sender::new(None),
            capacity: capacity.clone(),
            write_rejection,
            clock,
            link_lags: LinkLags::default(),
            health_reporter: Default::default(),
            discovery_handler: Default::default(),
            ticker: Ticker::start(),
            timeouts: Timeouts::new(wiring.lease),
            serving: ServingState::default(),
            suspension: wiring.suspension,
            append_arriving: lease::Lease::new(Timeouts::new(wiring.lease).stall),
            disk_stall: watch::Sender::default(),
        });
        let tasks = vec![
            TaskGuard::spawn("leadership", follow_leadership(wiring.raft, leadership_sender)),
            TaskGuard::spawn("proposer", proposer.run()),
            inner.workers.spawn("proposal handoff", handoff.run()),
            TaskGuard::spawn("read barrier", read_barrier::run(inner.clone(), leadership)),
            TaskGuard::spawn("reconfiguration", reconfiguration::run(inner.clone(), pending)),
            TaskGuard::spawn("fast failover", fast_failover::run(inner.clone())),
            TaskGuard::spawn("raft ticker", raft_ticker::run(inner.clone())),
            TaskGuard::spawn("serving state", serving::run(inner.clone())),
            TaskGuard::spawn("watchdog", watchdog::run(inner.clone())),
            TaskGuard::spawn("disk monitor", watchdog::monitor_disk(inner.clone(), wiring.log)),
            TaskGuard::spawn("checkpoints", snapshots::run_checkpoints(inner.clone())),
            TaskGuard::spawn("handshakes", peer_table::run(inner.clone())),
            TaskGuard::spawn("boot counter", peer_table::record_boot(inner.clone())),
        ];
        (Replica { inner: Opaque::new(inner) }, tasks)
    }

    /// Returns the ticker that this member's periodic tasks share.
    pub fn ticker(&self) -> Ticker {
        self.inner.ticker
    }

    /// Returns the cluster id.
    pub fn cluster(&self) -> u128 {
        self.inner.cluster
    }

    /// Returns whether the cluster has a unique id, rather than one derived from its name alone.
    pub fn has_own_id(&self) -> bool {
        self.inner.cluster != self.inner.name_id
    }

    /// Returns the handler for requests on the peer port.
    pub fn peer_service(&self) -> PeerService {
        PeerService { inner: Arc::clone(&self.inner) }
    }

    /// Returns this member's estimate of the current cluster time, which is the clock that the leader uses to
    /// timestamp log entries.
    pub fn time(&self) -> Timestamp {
        self.inner.clock.time(&self.inner.voters())
    }

    /// Returns how far each known member's wall clock is ahead of the clock that timestamps log entries (the
    /// cluster time), in milliseconds.
    pub fn clocks_ahead(&self) -> BTreeMap<u64, i64> {
        self.inner.clock.ahead(self.inner.member.0, &self.inner.voters())
    }

    /// Waits for a fatal error that must stop this member, such as a failed disk or a corrupt state, and
    /// returns its description.
    pub async fn failed(&self) -> String {
        let mut fatal = self.inner.fatal.subscribe();
        tokio::select! {
            reason = self.raft_failed() => reason,
            reason = async {
                let reason = fatal.wait_for(Option::is_some).await.map(|reason| reason.clone());
                match reason {
                    Ok(reason) => reason.unwrap_or_default(),
                    Err(_) => std::future::pending().await,
                }
            } => reason,
        }
    }

    async fn raft_failed(&self) -> String {
        // Wait for the server metrics channel to close, then read the error from the full metrics. Waiting on
        // the full metrics would wake this task for every entry. openraft stores the error before it closes
        // both channels (`RaftCore::main`).
        let mut rare = self.inner.raft.server_metrics();
        while rare.changed().await.is_ok() {}
        let metrics = self.inner.raft.metrics();
        let fatal = metrics.borrow_watched().running_state.as_ref().err().map(ToString::to_string);
        fatal.unwrap_or_else(|| "raft has stopped".into())
    }

    /// Stops Raft.
    pub async fn shut_down(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
    }
}
