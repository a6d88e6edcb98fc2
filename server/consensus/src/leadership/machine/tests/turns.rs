//! The order in which a member gives its pre-vote to a deposed leader and to the other candidates.

use std::time::Duration;

use super::super::*;
use super::cluster::Cluster;

/// Lets the lease of member 1 expire on member 3 at 1,000 ms. Returns whether member 3 then grants each request,
/// which is a time in milliseconds and a candidate.
fn grants<const N: usize>(requests: [(u64, u64); N]) -> [bool; N] {
    let (leader, view) =
        (Ballot { term: 1, member: MemberId(1), is_won: true }, Cluster::cold(3).view(MemberId(3)));
    let mut machine = Machine::new(MemberId(3), Timing::default(), leader, 0);
    machine.handle(Time::ZERO, Event::Observed(leader));
    machine.poll(Duration::from_millis(1000), &view);
    requests.map(|(ms, member)| {
        let request =
            PreVote { ballot: Ballot { term: 2, member: MemberId(member), is_won: false }, last_log: None };
        machine.pre_vote(Duration::from_millis(ms), &view, request)
    })
}

#[test]
fn a_deposed_leader_gets_its_turn_after_the_others() {
    assert_eq!(grants([(1100, 1), (1600, 1)]), [false, true]);
}

#[test]
fn a_deposed_leader_also_waits_for_the_election_of_a_rival() {
    assert_eq!(grants([(1400, 2), (1600, 1), (3000, 1)]), [true, false, true]);
}
