//! Builds the parts of a [`Replica`], and spawns their tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::id::MemberId;
use quorate_runtime::environment::Environment;
use quorate_runtime::handoff::Handoff;
use quorate_runtime::metrics::Metrics;
use quorate_runtime::opaque::Opaque;
use quorate_runtime::tasks::TaskGuard;
use quorate_runtime::threads::Executor;
use quorate_state::local_state::LocalState;
use quorate_storage::boot_counter_file::BootCounterFile;
use quorate_storage::bootstrap_file::IncarnationId;
use tokio::sync::{Notify, mpsc, watch};

use super::{Parts, Replica};
use crate::leadership::driver::Driver;
use crate::leadership::machine::{Event, Machine};
use crate::leadership::monitor::Monitor;
use crate::leadership::{Election, Leadership};
use crate::membership::{Membership, addresses, reconfiguration};
use crate::peers::Peers;
use crate::peers::boots::{Boots, record_boot};
use crate::peers::handshaker::{self, Handshaker};
use crate::peers::routes::Routes;
use crate::proposals::Proposals;
use crate::proposals::cluster_clock::ClusterClock;
use crate::proposals::proposer::Proposer;
use crate::proposals::queue::{ProposalReceiver, proposal_queue};
use crate::proposals::throttle::Throttle;
use crate::raft::Node;
use crate::raft::network::PeerNetworkFactory;
use crate::raft::service::RaftService;
use crate::reads::follower_quorum::FollowerQuorum;
use crate::reads::serving::{self, ServingState};
use crate::reads::session_touches::{SessionTouches, Touches};
use crate::reads::{Reads, rounds};
use crate::repair::catch_up::CatchUp;
use crate::repair::lost_writes::CommitGuard;
use crate::repair::reverts::RevertRequests;
use crate::repair::verifier::Verifier;
use crate::repair::{self, RepairHistory, RepairWait};
use crate::snapshots::schedule::run_checkpoints;
use crate::startup::Started;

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
    /// The recent repairs of the data directory.
    pub repairs: Arc<RepairHistory>,
    /// Whether this member leads only while no other voter can.
    pub avoids_leadership: bool,
    /// Clock and randomness.
    pub environment: Environment,
    /// The member's metrics.
    pub metrics: Metrics,
}

/// What only the tasks own, such as their ends of the channels to the [`Parts`].
struct TaskInputs {
    leadership: watch::Sender<Leadership>,
    elections: watch::Sender<Option<Election>>,
    queued: ProposalReceiver,
    handoff: Arc<Handoff>,
    pending_steps: mpsc::Receiver<reconfiguration::Step>,
    revert_requests: RevertRequests,
    repair_wait: watch::Sender<Option<RepairWait>>,
    environment: Environment,
    metrics: Metrics,
}

impl Wiring {
    /// Builds the replica and spawns its background tasks. Dropping the guards stops them.
    pub fn start(self) -> (Replica, Vec<TaskGuard>) {
        if self.avoids_leadership {
            self.started.network.elector.report(Event::AvoidLeadership);
        }
        let (parts, inputs) = self.build_parts();
        let tasks = spawn_tasks(&parts, inputs);
        (Replica { parts: Opaque::new(parts) }, tasks)
    }

    fn build_parts(self) -> (Parts, TaskInputs) {
        let Wiring { started, local, workers, repairs, environment, .. } = self;
        let PeerNetworkFactory { transport, snapshots, cluster, member, peer_table, timing, elector, .. } =
            started.network;
        let (published, leadership) = watch::channel(Leadership::default());
        let (announced, elections) = watch::channel(None);
        let (wait, repair_wait) =
            watch::channel(elector.read(Machine::is_repairing).then_some(RepairWait::Quorum));
        let (steps, pending_steps) = reconfiguration::steps();
        let fatal = watch::Sender::new(None);

        let node = Node { member: MemberId(member), raft: Opaque::new(started.raft), leadership };
        let peers = Arc::new(Peers { cluster, node: node.clone(), transport, table: peer_table, timing });
        let reads = Arc::new(Reads::new(node.clone(), local.clone()));
        let clock = Arc::new(ClusterClock::new(environment.clone(), local.clone()));
        let boots = Arc::new(Boots {
            table: peers.table.clone(),
            local: local.clone(),
            in_log: started.boots_in_log,
            file: self.boot_counter_file,
        });
        let handshaker =
            Arc::new(Handshaker { peers: peers.clone(), boots, clock: clock.clone(), local: local.clone() });
        let handoff = Arc::new(Handoff::new(workers.clone()));
        let (queue, queued) = proposal_queue(local.tenants(), handoff.clone());
        let proposals = Arc::new(Proposals::new(queue));
        let follower_quorum = FollowerQuorum {
            peers: peers.clone(),
            elector: elector.clone(),
            proposals: proposals.clone(),
            calls: Arc::default(),
        };

        let parts = Parts {
            raft: Arc::new(RaftService {
                node: node.clone(),
                peers: peers.clone(),
                elector: elector.clone(),
                snapshots: snapshots.clone(),
                commit_guard: CommitGuard::new(node.clone(), started.log.clone(), &repairs, fatal.clone()),
                log: started.log,
                maintenance: started.maintenance,
                entries_lost: Arc::new(Notify::new()),
            }),
            membership: Membership {
                node: node.clone(),
                peers: peers.clone(),
                reads: reads.clone(),
                elector: elector.clone(),
                local: local.clone(),
                steps,
                capacity: proposals.capacity.subscribe(),
                has_left: false.into(),
                incarnation_ids: self.incarnation_ids,
                name_id: self.name_id,
            },
            touches: Touches {
                peers: peers.clone(),
                reads: reads.clone(),
                follower_quorum: follower_quorum.clone(),
                receiver: self.touches,
            },
            follower_quorum,
            routes: Routes::default(),
            serving: ServingState::default(),
            identity: Arc::new(started.identity),
            ticker: started.ticker,
            repairs,
            repair_wait,
            elections,
            node,
            peers,
            handshaker,
            elector,
            proposals,
            clock,
            reads,
            snapshots,
            local,
            workers,
            fatal,
        };
        let inputs = TaskInputs {
            leadership: published,
            elections: announced,
            queued,
            handoff,
            pending_steps,
            revert_requests: started.revert_requests,
            repair_wait: wait,
            environment,
            metrics: self.metrics,
        };
        (parts, inputs)
    }
}

