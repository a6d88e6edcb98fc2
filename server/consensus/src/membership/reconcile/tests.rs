//! Tests the plans for states that are hard to reach in a running cluster.

use quorate_core::id::MemberId;
use quorate_proto::v1::{ReconcileRequest, ReconcileStep};
use quorate_storage::types::MemberAddress;
use quorate_transport::peer::PeerError;

use super::plan::View;
use crate::membership::Member;
use crate::peers::occupant::{KnownCluster, Occupant};

/// Returns member 1's plan. Addresses are letters. In `members`, `a1` is a voter and `a1?` a learner. In
/// `servers`, `a1` has member 1's data, `a1?` is empty with that id configured, and `a0?` has no id.
fn plan(members: &str, servers: &str, desired: &str) -> String {
    let parse = |word: &str| {
        let address = MemberAddress { peer: word[..1].into(), ..Default::default() };
        (address, word[1..2].parse::<u64>().expect("a digit"), !word.ends_with('?'))
    };
    let down = ('a'..='f').map(|peer| (peer.to_string(), Err(PeerError::Unreachable("down".into()))));
    let servers = servers.split(' ').map(parse).map(|(address, member, has_data)| {
        let cluster = has_data.then(KnownCluster::default);
        (address.peer.clone(), Ok(Occupant { member, address, cluster, ..Default::default() }))
    });
    let members = members.split(' ').map(parse).map(|(address, id, is_voter)| Member {
        id: MemberId(id),
        address,
        is_voter,
    });
    let view = View {
        cluster: 0,
        own: 1,
        leader: Some(2),
        members: members.collect(),
        used: [6].into(),
        survey: down.chain(servers).collect(),
    };
    let plan = view
        .plan(&ReconcileRequest { voters: desired.chars().map(Into::into).collect(), ..Default::default() });
    let steps = plan.steps.iter().map(ReconcileStep::from).map(|step| match step.replaces {
        Some(old) => format!("swap {old} {}", step.id),
        None => format!("{} {}", step.action, step.id),
    });
    steps
        .chain(plan.waiting_for.iter().map(|reason| format!("wait {}", &reason[..1])))
        .collect::<Vec<_>>()
        .join(", ")
}

#[test]
fn a_lost_disk_is_replaced_before_the_cluster_grows() {
    assert_eq!(plan("a1 b2 c3", "a1 b2 c0? d0?", "dabc"), "add 7, swap 3 7, add 8, promote 8");
}

#[test]
fn an_interrupted_replacement_follows_the_disk_that_responds() {
    let members = "a1 b2 c3 c7?";
    assert_eq!(plan(members, "a1 b2 c0?", "abc"), "swap 3 7");
    assert_eq!(plan(members, "a1 b2 c7", "abc"), "swap 3 7");
    assert_eq!(plan(members, "a1 b2 c3", "abc"), "remove 7");
    assert_eq!(plan(members, "a1 b2", "abc"), "wait c");
}

#[test]
fn a_configured_id_is_taken_only_if_it_is_unused() {
    assert_eq!(plan("a1 b2 c3", "a1 b2 c3 d9?", "abd"), "add 9, promote 9, remove 3");
    assert_eq!(plan("a1 b2 c3", "a1 b2 c3 d6?", "abd"), "wait d");
}

#[test]
fn dead_members_are_removed_first_and_the_planner_last() {
    assert_eq!(plan("a1 b2 c3 d4 e5", "a1 b2 c3 e5", "e"), "remove 4, remove 3, remove 2, remove 1");
}
