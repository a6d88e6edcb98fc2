//! Timing, in simulated time: members that freeze or lag, disks that stall, and long steady delays.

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
use jepsen_tests::simulation::workload::{probe, spawn_writers};
use quorate_consensus::Replica;
use quorate_consensus::leadership::Reason;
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

/// The time allowed for a failover. It is longer than an election (under 1 s), but shorter than the request
/// timeout (2 s) and the connection timeout (4 s).
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The simulated time after which a cluster counts as stuck.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(180);

struct Cluster {
    hosts: Vec<Host>,
    network: Network,
    clock: Clock,
}

impl Cluster {
    async fn start() -> Cluster {
        Cluster::with(|_| {}).await
    }

    async fn with(change: impl FnOnce(&mut Setup)) -> Cluster {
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
        let elected = async {
            while !hosts.iter().all(Host::is_open) || !hosts.iter().any(Host::leads) {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(PROGRESS_TIMEOUT, elected).await.expect("a leader is elected");
        Cluster { hosts, network, clock }
    }

    fn set_round_trip(&self, round_trip: Duration) {
        for from in &self.hosts {
            self.hosts.iter().for_each(|to| self.network.add_delay(from.node, to.node, round_trip / 2));
        }
    }

    fn leader(&self) -> &Host {
        self.hosts.iter().find(|host| host.leads()).expect("the cluster has a leader")
    }

    /// Waits until each member has completed a write, and returns a function that asserts that no member has
    /// been stale or has seen an election since.
    async fn settle(&self) -> impl Fn() + use<> {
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

    fn follower(&self) -> (Coordinator, Replica) {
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
    fn freeze_leader(&self) -> MemberId {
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
    fn write(&self, writes: &mut JoinSet<()>, coordinator: &Coordinator, number: u128) {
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
async fn write_through(host: &Host) -> Duration {
    let coordinator = host.with_components(|member| member.backend.coordinator.clone());
    let (write, started) = (probe(coordinator.expect("the member has started")), Instant::now());
    timeout(PROGRESS_TIMEOUT, write).await.expect("a write succeeds");
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn reads_and_heartbeats_at_a_follower_wait_no_longer_than_the_election() {
    let cluster = Cluster::start().await;
    let (_, replica) = cluster.follower();
    replica.read_barrier().await.expect("there is a leader");
    cluster.freeze_leader();
    let started = Instant::now();
    let read = replica.read_barrier();
    let touch = async {
        replica.touch(Vec::new()).await.expect_err("the frozen leader does not respond");
        started.elapsed()
    };
    let (read, touched_after) = tokio::join!(read, touch);
    read.expect("the read completes under the new leader");
    assert!(touched_after < FAILOVER_TIMEOUT, "{touched_after:?}");
    assert!(started.elapsed() < FAILOVER_TIMEOUT, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn session_heartbeats_time_out_on_a_leader_without_a_quorum() {
    let cluster = Cluster::start().await;
    let MemberId(frozen) = cluster.freeze_leader();
    let leader =
        cluster.hosts.iter().find(|host| host.node == frozen).expect("the frozen leader is one of the hosts");
    let replica =
        leader.with_components(|components| components.replica.clone()).expect("the member has started");
    let touched = timeout(Duration::from_secs(3), replica.touch(Vec::new())).await;
    touched.expect("the heartbeat returns before the timeout").expect_err("no quorum confirms the leader");
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_to_a_frozen_leader_does_not_delay_failover() {
    let cluster = Cluster::start().await;
    let (coordinator, replica) = cluster.follower();
    replica.read_barrier().await.expect("there is a leader");
    let frozen = cluster.freeze_leader();
    let mut writes = JoinSet::new();
    for number in 0..120 {
        cluster.write(&mut writes, &coordinator, number);
        for _ in 0..20 {
            tokio::task::yield_now().await; // forward each write in a separate message
        }
    }
    let mut leadership = replica.leadership();
    let next = leadership.wait_for(|known| known.leader.is_some_and(|leader| leader != frozen));
    timeout(FAILOVER_TIMEOUT, next).await.expect("a new leader is elected").expect("the member is running");
    let all = async {
        while let Some(written) = writes.join_next().await {
            written.expect("no write fails")
        }
    };
    timeout(Duration::from_millis(500), all).await.expect("all writes reach the new leader promptly");
}

#[tokio::test(start_paused = true)]
async fn a_permanently_lagging_follower_does_not_block_log_purging() {
    let cluster = Cluster::start().await;
    let leads = |host: &&Host| host.leads();
    let leader = cluster.hosts.iter().find(leads).expect("the cluster has a leader");
    let late = cluster.hosts.iter().find(|host| !host.leads()).expect("the cluster has a follower");
    let components = leader
        .with_components(|components| (components.backend.coordinator.clone(), components.replica.clone()));
    let (coordinator, replica) = components.expect("the member has started");
    // The follower receives entries promptly, but its acknowledgements reach the leader several checkpoints
    // later.
    cluster.network.add_delay(late.node, leader.node, Duration::from_millis(1_800));
    let mut writes = JoinSet::new();
    for number in 0..2_000 {
        cluster.write(&mut writes, &coordinator, number);
        sleep(Duration::from_millis(5)).await;
    }
    let (purged, committed) = (replica.own_status().purged_index, replica.committed_index());
    assert!(committed > 1_500, "writes stalled at index {committed}");
    assert!(purged > committed / 4, "purged up to {purged} of {committed}");
}

#[tokio::test(start_paused = true)]
async fn a_cluster_bootstraps_and_fails_over_with_delays_of_seconds() {
    for (round_trip, sync) in [(1_500, 0), (0, 4_000), (1_000, 2_000)] {
        let [round_trip, sync] = [round_trip, sync].map(Duration::from_millis);
        let cluster =
            Cluster::with(|setup| setup.delays = SteadyDelays { round_trip, sync, seed: None }).await;
        write_through(&cluster.hosts[0]).await;
        let MemberId(frozen) = cluster.freeze_leader();
        write_through(&cluster.hosts[frozen as usize % 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_sudden_long_round_trip_is_measured() {
    let cluster = Cluster::start().await;
    write_through(cluster.leader()).await;
    cluster.set_round_trip(Duration::from_millis(2_400));
    sleep(Duration::from_secs(90)).await;
    let assert_undisturbed = cluster.settle().await;
    sleep(Duration::from_secs(30)).await;
    assert_undisturbed();
}

#[tokio::test(start_paused = true)]
async fn stalled_disks_cause_no_election_and_no_stale_member() {
    let cluster = Cluster::start().await;
    let assert_undisturbed = cluster.settle().await;
    for stalled in [vec![cluster.leader()], cluster.hosts.iter().collect()] {
        stalled.iter().for_each(|host| host.set_sync_time(Duration::from_secs(6)));
        let recover = async {
            sleep(Duration::from_secs(1)).await;
            stalled.iter().for_each(|host| host.set_sync_time(Duration::ZERO));
            sleep(Duration::from_secs(8)).await;
        };
        tokio::join!(write_through(cluster.leader()), recover);
        assert_undisturbed();
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_reaches_only_one_follower_is_replaced() {
    let cluster = Cluster::with(|setup| setup.members = 5).await;
    write_through(cluster.leader()).await;
    let MemberId(leader) = cluster.freeze_leader();
    let (bridge, lost) = (leader % 5 + 1, (leader + 1) % 5 + 1);
    (1..=5).for_each(|node| cluster.network.cut(lost, node));
    cluster.network.heal_link(leader, bridge);
    cluster.network.heal_link(bridge, leader);
    write_through(&cluster.hosts[bridge as usize - 1]).await;
}

#[tokio::test(start_paused = true)]
async fn no_clock_is_blamed_while_too_few_are_known() {
    let mut cluster = Cluster::start().await;
    for _ in 0..3 {
        write_through(&cluster.hosts[0]).await;
    }
    cluster.hosts.iter_mut().for_each(Host::crash);
    sleep(Duration::from_secs(60)).await;
    cluster.hosts[0].start();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.hosts[0].with_components(|member| member.replica.clocks_ahead()), Some([].into()));
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_bisects_a_long_log_with_one_round_trip_per_step() {
    let mut cluster = Cluster::with(|setup| setup.checkpoint_bytes = 1 << 30).await;
    for _ in 0..2_000 {
        write_through(cluster.leader()).await;
    }
    let round_trip = Duration::from_millis(300);
    cluster.set_round_trip(round_trip);
    sleep(Duration::from_secs(10)).await;
    let leader = cluster.leader().node as usize;
    cluster.hosts[leader - 1].crash();
    let (_, replica) = cluster.follower();
    // Fourteen round trips for the election, the new connections and the read, and eight for the bisection.
    timeout(22 * round_trip, replica.read_barrier()).await.expect("the new leader commits").expect("a read");
}

#[tokio::test(start_paused = true)]
async fn a_stopping_leader_hands_over_to_the_faster_follower_even_with_a_stalled_disk() {
    let cluster = Cluster::start().await;
    let followers: Vec<&Host> = cluster.hosts.iter().filter(|host| !host.leads()).collect();
    followers[0].set_sync_time(Duration::from_millis(500));
    for _ in 0..8 {
        write_through(cluster.leader()).await;
        sleep(Duration::from_secs(1)).await;
    }
    cluster.leader().set_sync_time(PROGRESS_TIMEOUT);
    let leader = cluster.leader().with_components(|member| member.replica.clone()).expect("the leader runs");
    timeout(Duration::from_secs(4), leader.retire()).await.expect("the leader sees the transfer succeed");
    assert!(followers[1].leads());
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_stalled_disk_reports_the_term_of_its_successor() {
    let cluster = Cluster::start().await;
    write_through(cluster.leader()).await;
    cluster.leader().set_sync_time(PROGRESS_TIMEOUT);
    write_through(cluster.leader()).await;
    let admin = cluster.leader().with_components(|member| member.backend.admin.clone()).expect("it runs");
    let (to, term) = admin.transfer(None).await.expect("the transfer succeeds");
    let status = cluster.hosts[to as usize - 1].with_components(|member| member.replica.own_status());
    assert_eq!(status.map(|status| (status.leader, status.term)), Some((Some(to), term)));
}

#[tokio::test(start_paused = true)]
async fn writes_without_a_request_id_survive_a_planned_change_of_leader() {
    for (round_trip, sync) in [(2, 5), (140, 1), (300, 500)] {
        let mut cluster = Cluster::start().await;
        cluster.set_round_trip(Duration::from_millis(round_trip));
        cluster.hosts.iter().for_each(|host| host.set_sync_time(Duration::from_millis(sync)));
        for _ in 0..10 {
            write_through(&cluster.hosts[0]).await;
            sleep(Duration::from_secs(2)).await;
        }
        for stops in [false, true] {
            let old = cluster.leader().node as usize - 1;
            let leader = cluster.leader().with_components(|member| member.replica.clone()).expect("it runs");
            let remaining = cluster.hosts.iter().filter(|host| !(stops && host.leads()));
            let coordinators: Vec<Coordinator> = remaining
                .filter_map(|host| host.with_components(|member| member.backend.coordinator.clone()))
                .collect();
            let mut writes = JoinSet::new();
            let load = async {
                for coordinator in coordinators.into_iter().cycle() {
                    let create = create(&format!("/{stops}-{}", writes.len()));
                    writes.spawn(async move {
                        coordinator.writes().write(Vec::new(), create, None).await?.result
                    });
                    sleep(Duration::from_millis(round_trip.div_ceil(10))).await;
                }
            };
            tokio::select! {
                biased;
                () = load => {}
                () = leader.membership().hand_over(Reason::Requested), if !stops => assert!(!cluster.hosts[old].leads()),
                () = leader.retire(), if stops => cluster.hosts[old].crash(),
            }
            let errors: Vec<_> = writes.join_all().await.into_iter().filter_map(Result::err).collect();
            assert_eq!(errors.len(), 0, "{round_trip} ms, stops: {stops}: {}", errors[0]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_successor_keeps_the_leadership_that_it_won_on_busy_slow_disks() {
    for sync in [100, 200, 500].map(Duration::from_millis) {
        let cluster = Cluster::start().await;
        cluster.hosts.iter().for_each(|host| host.set_sync_time(sync));
        let writers = spawn_writers(&cluster.hosts, sync / 2);
        assert_eq!(writers.len(), cluster.hosts.len(), "every member runs");
        let replica = || cluster.leader().with_components(|member| member.replica.clone()).expect("it runs");
        sleep(Duration::from_secs(10)).await;
        for _ in 0..4 {
            let term = replica().own_status().term;
            replica().membership().hand_over(Reason::Requested).await;
            sleep(Duration::from_secs(10)).await;
            assert_eq!(replica().own_status().term, term + 1, "syncs of {sync:?}");
        }
    }
}

fn create(path: &str) -> Operation {
    Operation::Create(Create {
        path: path.into(),
        data: None,
        acl: AclEntry::open(),
        mode: CreateMode::Persistent,
    })
}

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_does_not_forward_the_writes_of_its_term() {
    let cluster = Cluster::start().await;
    let old = cluster.leader();
    write_through(old).await;
    let coordinator =
        old.with_components(|member| member.backend.coordinator.clone()).expect("the leader runs");
    let fenced = coordinator.system().as_leader().expect("the member leads");
    coordinator.replica().membership().hand_over(Reason::Requested).await;
    write_through(old).await;
    let create = || create("/decision");
    fenced.writes().write(Vec::new(), create(), None).await.expect_err("the term has ended");
    let forwarded =
        coordinator.writes().write(Vec::new(), create(), None).await.expect("other writes are forwarded");
    forwarded.result.expect("the fenced write had no effect");
}
