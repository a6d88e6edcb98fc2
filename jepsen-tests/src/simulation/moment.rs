//! The moment at which faults become [permanent](super::permanent). Transfers, elections, snapshots and
//! membership changes are too short for a random time to hit them, so most seeds start one and stop within it.

use std::time::Duration;

use super::chaos::Chaos;
use super::host::Host;
use super::liveness::term;
use super::member_faults::MemberFault;
use super::operator;
use super::workload::write_bytes;

/// How long a fast cluster gets to reach a state. Other faults may prevent that, and the run then goes on.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// What the cluster is doing. Hosts are given by their indexes.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// The activity, for reports.
    pub name: &'static str,
    /// The host on which the activity depends most.
    pub subject: usize,
    /// A host whose removal was requested.
    pub leaving: Option<usize>,
}

impl Moment {
    /// Draws an activity, starts it, and runs the cluster until it is in progress.
    pub async fn reach(chaos: &mut Chaos) -> Moment {
        let kind = chaos.random.u32(..10);
        if kind == 0 || !wait_until(chaos, |chaos| chaos.hosts.iter().any(Host::leads_quorum)).await {
            return Moment::at_random(chaos);
        }
        match kind {
            1 => election(chaos).await,
            2 => snapshot(chaos).await,
            3 if chaos.is_replaced() => removal(chaos).await,
            3 | 4 => replacement(chaos).await,
            _ => transfer(chaos).await,
        }
    }

    fn at_random(chaos: &mut Chaos) -> Moment {
        Moment { name: "at a random time", subject: chaos.leader(), leaving: None }
    }

    /// Waits until `is_reached`, and then for up to a round trip and a sync.
    async fn after(chaos: &mut Chaos, name: &'static str, is_reached: impl Fn(&Chaos) -> bool) -> Moment {
        if !wait_until(chaos, is_reached).await {
            return Moment::at_random(chaos);
        }
        let delays = chaos.setup().delays;
        let pause = chaos.random_part(delays.round_trip + delays.sync + Duration::from_millis(3));
        chaos.run(pause, false).await;
        Moment { name, subject: chaos.leader(), leaving: None }
    }
}

async fn transfer(chaos: &mut Chaos) -> Moment {
    let (leader, target) = (chaos.leader(), chaos.follower());
    impair_minority(chaos, &[leader, target]).await;
    let during = operator::transfer(chaos, target);
    chaos.run(during, false).await;
    Moment { name: "in a transfer", subject: target, leaving: None }
}

async fn election(chaos: &mut Chaos) -> Moment {
    let (leader, before, downtime) = (chaos.leader(), term(chaos), chaos.pause(100, 4000));
    MemberFault::Crash.inject(chaos, leader, downtime);
    Moment::after(chaos, "in an election", |chaos| term(chaos) > before).await
}

/// Keeps a follower down until the leader has purged entries that it needs.
async fn snapshot(chaos: &mut Chaos) -> Moment {
    let (leader, follower) = (chaos.leader(), chaos.follower());
    let last = chaos.hosts[leader].status().map_or(0, |status| status.last_log_index);
    chaos.hosts[follower].crash();
    if let Some(coordinator) = chaos.hosts[leader].coordinator() {
        let bytes = chaos.setup().checkpoint_bytes as usize;
        let writes = async {
            loop {
                write_bytes(&coordinator, bytes).await;
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
        };
        let is_purged =
            |chaos: &Chaos| chaos.hosts[leader].status().is_none_or(|status| status.purged_index > last);
        tokio::select! {
            biased;
            _ = wait_until(chaos, is_purged) => {}
            () = writes => {}
        }
    }
    chaos.hosts[follower].start();
    Moment::after(chaos, "in a snapshot", |chaos| chaos.network.connections.has_snapshot()).await
}

async fn removal(chaos: &mut Chaos) -> Moment {
    let leaving = if chaos.random.bool() { chaos.leader() } else { chaos.follower() };
    operator::remove(chaos, leaving);
    Moment {
        leaving: Some(leaving),
        ..Moment::after(chaos, "in a removal", Chaos::is_in_joint_consensus).await
    }
}

async fn replacement(chaos: &mut Chaos) -> Moment {
    chaos.lose_disk();
    if chaos.is_replaced() || !wait_until(chaos, |chaos| chaos.joining().is_some()).await {
        return Moment::at_random(chaos);
    }
    Moment::after(chaos, "in a replacement", Chaos::is_in_joint_consensus).await
}

/// Injects faults at up to a minority of the hosts, other than those in `needed`, and lets them take effect.
async fn impair_minority(chaos: &mut Chaos, needed: &[usize]) {
    let mut hosts: Vec<usize> = (0..chaos.hosts.len()).filter(|host| !needed.contains(host)).collect();
    chaos.random.shuffle(&mut hosts);
    for host in hosts.into_iter().take(chaos.setup().members as usize / 2) {
        // Elections depend on the differences between logs, so lag is the most common fault.
        let fault = if chaos.random.bool() { MemberFault::Lag } else { MemberFault::draw(&mut chaos.random) };
        fault.inject(chaos, host, WAIT_MAX);
    }
    let pause = chaos.pause(300, 1500);
    chaos.run(pause, false).await;
}

async fn wait_until(chaos: &mut Chaos, is_reached: impl Fn(&Chaos) -> bool) -> bool {
    chaos.run_until(WAIT_MAX * chaos.setup().delays.slowdown(), is_reached).await
}
