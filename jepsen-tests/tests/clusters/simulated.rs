//! A cluster on simulated time, for tests that script their own faults.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jepsen_tests::simulation::clock::Clock;
use jepsen_tests::simulation::environment::SteadyDelays;
use jepsen_tests::simulation::host::{Host, Setup, Shared};
use jepsen_tests::simulation::invariants::Inspector;
use jepsen_tests::simulation::network::Network;
use jepsen_tests::simulation::trace::Trace;
use jepsen_tests::simulation::violations::Violations;
use jepsen_tests::simulation::workload::probe;
use quorate_consensus::Replica;
use quorate_consensus::startup::SegmentSizes;
use quorate_coordination::Coordinator;
use quorate_core::access::acl::AclEntry;
use quorate_core::id::MemberId;
use quorate_core::operations::command::{Create, Operation, RequestId};
use quorate_core::tree::znode::CreateMode;
use quorate_runtime::environment::EnvironmentSource;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// The simulated time after which a cluster counts as stuck.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_secs(180);

pub struct Cluster {
    pub hosts: Vec<Host>,
    pub network: Network,
    clock: Clock,
}

impl Cluster {
    pub async fn start() -> Cluster {
        Cluster::with(|_| {}).await
    }

    pub async fn with(change: impl FnOnce(&mut Setup)) -> Cluster {
        let mut random = fastrand::Rng::with_seed(1);
        let trace = Trace::begin(None);
        let violations = Violations::new(trace.clone());
        let network = Network::new(random.fork(), trace.clone());
        let shared = Shared {
            network: network.clone(),
            inspector: Inspector::new(violations.clone(), trace),
            violations,
        };
        let mut setup = Setup {
            members: 3,
            delays: SteadyDelays::default(),
            checkpoint_bytes: 1 << 12,
            checkpoint_interval: Duration::from_secs(60),
            segments: SegmentSizes { segment_bytes: 1 << 16, growth_bytes: 1 << 14 },
            disk_slowest: Duration::from_millis(1),
        };
        change(&mut setup);
        let clock = Clock::new(Instant::now(), random.fork());
        let hosts = (1..=setup.members).map(|node| {
            let (shared, tripped) = (shared.clone(), Arc::new(Notify::new()));
            Host::new(setup.config(node, false), &setup, shared, clock.clone(), random.fork(), tripped)
        });
        let mut hosts: Vec<Host> = hosts.collect();
        hosts.iter_mut().for_each(Host::start);
        let cluster = Cluster { hosts, network, clock };
        cluster.wait_ready().await;
        cluster
    }

    /// Waits until all members run, and one of them leads.
    pub async fn wait_ready(&self) {
        let elected = async {
            while !self.hosts.iter().all(Host::is_open) || !self.hosts.iter().any(Host::leads) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(PROGRESS_TIMEOUT, elected).await.expect("the members start and elect a leader");
    }

    pub fn set_round_trip(&self, round_trip: Duration) {
        for from in &self.hosts {
            self.hosts.iter().for_each(|to| self.network.add_delay(from.node, to.node, round_trip / 2));
        }
    }

    pub fn leader(&self) -> &Host {
        self.hosts.iter().find(|host| host.leads()).expect("the cluster has a leader")
    }

    /// Waits until each member has completed a write, and returns a function that asserts that no member has
    /// been stale or has seen an election since.
    pub async fn settle(&self) -> impl Fn() + use<> {
        for host in &self.hosts {
            write_through(host).await;
        }
        let watch = |host: &Host| {
            host.with_components(|member| {
                let mut leadership = member.replica.leadership();
                leadership.mark_unchanged();
                (member.replica.serving(), leadership)
            })
        };
        let watched: Vec<_> = self.hosts.iter().filter_map(watch).collect();
        move || {
            for (serving, leadership) in &watched {
                assert!(!serving.borrow().has_changed(), "a member became stale");
                assert!(!leadership.borrow().has_changed(), "there was an election");
            }
        }
    }

    pub fn follower(&self) -> (Coordinator, Replica) {
        let follower = self
            .hosts
            .iter()
            .find(|host| host.is_open() && !host.leads())
            .expect("the cluster has a follower");
        let components = follower.with_components(|components| {
            (components.backend.coordinator.clone(), components.replica.clone())
        });
        components.expect("the member has started")
    }

    /// Cuts all links to and from the leader without resetting any connection. Returns the leader's id.
    pub fn freeze_leader(&self) -> MemberId {
        let leader = self.leader().node;
        for other in self.hosts.iter().map(|host| host.node).filter(|node| *node != leader) {
            self.network.cut(leader, other);
            self.network.cut(other, leader);
        }
        MemberId(leader)
    }

    /// Spawns a task that creates the znode `/{number}` through `coordinator`, a member's request handler.
    /// The write carries a request id for deduplication, so the member can safely retry it after a leader
    /// change.
    pub fn write(&self, writes: &mut JoinSet<()>, coordinator: &Coordinator, number: u128) {
        let (coordinator, issued) = (coordinator.clone(), self.clock.wall_clock());
        let request = RequestId { issued, nonce: number.to_be_bytes() };
        let create = Create {
            path: format!("/{number}"),
            data: Some(Bytes::from_static(b"x")),
            acl: AclEntry::open(),
            mode: CreateMode::Persistent,
        };
        writes.spawn(async move {
            let written =
                coordinator.writes().write(Vec::new(), Operation::Create(create), Some(request)).await;
            written.expect("the write is retried until it commits").result.expect("the path is unique");
        });
    }
}

/// Writes through a member, with retries, and returns how long that took.
pub async fn write_through(host: &Host) -> Duration {
    let coordinator = host.with_components(|member| member.backend.coordinator.clone());
    let (write, started) = (probe(coordinator.expect("the member has started")), Instant::now());
    timeout(PROGRESS_TIMEOUT, write).await.expect("a write succeeds");
    started.elapsed()
}

pub fn create(path: &str) -> Operation {
    Operation::Create(Create {
        path: path.into(),
        data: None,
        acl: AclEntry::open(),
        mode: CreateMode::Persistent,
    })
}
