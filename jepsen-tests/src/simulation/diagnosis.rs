//! Describes the members and the remaining faults, for the message of a liveness violation.

use quorate_server::member::Member;

use super::chaos::Chaos;
use super::host::Host;

/// Returns an indented line for each member and one for the links, each preceded by a line break.
pub fn describe(chaos: &Chaos) -> String {
    let mut text = String::new();
    for (index, host) in chaos.hosts.iter().enumerate() {
        text += &format!("\n    member {}: {}", host.node, process(host));
        text.extend(host.disk_fault().map(|fault| format!(", disk {fault:.0?}")));
        text.extend(host.is_starved().then_some(", starved"));
        text.extend(chaos.recurring_fault(index).map(|fault| format!(", recurring {fault:?}")));
    }
    let (links, delays) = (chaos.network.describe_faults().join(", "), chaos.setup().delays);
    text + &format!(
        "\n    link faults: [{links}]; steady round trips up to {:?} and syncs up to {:?}",
        delays.round_trip, delays.sync
    )
}

fn process(host: &Host) -> String {
    match host.with_components(raft_state) {
        _ if host.is_lost() => "disk lost".into(),
        _ if !host.is_running() => "down".into(),
        None => "starting".into(),
        Some(state) => state,
    }
}

fn raft_state(Member { replica, .. }: &Member) -> String {
    let status = replica.own_status();
    let voters: Vec<u64> =
        replica.members().iter().filter(|member| member.is_voter).map(|member| member.id.0).collect();
    format!(
        "term {}, leader {}, last index {}, applied {}, purged {}, {:?}, voters {voters:?}{}",
        status.term,
        status.leader.map_or("unknown".into(), |leader| leader.to_string()),
        status.last_log_index,
        status.applied_index,
        status.purged_index,
        replica.serving_now(),
        if replica.is_in_joint_consensus() { " (joint)" } else { "" },
    )
}
