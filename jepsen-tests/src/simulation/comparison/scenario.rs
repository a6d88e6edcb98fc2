//! One run of a comparison: a deployment, members that return and need snapshots, a fault, and what all that costs.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_consensus::membership::MembershipChange;
use quorate_consensus::startup::SegmentSizes;
use quorate_coordination::Coordinator;
use quorate_core::access::acl::AclEntry;
use quorate_core::automatic_actions::{AUTOMATIC_ACTIONS, AutomaticAction};
use quorate_core::id::SessionId;
use quorate_core::operations::command::{Create, Operation};
use quorate_core::tree::znode::CreateMode;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::clients::Client;
use super::faults::{Fault, Kind};
use crate::simulation::clock::Clock;
use crate::simulation::environment::SteadyDelays;
use crate::simulation::host::{Host, Setup, Shared};
use crate::simulation::incarnation::Node;
use crate::simulation::invariants::Inspector;
use crate::simulation::network::Network;
use crate::simulation::slow_snapshots::SnapshotTimes;
use crate::simulation::trace::Trace;
use crate::simulation::uplink::Uplink;
use crate::simulation::violations::Violations;
use crate::simulation::workload::probe;

/// The time for which the costs are measured. It is also the most that each of them can be.
const DURATION: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of checkpoints after which the log that an absent member needs is purged.
const CHECKPOINTS: usize = 3;
const CHECKPOINT_BYTES: usize = 32 << 10;

/// The costs of one run. Times are in seconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub scenario: String,
    pub attempted: Vec<AutomaticAction>,
    /// The time in which a client's writes failed, as a mean over the clients.
    pub without_commits: f64,
    pub sessions_lost: u32,
    /// The time until all returning members had the data that they had missed.
    pub catch_up: f64,
    /// The time until another member than the first led, or zero.
    pub first_term: f64,
    pub led_by_witness: f64,
    /// The time for which the session of a dead client lasted.
    pub dead_session: f64,
}

/// Everything that the seed decides. Member 1 bootstraps the cluster, and so leads at first.
#[derive(Debug)]
struct Scenario {
    voters: u64,
    observers: u64,
    witness: Option<Node>,
    round_trip: Duration,
    /// The bytes per second of each member's uplink, and the depth of its queue.
    uplinks: Option<(u32, Duration)>,
    /// The number of members, counted from the last, that return and need a snapshot.
    returning: u64,
    data_bytes: usize,
    snapshots: SnapshotTimes,
    fault: Option<Fault>,
}

/// Runs the scenario of a seed, whose fault comes later by `delay`. Fails if it cannot be set up, or violates an
/// invariant. With `log`, it prints each change of the members' states.
pub async fn run(seed: u64, delay: Duration, log: bool) -> Result<Outcome, String> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut scenario = Scenario::draw(&mut random);
    if let Some(fault) = &mut scenario.fault {
        fault.start += delay;
    }
    let trace = Trace::begin(None);
    let violations = Violations::new(trace.clone());
    let shared = Shared {
        network: Network::new(random.fork(), trace.clone()),
        inspector: Inspector::new(violations.clone(), trace),
        violations,
    };
    let hosts = timeout(DURATION, scenario.set_up(&shared, &mut random))
        .await
        .map_err(|_| "the setup timed out")??;
    let outcome = scenario.measure(&shared, hosts, log).await.ok_or("a session could not be opened")?;
    shared.violations.found().into_iter().next().map_or(Ok(outcome), Err)
}

impl Scenario {
    fn draw(random: &mut fastrand::Rng) -> Scenario {
        let voters = if random.u32(..3) == 0 { 5 } else { 3 };
        let observers = u64::from(random.u32(..4) == 0);
        let returning = if random.bool() { random.u64(1..=voters / 2 + observers) } else { 0 };
        let uplinks = (random.u32(..3) == 0)
            .then(|| (random.u32(64_000..128_000), Duration::from_millis(random.u64(200..2000))));
        let victim = if random.bool() { 1 } else { random.u64(1..=voters + observers - returning) };
        let data_max = if uplinks.is_some() { 1_200_000 / returning.max(1) as usize } else { 200_000 };
        Scenario {
            voters,
            observers,
            witness: (random.u32(..4) == 0).then(|| random.u64(2..=voters)),
            round_trip: Duration::from_millis([0, 0, 10, 40][random.usize(..4)]),
            uplinks,
            returning,
            data_bytes: random.usize(CHECKPOINTS * CHECKPOINT_BYTES..data_max),
            snapshots: SnapshotTimes {
                build: Duration::from_millis(random.u64(..4000)),
                store: Duration::from_millis(random.u64(..4000)),
            },
            fault: (returning == 0 || random.u32(..4) > 0).then(|| Fault::draw(random, victim)),
        }
    }

    /// Returns the number of members that run all the time.
    fn staying(&self) -> usize {
        (self.voters + self.observers - self.returning) as usize
    }

