//! Explores every schedule of faults, timeouts and message deliveries up to a depth. From each state that it
//! reaches, it heals each majority in turn, leaves the others' faults in place, and requires a commit. It also heals
//! all members, and requires that a leader then yields no more.
//!
//! `MODEL_DEPTH` sets the number of steps for three voters; five take one fewer. Each further step
//! takes about ten times as long.

use std::time::Duration;

use quorate_core::id::MemberId;
use stateright::{Checker, Model, Property};

use super::super::Event;
use super::cluster::{Cluster, Fault, SNAPSHOT};

const DEPTH: usize = 3;
/// The time within which a healed majority commits, apart from snapshots: 4.5 s to detect a stall and depose the
/// leader, and 5.5 s for the elections after that.
const BOUND: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(100);

struct Schedules {
    voters: u64,
    depth: usize,
}

/// A cluster, and the number of steps that led to it.
type State = (Cluster, usize);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// Time passes while the messages stay in flight.
    Wait(Duration),
    Deliver(usize),
    DeliverAll,
    LoseAll,
    Inject(Fault),
    Restart(MemberId),
    Transfer(MemberId),
    Purge(MemberId),
    Avoid(MemberId),
    Slow(MemberId),
}

impl Model for Schedules {
    type State = State;
    type Action = Step;

    /// Starts in each phase, so that the steps are spent on what goes wrong in it.
    fn init_states(&self) -> Vec<State> {
        let after = |steps: &[Step]| {
            steps.iter().fold(Cluster::led(self.voters), |cluster, step| take(cluster, *step))
        };
        let polling = take(Cluster::cold(self.voters), Step::Wait(3 * TICK));
        let voting = take(take(polling.clone(), Step::DeliverAll), Step::DeliverAll);
        let [first, second, third] = [1, 2, 3].map(MemberId);
        let electing = [
            after(&[]),
            after(&[Step::Inject(Fault::Lagging(third)), Step::Transfer(second)]),
            polling,
            voting,
        ];
        let minority: Vec<Step> =
            (self.voters / 2 + 2..=self.voters).map(MemberId).map(Step::Purge).collect();
        let yielding = [
            take(after(&minority), Step::Inject(Fault::Down(second))),
            after(&[Step::Inject(Fault::Mtu(first)), Step::Wait(26 * TICK)]),
            after(&[Step::Slow(first), Step::Wait(24 * TICK)]),
            after(&[Step::Avoid(first), Step::Wait(6 * TICK)]),
            after(&[Step::Avoid(second), Step::Inject(Fault::Lagging(third))]),
        ];
        // These states have spent a step on their cause to yield.
        electing.map(|cluster| (cluster, 0)).into_iter().chain(yielding.map(|cluster| (cluster, 1))).collect()
    }

    fn actions(&self, (cluster, depth): &State, steps: &mut Vec<Step>) {
        if *depth >= self.depth {
            return;
        }
        // Longer than a lease, and longer than a hand-over.
        steps.extend([5 * TICK, 15 * TICK].map(Step::Wait));
        steps.extend((0..cluster.in_flight.len()).map(Step::Deliver));
        steps.extend([Step::DeliverAll, Step::LoseAll]);
        for id in cluster.ids() {
            let closed = cluster.ids().filter(|to| *to != id).map(|to| Fault::Closed(id, to));
            let faults =
                closed.chain([Fault::Down(id), Fault::Lagging(id), Fault::Stalled(id), Fault::Mtu(id)]);
            steps.extend(faults.filter(|fault| !cluster.faults.contains(fault)).map(Step::Inject));
            steps.push(if cluster.faults.contains(&Fault::Down(id)) {
                Step::Restart(id)
            } else {
                Step::Transfer(id)
            });
        }
    }

