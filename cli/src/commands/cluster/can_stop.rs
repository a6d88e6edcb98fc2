//! `quorate cluster can-stop`: reports whether the quorum survives stopping a member.

use std::time::Duration;

use clap::Args;
use quorate_core::health::Cause;
use quorate_proto::v1::{self, MemberRole, MemberState};

use super::health::{self, Depth};
use super::waiting::Waiting;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::values::parse_duration;

/// A heartbeat can take two round trips between members. Beyond this, the holders of short sessions lose their locks.
const SLOW_ROUND_TRIP_US: u64 = 500_000;

/// Check that the quorum survives stopping a member. Exits with 1 if it does not.
///
/// Nothing is reserved, so only one operator or job may stop members at a time.
#[derive(Args, Debug)]
pub struct CanStopArguments {
    /// The member's id, or its peer or client address.
    member: String,
    /// Wait up to this long until the member can stop.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    wait: Option<Duration>,
}

pub async fn run(arguments: CanStopArguments, context: &mut Context) -> Outcome {
    let mut waiting = Waiting::new(arguments.wait.unwrap_or_default());
    loop {
        let health = match health::examine(context, Depth::Probes).await {
            Err(failure)
                if failure.is_unavailable() && waiting.pause(context, &failure.to_string()).await =>
            {
                continue;
            }
            health => health?,
        };
        let (id, can_stop, reason) = verdict(&health, &arguments.member)?;
        if can_stop && let Some(slow) = slow_voter_needed_without(&health, id) {
            context.output.warn(&format!(
                "without member {id}, every write waits for the slow member {slow}, and sessions may expire"
            ));
        }
        if can_stop || !waiting.pause(context, &reason).await {
            let document = serde_json::json!({ "member": id, "can_stop": can_stop, "reason": reason });
            let verb = if can_stop { "can" } else { "cannot" };
            context.output.show(&document, |_| format!("member {id} {verb} stop: {reason}"))?;
            return if can_stop { Ok(()) } else { Err(Failure::Silent(1)) };
        }
    }
}

/// Returns the id of the member `name`, whether it can stop, and why.
fn verdict(health: &v1::HealthResponse, name: &str) -> Outcome<(u64, bool, String)> {
    let members = health.status.iter().flat_map(|status| &status.members).zip(&health.members);
    // During a replacement, two members have one address. The one that runs would stop. If neither
    // responds, that may be the voter.
    let (member, _) = members
        .filter(|(member, _)| {
            name.parse() == Ok(member.id) || member.peer_address == name || member.client_address == name
        })
        .max_by_key(|(member, known)| (known.responds(), member.role() == MemberRole::Voter))
        .ok_or_else(|| Failure::not_found(format!("no member has the id or address {name}")))?;
    let needed = quorum_size(health);
    let others = healthy_voters_without(health, member.id).count();
    // A firewall can reject connections exactly as a host without the process does, so no kind of failure
    // shows that a member is down. Voters that sent no status may have a quorum of their own.
    let may_hide_quorum = voters(health).filter(|voter| voter.status.is_none()).count() >= needed;
    let (can_stop, reason) = if !may_hide_quorum && is_isolated(health, member.id) {
        (true, "it is already down, or cut off from the majority".into())
    } else if may_hide_quorum && !health.has_quorum {
        (false, "no quorum is reachable, but one may be running behind a partition or a firewall".into())
    } else if !health.has_quorum {
        (false, "no quorum is reachable".into())
    } else if member.role() == MemberRole::Learner {
        (true, "it does not vote".into())
    } else {
        (others >= needed, format!("a quorum needs {needed} healthy voters, and {others} would remain"))
    };
    Ok((member.id, can_stop, reason))
}

fn voters(health: &v1::HealthResponse) -> impl Iterator<Item = &v1::MemberHealth> {
    let members = health.status.iter().flat_map(|status| &status.members).zip(&health.members);
    members.filter(|(member, _)| member.role() == MemberRole::Voter).map(|(_, known)| known)
}

fn quorum_size(health: &v1::HealthResponse) -> usize {
    voters(health).count() / 2 + 1
}

fn healthy_voters_without(
    health: &v1::HealthResponse,
    stopping: u64,
) -> impl Iterator<Item = &v1::MemberHealth> {
    voters(health).filter(move |voter| voter.id != stopping && voter.state() == MemberState::Up)
}

/// Returns a voter with a slow disk or link, if no quorum can do without one once the member `stopping` is down.
fn slow_voter_needed_without(health: &v1::HealthResponse, stopping: u64) -> Option<u64> {
    let remaining = || healthy_voters_without(health, stopping);
    let has_slow_disk = |voter: &v1::MemberHealth| has_finding(health, voter.id, Cause::SlowDisk);
    let with_fast_disks = || remaining().filter(|voter| !has_slow_disk(voter));
    // Any of them may become the leader.
    let has_fast_quorum = with_fast_disks().any(|leader| {
        let distant = distant_peers(leader);
        with_fast_disks().filter(|voter| !distant.contains(&voter.id)).count() >= quorum_size(health)
    });
    if has_fast_quorum {
        return None;
    }
    let slow = remaining().filter(|voter| has_slow_disk(voter) || !distant_peers(voter).is_empty());
    slow.max_by_key(|voter| (has_slow_disk(voter), distant_peers(voter).len())).map(|voter| voter.id)
}