    /// Starts the cluster, and writes the data that the returning members miss.
    async fn set_up(&self, shared: &Shared, random: &mut fastrand::Rng) -> Result<Vec<Host>, String> {
        let setup = Setup {
            members: self.voters,
            checkpoint_bytes: CHECKPOINT_BYTES as u64,
            checkpoint_interval: 2 * DURATION,
            segments: SegmentSizes { segment_bytes: 1 << 16, growth_bytes: 1 << 14 },
            disk_slowest: Duration::from_millis(2),
            delays: SteadyDelays { round_trip: self.round_trip, ..SteadyDelays::default() },
        };
        let mut hosts = Vec::new();
        for node in 1..=self.voters + self.observers {
            let mut config = setup.config(node, node > self.voters);
            config.replica.avoids_leadership = self.witness == Some(node);
            // Clients' writes during a short fault must not make a member need a snapshot.
            if self.returning == 0 {
                config.replica.checkpoints.log_bytes = 1 << 30;
            }
            let clock = Clock::new(Instant::now(), random.fork());
            hosts.push(Host::new(config, &setup, shared.clone(), clock, random.fork(), Arc::default()));
        }
        hosts.iter_mut().for_each(Host::start);
        let first = until_serving(&hosts[0]).await;
        for host in &hosts[1..] {
            if host.node > self.voters {
                let address = setup.config(host.node, true).replica.advertise;
                let add = MembershipChange::AddLearner { member: host.node, address };
                first.replica().membership().change(add).await.map_err(|error| error.to_string())?;
            }
            until_serving(host).await;
        }
        hosts[self.staying()..].iter_mut().for_each(Host::crash);
        for number in (0..CHECKPOINTS).filter(|_| self.returning > 0) {
            let create = Create {
                path: format!("/{number}"),
                data: Some(vec![1; self.data_bytes / CHECKPOINTS].into()),
                acl: AclEntry::open(),
                mode: CreateMode::Persistent,
            };
            first
                .writes()
                .write(Vec::new(), Operation::Create(create), None)
                .await
                .map_err(|error| error.to_string())?;
            sleep(Duration::from_secs(1)).await;
        }
        // A member can write before it has the cluster version that clients need.
        while !hosts.iter().any(|host| shared.network.find(host.node).is_some_and(|at| at.clients.is_some()))
        {
            sleep(POLL_INTERVAL).await;
        }
        shared.network.set_snapshot_times(self.snapshots);
        for host in &hosts {
            shared.network.set_uplink(host.node, self.uplinks.map(|(rate, depth)| Uplink::new(rate, depth)));
        }
        Ok(hosts)
    }

    async fn measure(&self, shared: &Shared, mut hosts: Vec<Host>, log: bool) -> Option<Outcome> {
        let clients = [1, 2, self.staying() as Node].map(|member| Client::new(shared.clone(), member));
        let dead = clients[0].open_session().await?;
        let sessions: Option<Vec<_>> =
            join_all(clients.iter().map(Client::open_session)).await.into_iter().collect();
        // Only large writes reveal a wrong MTU, but they must not fill an uplink.
        let bytes = if matches!(self.fault, Some(Fault { kind: Kind::Mtu { .. }, .. })) { 1400 } else { 10 };
        let writes = join_all(clients.iter().map(|client| client.write(bytes, DURATION)));
        let losses =
            join_all(clients.iter().zip(sessions?).map(|(client, id)| timeout(DURATION, client.keep(id))));
        hosts.iter_mut().for_each(Host::start);
        let hosts = RefCell::new(hosts);
        let fault = timeout(DURATION, join_all(self.fault.map(|fault| fault.run(&hosts, &shared.network))));
        let (outcome, writes, losses, _) =
            tokio::join!(biased; self.observe(&hosts, dead, log), writes, losses, fault);
        let actions = AUTOMATIC_ACTIONS.iter().map(|(action, _)| *action);
        Some(Outcome {
            scenario: format!("{self:?}"),
            attempted: actions.filter(|action| action.was_attempted()).collect(),
            without_commits: writes.iter().sum::<f64>() / writes.len() as f64,
            sessions_lost: losses.iter().flatten().count() as u32,
            ..outcome
        })
    }

    /// Measures the costs that the clients do not see.
    async fn observe(&self, hosts: &RefCell<Vec<Host>>, dead: SessionId, log: bool) -> Outcome {
        let missed = hosts.borrow()[0].applied();
        let started = Instant::now();
        let mut outcome = Outcome::default();
        let mut logged = Vec::new();
        while started.elapsed() < DURATION {
            sleep(POLL_INTERVAL).await;
            let hosts = hosts.borrow();
            let now = started.elapsed().as_secs_f64();
            if hosts[self.staying()..].iter().any(|host| host.applied() < missed) {
                outcome.catch_up = now;
            }
            if hosts.iter().any(|host| Some(host.node) == self.witness && host.leads()) {
                outcome.led_by_witness += POLL_INTERVAL.as_secs_f64();
            }
            if outcome.first_term == 0.0 && hosts[1..].iter().any(Host::leads) {
                outcome.first_term = now;
            }
            let latest = hosts.iter().max_by_key(|host| host.applied()).and_then(Host::coordinator);
            if latest.is_some_and(|latest| latest.view().with_state(|state| state.session(dead).is_some())) {
                outcome.dead_session = now;
            }
            let state =
                |host: &Host| Some((host.node, host.leads(), host.coordinator()?.availability().serving()));
            let states: Vec<_> = hosts.iter().filter_map(state).collect();
            if log && states != logged {
                eprintln!("at {now:.1} s, (member, leads, state): {states:?}");
                logged = states;
            }
        }
        outcome
    }
}

async fn until_serving(host: &Host) -> Coordinator {
    loop {
        if let Some(coordinator) = host.coordinator() {
            probe(coordinator.clone()).await;
            return coordinator;
        }
        sleep(POLL_INTERVAL).await;
    }
}