fn spawn_tasks(parts: &Parts, inputs: TaskInputs) -> Vec<TaskGuard> {
    let Parts { node, raft, peers, elector, proposals, reads, snapshots, membership, fatal, .. } = parts;
    let ticker = parts.ticker;
    let driver = Driver {
        elections: inputs.elections,
        elector: elector.clone(),
        node: node.clone(),
        peers: peers.clone(),
        reads: reads.clone(),
        published: inputs.leadership,
    };
    let monitor = Monitor { elector: elector.clone(), peers: peers.clone(), log: raft.log.clone(), ticker };
    let proposer = Proposer {
        node: node.clone(),
        peers: peers.clone(),
        elector: elector.clone(),
        proposals: proposals.clone(),
        queue: inputs.queued,
        clock: parts.clock.clone(),
        throttle: Throttle::new(parts.local.clone()),
        environment: inputs.environment,
        metrics: inputs.metrics,
    };
    let rounds = rounds::spawn(reads, &parts.follower_quorum);
    let catch_up = build_catch_up(parts, inputs.repair_wait);
    let repair = repair::run(catch_up, build_verifier(parts), raft.entries_lost.clone());
    let freshness = serving::run(
        parts.serving.clone(),
        reads.clone(),
        peers.timing.clone(),
        snapshots.clone(),
        elector.fault(),
        parts.repair_wait.clone(),
        ticker,
    );
    let checkpoints = run_checkpoints(snapshots.clone(), node.clone(), ticker);
    let handshakes = handshaker::run(parts.handshaker.clone(), ticker);
    let boots = parts.handshaker.boots.clone();
    let boot = record_boot(boots, peers.clone(), reads.clone(), proposals.queue.clone());
    let mut tasks = vec![
        TaskGuard::spawn("leadership", driver.run()),
        TaskGuard::spawn("monitor", monitor.run()),
        TaskGuard::spawn("pauses", peers.timing.clone().measure_pauses(ticker)),
        TaskGuard::spawn("proposer", proposer.run()),
        parts.workers.spawn("proposal handoff", inputs.handoff.run()),
        TaskGuard::spawn("serving state", freshness),
        TaskGuard::spawn("reconfiguration", reconfiguration::run(peers.clone(), inputs.pending_steps)),
        TaskGuard::spawn("addresses", addresses::run(peers.clone(), membership.steps.clone(), ticker)),
        TaskGuard::spawn("checkpoints", checkpoints),
        TaskGuard::spawn("handshakes", stop_on_error(handshakes, fatal.clone())),
        TaskGuard::spawn("boot counter", stop_on_error(boot, fatal.clone())),
        TaskGuard::spawn("repair", stop_on_error(repair, fatal.clone())),
        TaskGuard::spawn("log reverts", inputs.revert_requests.run(node.clone())),
    ];
    tasks.extend(rounds);
    tasks
}

fn build_catch_up(parts: &Parts, wait: watch::Sender<Option<RepairWait>>) -> CatchUp {
    CatchUp {
        peers: parts.peers.clone(),
        elector: parts.elector.clone(),
        local: parts.local.clone(),
        log: parts.raft.maintenance.clone(),
        history: parts.repairs.clone(),
        snapshots: parts.snapshots.clone(),
        identity: parts.identity.clone(),
        wait,
    }
}

fn build_verifier(parts: &Parts) -> Verifier {
    Verifier {
        node: parts.node.clone(),
        local: parts.local.clone(),
        snapshots: parts.snapshots.clone(),
        log: parts.raft.maintenance.clone(),
        unreadable_from: parts.raft.log.unreadable_from(),
        boot_counter: parts.handshaker.boots.file.clone(),
        history: parts.repairs.clone(),
        identity: parts.identity.clone(),
    }
}

/// Stops the member if `task` fails.
async fn stop_on_error(
    task: impl Future<Output = Result<(), impl ToString>>,
    fatal: watch::Sender<Option<String>>,
) {
    if let Err(error) = task.await {
        fatal.send_replace(Some(error.to_string()));
    }
}
