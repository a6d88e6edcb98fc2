//! An operator's commands during faults. They may fail, so their results only go to the trace.

use std::time::Duration;

use quorate_consensus::membership::MembershipChange;

use super::chaos::{Action, Chaos};
use super::network::Conditions;

/// Starts a leadership transfer. Half of the time, the leader, the target or any member fails during it.
pub fn transfer_with_fault(chaos: &mut Chaos) {
    let (leader, target) = (chaos.leader(), chaos.follower());
    let during = transfer(chaos, target);
    if chaos.random.bool() {
        let victim = [leader, target, chaos.random_host()][chaos.random.usize(..3)];
        chaos.schedule_after(during, Action::Fault(victim));
    }
}

/// Starts a leadership transfer to the host with index `target`. Returns a random part of its expected duration.
pub fn transfer(chaos: &mut Chaos, target: usize) -> Duration {
    chaos.record_fault("leadership transfer");
    let (leader, to) = (chaos.leader(), chaos.hosts[target].node);
    request(chaos, leader, MembershipChange::Transfer { to });
    let setup = chaos.setup();
    let round_trip =
        setup.delays.round_trip_between(chaos.hosts[leader].node, to) + Conditions::normal().delay_max;
    let sync = setup.delays.sync_of(to) + setup.disk_slowest / 2;
    // The first round trip only confirms that there is a quorum.
    round_trip + chaos.random_part(3 * round_trip + 2 * sync)
}

/// Starts the removal of the host with index `host`, whose process keeps running.
pub fn remove(chaos: &mut Chaos, host: usize) {
    chaos.record_fault("removal of a member");
    let leader = chaos.leader();
    request(chaos, leader, MembershipChange::Remove { member: chaos.hosts[host].node });
}

fn request(chaos: &Chaos, through: usize, change: MembershipChange) {
    let host = &chaos.hosts[through];
    let Some(replica) = host.with_components(|member| member.replica.clone()) else { return };
    let trace = chaos.network.trace.clone();
    trace.note(format_args!("operator at {}: {change:?}", host.node));
    chaos.network.spawn_detached(async move {
        let outcome = replica.membership().change(change.clone()).await;
        trace.note(format_args!("operator: {change:?}: {outcome:?}"));
    });
}
