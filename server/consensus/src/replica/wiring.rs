//! Builds the parts of a [`Replica`], and spawns their tasks.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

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
use tokio::sync::{Notify, watch};

use super::{Parts, Replica};
use crate::leadership::Leadership;
use crate::leadership::driver::Driver;
use crate::leadership::machine::{Event, Machine};
use crate::leadership::monitor::Monitor;
use crate::membership::{Membership, addresses, reconfiguration};
use crate::peers::Peers;
use crate::peers::boots::{Boots, record_boot};
use crate::peers::handshaker::{self, Handshaker};
use crate::peers::routes::Routes;
use crate::proposals::Proposals;
use crate::proposals::cluster_clock::ClusterClock;
use crate::proposals::proposer::Proposer;
use crate::proposals::queue::proposal_queue;
use crate::proposals::throttle::Throttle;
use crate::raft::Node;
use crate::raft::network::PeerNetworkFactory;
use crate::raft::service::RaftService;
use crate::reads::serving::{self, ServingState};
use crate::reads::session_touches::{SessionTouches, Touches};
use crate::reads::{Reads, rounds};
use crate::repair::catch_up::CatchUp;
use crate::repair::lost_writes::CommitGuard;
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

impl Wiring {
    /// Builds the replica and spawns its background tasks. Dropping the guards stops them.
    pub fn start(self) -> (Replica, Vec<TaskGuard>) {
        let Wiring { local, workers, environment, metrics, incarnation_ids, name_id, .. } = self;
        let Started {
            raft,
            network,
            boots_in_log: in_log,
            log,
            maintenance,
            revert_requests,
            ticker,
            identity,
            may_resume,
        } = self.started;
        let identity = Arc::new(identity);
        let PeerNetworkFactory {
            transport,
            snapshots,
            cluster,
            member,
            peer_table: table,
            timing,
            elector,
            ..
        } = network;
        if self.avoids_leadership {
            elector.report(Event::AvoidLeadership);
        }
        let (published, leadership) = watch::channel(Leadership::default());
        let node = Node { member: MemberId(member), raft: Opaque::new(raft), leadership };
        let peers = Arc::new(Peers {
            cluster,
            node: node.clone(),
            transport,
            table: table.clone(),
            timing: timing.clone(),
        });
        let reads = Arc::new(Reads::new(node.clone(), local.clone()));
        let clock = Arc::new(ClusterClock::new(environment.clone(), local.clone()));
        let boots = Arc::new(Boots { table, local: local.clone(), in_log, file: self.boot_counter_file });
        let handshaker = Arc::new(Handshaker {
            peers: peers.clone(),
            boots: boots.clone(),
            clock: clock.clone(),
            local: local.clone(),
        });
        let handoff = Arc::new(Handoff::new(workers.clone()));
        let (queue, queued) = proposal_queue(local.tenants(), handoff.clone());
        let proposals = Arc::new(Proposals::new(queue.clone()));
        let (steps, pending) = reconfiguration::steps();
        let (serving, fatal) = (ServingState::default(), watch::Sender::new(None));

        let (announced, elections) = watch::channel(None);
        let driver = Driver {
            elections: announced,
            elector: elector.clone(),
            node: node.clone(),
            peers: peers.clone(),
            reads: reads.clone(),
            published,
        };
        let monitor = Monitor { elector: elector.clone(), peers: peers.clone(), log: log.clone(), ticker };
        let proposer = Proposer {
            node: node.clone(),
            peers: peers.clone(),
            elector: elector.clone(),
            proposals: proposals.clone(),
            queue: queued,
            clock: clock.clone(),
            throttle: Throttle::new(local.clone()),
            environment,
            metrics,
        };
        let rounds = rounds::spawn(&reads, &peers, &elector, &proposals);
        let (wait, repair_wait) =
            watch::channel(elector.read(Machine::is_repairing).then_some(RepairWait::Quorum));
        let required_log = Arc::new(OnceLock::new());
        let catch_up = CatchUp {
            peers: peers.clone(),
            elector: elector.clone(),
            local: local.clone(),
            log: maintenance.clone(),
            history: self.repairs.clone(),
            snapshots: snapshots.clone(),
            identity: identity.clone(),
            may_resume,
            required_log: required_log.clone(),
            wait,
        };
        let verifier = Verifier {
            node: node.clone(),
            local: local.clone(),
            snapshots: snapshots.clone(),
            log: maintenance.clone(),
            unreadable_from: log.unreadable_from(),
            boot_counter: boots.file.clone(),
            history: self.repairs.clone(),
            identity: identity.clone(),
        };
        let entries_lost = Arc::new(Notify::new());
        let repair = repair::run(catch_up, verifier, entries_lost.clone());
        let freshness = serving::run(
            serving.clone(),
            reads.clone(),
            timing,
            snapshots.clone(),
            elector.fault(),
            repair_wait.clone(),
            ticker,
        );
        let checkpoints = run_checkpoints(snapshots.clone(), node.clone(), ticker);
        let handshakes = handshaker::run(handshaker.clone(), ticker);
        let boot = record_boot(boots, peers.clone(), reads.clone(), queue);
        let mut tasks = vec![
            TaskGuard::spawn("leadership", driver.run()),
            TaskGuard::spawn("monitor", monitor.run()),
            TaskGuard::spawn("proposer", proposer.run()),
            workers.spawn("proposal handoff", handoff.run()),
            TaskGuard::spawn("serving state", freshness),
            TaskGuard::spawn("reconfiguration", reconfiguration::run(peers.clone(), pending)),
            TaskGuard::spawn("addresses", addresses::run(peers.clone(), steps.clone(), ticker)),
            TaskGuard::spawn("checkpoints", checkpoints),
            TaskGuard::spawn("handshakes", stop_on_error(handshakes, fatal.clone())),
            TaskGuard::spawn("boot counter", stop_on_error(boot, fatal.clone())),
            TaskGuard::spawn("repair", stop_on_error(repair, fatal.clone())),
            TaskGuard::spawn("log reverts", revert_requests.run(node.clone())),
        ];
        tasks.extend(rounds);

        let parts = Parts {
            raft: Arc::new(RaftService {
                node: node.clone(),
                peers: peers.clone(),
                elector: elector.clone(),
                snapshots: snapshots.clone(),
                commit_guard: CommitGuard::new(node.clone(), log.clone(), &self.repairs, fatal.clone()),
                required_log,
                log,
                maintenance,
                entries_lost,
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
                incarnation_ids,
                name_id,
            },
            touches: Touches { peers: peers.clone(), reads: reads.clone(), receiver: self.touches },
            routes: Routes::default(),
            repairs: self.repairs,
            identity,
            repair_wait,
            elections,
            node,
            peers,
            handshaker,
            elector,
            proposals,
            clock,
            reads,
            serving,
            snapshots,
            local,
            workers,
            ticker,
            fatal,
        };
        (Replica { parts: Opaque::new(parts) }, tasks)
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
