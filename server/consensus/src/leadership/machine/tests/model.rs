//! Explores every schedule of faults, timeouts and message deliveries up to a depth. From each state that it
//! reaches, it heals each majority in turn, leaves the third member's faults in place, and requires a commit.
//!
//! `MODEL_DEPTH` sets the number of steps. Each further step takes about ten times as long.

use std::time::Duration;

use stateright::{Checker, Model, Property};

use super::cluster::{Cluster, Fault, MEMBERS};

const DEPTH: usize = 3;
/// The time within which a healed majority commits.
const BOUND: Duration = Duration::from_secs(6);
const TICK: Duration = Duration::from_millis(100);

struct Schedules {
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
    Restart(u64),
    Transfer(u64),
}

impl Model for Schedules {
    type State = State;
    type Action = Step;

    /// Starts in each phase, so that the steps are spent on what goes wrong in it.
    fn init_states(&self) -> Vec<State> {
        let after = |steps: &[Step]| steps.iter().fold(Cluster::led(), |cluster, step| take(cluster, *step));
        let polling = take(Cluster::cold(), Step::Wait(3 * TICK));
        let voting = take(take(polling.clone(), Step::DeliverAll), Step::DeliverAll);
        [after(&[]), after(&[Step::Inject(Fault::Lagging(3)), Step::Transfer(2)]), polling, voting]
            .map(|cluster| (cluster, 0))
            .into()
    }

    fn actions(&self, (cluster, depth): &State, steps: &mut Vec<Step>) {
        if *depth == self.depth {
            return;
        }
        // Longer than a lease, and longer than a hand-over.
        steps.extend([5 * TICK, 15 * TICK].map(Step::Wait));
        steps.extend((0..cluster.in_flight.len()).map(Step::Deliver));
        steps.extend([Step::DeliverAll, Step::LoseAll]);
        for id in MEMBERS {
            let closed = MEMBERS.into_iter().filter(|to| *to != id).map(|to| Fault::Closed(id, to));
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
                [[1, 2], [1, 3], [2, 3]].into_iter().all(|majority| commits(cluster.clone(), majority))
            }),
            Property::sometimes("a later term has a leader", |_, (cluster, _): &State| {
                cluster.leader().is_some_and(|leader| leader.term > 1)
            }),
        ]
    }
}

fn take(mut cluster: Cluster, step: Step) -> Cluster {
    match step {
        Step::Wait(duration) => cluster.run(duration, false),
        Step::Deliver(index) => cluster.deliver(index),
        Step::DeliverAll => (0..cluster.in_flight.len()).for_each(|_| cluster.deliver(0)),
        Step::LoseAll => cluster.in_flight.clear(),
        Step::Inject(fault) => cluster.inject(fault),
        Step::Restart(id) => cluster.heal(&[id]),
        Step::Transfer(to) => cluster.transfer(to),
    }
    cluster.run(Duration::ZERO, false);
    cluster
}

/// The third member may remain the leader, if a member of the majority commits through it.
fn commits(mut cluster: Cluster, majority: [u64; 2]) -> bool {
    cluster.heal(&majority);
    let deadline = cluster.now + BOUND;
    cluster.run(Duration::ZERO, true);
    while !majority.into_iter().any(|member| cluster.commits_through(member)) {
        if cluster.now >= deadline {
            return false;
        }
        cluster.run(TICK, true);
    }
    true
}

#[test]
fn a_healed_majority_commits_from_every_reachable_state() {
    let depth =
        std::env::var("MODEL_DEPTH").map_or(DEPTH, |depth| depth.parse().expect("MODEL_DEPTH is a number"));
    let checker = Schedules { depth }.checker().spawn_dfs().join();
    println!("explored {} states", checker.unique_state_count());
    checker.assert_properties();
}
