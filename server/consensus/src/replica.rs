//! [`Replica`], the handle to a member's Raft node: its shared state, startup and shutdown.
//!
//! The other methods of [`Replica`] are grouped by topic in the other modules of this crate.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;
use quorate_core::cluster::Boot;
use quorate_core::id::{MemberId, Timestamp};
use quorate_runtime::backoff::Backoff;
use quorate_runtime::environment::Environment;
use quorate_runtime::handoff::Handoff;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::opaque::Opaque;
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
use crate::election::{self, Campaign};
use crate::leadership::follow_leadership;
use crate::lease::Lease;
use crate::link_lags::LinkLags;
use crate::messages::Envelope;
use crate::peer_service::PeerService;
use crate::peer_table::PeerTable;
use crate::proposal_queue::{ProposalQueue, proposal_queue};
use crate::proposer::{Capacity, Proposer};
use crate::read_barrier::Barrier;
use crate::reconfiguration::Steps;
use crate::serving::{ServingState, StaleReason};
use crate::snapshots::Snapshots;
use crate::startup::Started;
use crate::state_machine::StateMachine;
use crate::throttle::Throttle;
use crate::timing::TimingModel;
use crate::{
    Leadership, SessionTouches, health_report, peer_table, read_barrier, reconfiguration, serving, snapshots,
    watchdog,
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
    pub(crate) serving: ServingState,
    /// Why the watchdog has suspended this member, if it has.
    pub(crate) suspension: watch::Sender<Option<StaleReason>>,
    pub(crate) timing: Arc<TimingModel>,
    pub(crate) lease: Arc<Lease>,
    pub(crate) campaign: Campaign,
    pub(crate) log: LogReader,
}

/// The components from which a [`Replica`] is built.
pub struct Wiring {
    /// The running Raft node.
    pub started: Started,
    /// Receives session heartbeats.
    pub touches: Arc<dyn SessionTouches>,
    /// The local state to which committed entries are applied.
    pub local: Arc<LocalState>,
    /// The worker threads, which serve those peer requests that must lock the replicated state.
    pub workers: Executor,
    /// The random id that each initial member generated when it first used its empty data directory, by
    /// member id.
    pub incarnation_ids: BTreeMap<u64, IncarnationId>,
    /// A provisional cluster id, derived from the cluster's name. Members use it while they bootstrap or
    /// join, before they know the cluster's unique id.
    pub name_id: u128,
    /// The file with this member's boot counter.
    pub boot_counter_file: BootCounterFile,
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
        let Started { raft, network, boots_in_log, log } = wiring.started;
        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        let handoff = Arc::new(Handoff::new(wiring.workers.clone()));
        let (queue, queued) = proposal_queue(wiring.local.tenants(), handoff.clone());
        let (steps, pending) = reconfiguration::steps();
        let lost = watch::Sender::new(0);
        let capacity = watch::Sender::new(Capacity::Sufficient);
        let write_rejection = watch::Sender::new(None);
        let envelope = Envelope { cluster: network.cluster, from: network.member, to: 0 };
        let clock = Arc::new(ClusterClock::new(wiring.environment.clone(), wiring.local.clone()));
        let proposer = Proposer {
            raft: raft.clone(),
            transport: network.transport.clone(),
            leadership: leadership.clone(),
            envelope,
            peer_table: network.peer_table.clone(),
            environment: wiring.environment.clone(),
            timing: network.timing.clone(),
            lease: network.lease.clone(),
            clock: clock.clone(),
            metrics: wiring.metrics,
            lost: lost.clone(),
            capacity: capacity.subscribe(),
            write_rejection: write_rejection.clone(),
            queue: queued,
            backoff: Backoff::default(),
            throttle: Throttle::new(wiring.local.clone()),
        };
        let inner = Arc::new(Inner {
            member: MemberId(network.member),
            cluster: network.cluster,
            raft: Opaque::new(raft.clone()),
            transport: network.transport,
            touches: wiring.touches,
            local: wiring.local,
            workers: wiring.workers,
            snapshots: network.snapshots,
            queue,
            steps,
            barrier: Barrier::default(),
            leadership: leadership.clone(),
            lost,
            incarnation_ids: wiring.incarnation_ids,
            peer_table: network.peer_table.clone(),
            boots_in_log,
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
            serving: ServingState::default(),
            suspension: network.suspension,
            timing: network.timing,
            lease: network.lease,
            campaign: Campaign::default(),
            log,
        });
        let tasks = vec![
            TaskGuard::spawn("leadership", follow_leadership(raft, leadership_sender)),
            TaskGuard::spawn("proposer", proposer.run()),
            inner.workers.spawn("proposal handoff", handoff.run()),
            TaskGuard::spawn("read barrier", read_barrier::run(inner.clone(), leadership)),
            TaskGuard::spawn("reconfiguration", reconfiguration::run(inner.clone(), pending)),
            TaskGuard::spawn("elections", election::run(inner.clone(), wiring.environment)),
            TaskGuard::spawn("serving state", serving::run(inner.clone())),
            TaskGuard::spawn("watchdog", watchdog::run(inner.clone())),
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

    /// Returns the measured delays, and the timeouts that follow from them.
    pub fn timing(&self) -> &TimingModel {
        &self.inner.timing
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

    /// Returns whether the failure is resolved by starting the member again at once.
    pub fn needs_restart(&self) -> bool {
        self.inner.snapshots.unloaded().is_some()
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