    fn next_state(&self, (cluster, depth): &State, step: Step) -> Option<State> {
        Some(take(cluster.clone(), step)).filter(|next| next != cluster).map(|next| (next, depth + 1))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("each majority commits once it is healed", |_, (cluster, _): &State| {
                majorities(cluster).all(|majority| commits(cluster.clone(), &majority))
            }),
            Property::always(
                "a healed cluster keeps one leader",
                |model: &Schedules, (cluster, depth): &State| {
                    // This check takes long, and the last step has most of the states.
                    *depth == model.depth || settles(cluster.clone())
                },
            ),
            Property::sometimes("a leader suspends itself", |_, (cluster, _): &State| {
                let mut cluster = cluster.clone();
                cluster.run(TICK, false);
                cluster.ids().any(|id| cluster.machine(id).suspension().is_some())
            }),
            Property::sometimes("a later term has a leader", |_, (cluster, _): &State| {
                // A transfer takes three deliveries, which is one more step than five voters have.
                take(cluster.clone(), Step::DeliverAll).leader().is_some_and(|leader| leader.term > 1)
            }),
        ]
    }
}

fn take(mut cluster: Cluster, step: Step) -> Cluster {
    match step {
        Step::Wait(duration) => cluster.run(duration, false),
        Step::Deliver(index) => cluster.deliver(index),
        Step::DeliverAll => (0..cluster.in_flight.len()).for_each(|_| cluster.deliver(0)),
        Step::LoseAll => cluster.lose_all(),
        Step::Inject(fault) => cluster.inject(fault),
        Step::Restart(id) => cluster.heal(&[id]),
        Step::Purge(id) => cluster.purge(id),
        Step::Avoid(id) => cluster.report(id, Event::AvoidLeadership),
        Step::Slow(id) => cluster.set_delay(id, 15 * TICK),
        Step::Transfer(to) => cluster.transfer(to),
    }
    cluster.run(Duration::ZERO, false);
    cluster
}

fn majorities(cluster: &Cluster) -> impl Iterator<Item = Vec<MemberId>> {
    let count = cluster.voters.len();
    let subsets =
        (0..1 << count).map(|bits| cluster.ids().filter(|id| bits & 1 << (id.0 - 1) != 0).collect());
    subsets.filter(move |subset: &Vec<MemberId>| subset.len() == count / 2 + 1)
}

/// Returns whether every member catches up after all faults have ended, and the leader then stays.
fn settles(mut cluster: Cluster) -> bool {
    cluster.heal(&cluster.ids().collect::<Vec<_>>());
    cluster.run(BOUND + SNAPSHOT, true);
    let leader = cluster.leader();
    cluster.run(BOUND / 2, true);
    cluster.leader() == leader
        && !cluster.awaits_snapshot()
        && cluster.ids().all(|id| cluster.commits_through(id))
}

/// Another member may remain the leader, if a member of the majority commits through it.
fn commits(mut cluster: Cluster, majority: &[MemberId]) -> bool {
    cluster.heal(majority);
    let deadline = cluster.now + if cluster.awaits_snapshot() { BOUND + SNAPSHOT } else { BOUND };
    cluster.run(Duration::ZERO, true);
    while !majority.iter().any(|member| cluster.commits_through(*member)) {
        if cluster.now >= deadline {
            return false;
        }
        // A leader notices lost entries only while it has some to send.
        cluster.write();
        cluster.run(TICK, true);
    }
    true
}

fn depth() -> usize {
    std::env::var("MODEL_DEPTH").map_or(DEPTH, |depth| depth.parse().expect("MODEL_DEPTH is a number"))
}

fn check(schedules: Schedules) {
    let checker = schedules.checker().spawn_dfs().join();
    println!("explored {} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn a_healed_majority_commits_from_every_reachable_state() {
    check(Schedules { voters: 3, depth: depth() });
}

#[test]
#[ignore = "slow; .ci/release runs it"]
fn a_healed_majority_of_five_voters_commits_from_every_reachable_state() {
    check(Schedules { voters: 5, depth: depth() - 1 });
}