/// Returns the ids of the peers to which `member` has a slow round trip.
fn distant_peers(member: &v1::MemberHealth) -> Vec<u64> {
    let peers = member
        .status
        .iter()
        .flat_map(|status| &status.diagnostics)
        .flat_map(|diagnostics| &diagnostics.peers);
    peers.filter(|peer| peer.round_trip_us() > SLOW_ROUND_TRIP_US).map(|peer| peer.id).collect()
}

fn has_finding(health: &v1::HealthResponse, member: u64, cause: Cause) -> bool {
    health.findings.iter().any(|finding| finding.member_id == Some(member) && finding.cause == cause.name())
}

/// Returns whether no member that sent its status reaches the member `id`. The leader, if there is one, must be
/// among those members, because its quorum could otherwise include `id`.
fn is_isolated(health: &v1::HealthResponse, id: u64) -> bool {
    let has_status = |id| health.members.iter().any(|member| member.id == id && member.status.is_some());
    health.leader_id.is_none_or(has_status) && has_finding(health, id, Cause::Unreachable)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of five voters can stop. `reports` has the members that respond, each with the peers that
    /// it reaches.
    fn stoppable(leader: Option<u64>, reports: &[(u64, &[u64])]) -> Vec<u64> {
        let voter = |id| v1::Member { id, role: MemberRole::Voter.into(), ..Default::default() };
        let status = |&(member_id, reached): &(u64, &[u64])| {
            let peers = (1..=5).filter(|id| *id != member_id).map(|id| {
                let path = if reached.contains(&id) { v1::PeerPath::Ok } else { v1::PeerPath::Unreachable };
                v1::PeerDiagnostics { id, path: path.into(), ..Default::default() }
            });
            v1::StatusResponse {
                member_id,
                leader_id: leader,
                reaches_leader: Some(leader.is_some_and(|id| id == member_id || reached.contains(&id))),
                members: (1..=5).map(voter).collect(),
                diagnostics: Some(v1::Diagnostics { peers: peers.collect(), ..Default::default() }),
                ..Default::default()
            }
        };
        let members = (1..=5).map(|id| {
            let status = reports.iter().find(|report| report.0 == id).map(status);
            v1::MemberHealth { id, responds: Some(status.is_some()), status, ..Default::default() }
        });
        let status = reports.first().map(status);
        let mut health = v1::HealthResponse { members: members.collect(), status, ..Default::default() };
        quorate_proto::convert::health::evaluate(&mut health);
        (1..=5).filter(|id: &u64| verdict(&health, &id.to_string()).is_ok_and(|verdict| verdict.1)).collect()
    }

    #[test]
    fn a_slow_voter_matters_only_if_the_quorum_needs_it() {
        for (voters, stopping, expected) in [(3, 1, Some(3)), (3, 3, None), (5, 1, None)] {
            let voter = |id| v1::Member { id, role: MemberRole::Voter.into(), ..Default::default() };
            let up = |id| v1::MemberHealth { id, state: MemberState::Up.into(), ..Default::default() };
            let mut health = v1::HealthResponse {
                status: Some(v1::StatusResponse {
                    members: (1..=voters).map(voter).collect(),
                    ..Default::default()
                }),
                members: (1..=voters).map(up).collect(),
                findings: vec![v1::Finding {
                    member_id: Some(3),
                    cause: Cause::SlowDisk.name().into(),
                    ..Default::default()
                }],
                ..Default::default()
            };
            assert_eq!(slow_voter_needed_without(&health, stopping), expected);

            health.findings.clear();
            assert_eq!(slow_voter_needed_without(&health, stopping), None);
            for member in &mut health.members {
                let distant = (1..=voters).filter(|id| (*id == 3) != (member.id == 3));
                let peers = distant.map(|id| v1::PeerDiagnostics {
                    id,
                    round_trip_us: Some(900_000),
                    ..Default::default()
                });
                let diagnostics = Some(v1::Diagnostics { peers: peers.collect(), ..Default::default() });
                member.status = Some(v1::StatusResponse { diagnostics, ..Default::default() });
            }
            assert_eq!(slow_voter_needed_without(&health, stopping), expected);
        }
    }

    #[test]
    fn only_a_majority_can_show_that_an_unreachable_member_is_not_needed() {
        assert_eq!(stoppable(Some(1), &[(1, &[2, 3]), (2, &[1, 3]), (3, &[1, 2])]), [4, 5]);
        assert!(stoppable(None, &[(4, &[5]), (5, &[4])]).is_empty());
    }

    #[test]
    fn an_unreachable_member_may_be_part_of_the_quorum() {
        assert!(!stoppable(Some(1), &[(1, &[2, 3]), (2, &[1]), (4, &[])]).contains(&3));
        assert!(stoppable(Some(1), &[(3, &[1]), (4, &[5]), (5, &[4])]).is_empty());
    }
}
