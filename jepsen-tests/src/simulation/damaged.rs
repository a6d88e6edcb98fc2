//! The damaged ending: members lose stored data, and no acknowledged write may be lost with it.
//!
//! ```text
//!   often a minority ─▶ files are ─▶ often the leader goes down, ─▶ faults, also crashes ─▶ all is
//!   goes down and lags  damaged      and the minority returns       during the repair      healed
//! ```
//!
//! A damaged minority must heal if its identities and votes survive. Otherwise the cluster may also stop.

use std::time::Duration;

use super::chaos::{Action, Chaos};
use super::corruption::{Corruption, Target};
use super::diagnosis::describe;
use super::host::Host;

/// How long members get to start and to repair themselves after all faults are healed.
pub(super) const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a cluster gets that need not recover.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Damages members, heals all other faults, and returns whether a quorum serves again.
///
/// # Errors
/// A member did not heal although it had to.
pub async fn check(chaos: &mut Chaos) -> Result<bool, String> {
    await_vote_files(chaos).await?;
    let (members, slowdown) = (chaos.hosts.len(), chaos.setup().delays.slowdown());
    let mut hosts: Vec<usize> = (0..members).collect();
    chaos.random.shuffle(&mut hosts);
    let count = if chaos.random.u32(..5) == 0 { chaos.random.usize(2..=members) } else { 1 };
    let (quorum, minority) = hosts.split_at(members / 2 + 1);
    let has_lag = chaos.random.bool();
    if has_lag {
        for host in minority {
            chaos.hosts[*host].sync_log_end();
            chaos.hosts[*host].crash();
        }
    }
    let pause = chaos.pause(200, 2000) * slowdown;
    chaos.run(pause, false).await;

    let mut must_heal = count <= members / 2;
    for host in &hosts[..count] {
        must_heal &= damage(chaos, *host);
    }
    if has_lag && chaos.random.u32(..4) > 0 {
        // The members that run next form a quorum in which only the damaged one had the latest entries.
        for host in quorum.iter().skip(count) {
            chaos.hosts[*host].crash();
            let downtime = chaos.pause(1000, 4000) * slowdown;
            chaos.schedule_after(downtime, Action::Start(*host));
        }
    }
    minority.iter().for_each(|host| chaos.hosts[*host].start());
    let (pause, has_faults) = (chaos.pause(500, 4000) * slowdown, chaos.random.bool());
    chaos.run(pause, has_faults).await;

    // A restart finds the damage that a running member has not noticed, and checks what it has rewritten.
    hosts[..count].iter().for_each(|host| chaos.hosts[*host].crash());
    chaos.heal_all();
    let limit = if must_heal { REPAIR_TIMEOUT } else { STOP_TIMEOUT };
    if !chaos.run_until(limit, |chaos| chaos.hosts.iter().all(Host::is_open)).await && must_heal {
        return Err(format!("a damaged member did not heal:{}", describe(chaos)));
    }
    let has_quorum = chaos.hosts.iter().filter(|host| host.is_open()).count() > members / 2;
    if !has_quorum {
        chaos.record_fault("stop after damage");
    }
    Ok(has_quorum)
}

/// Heals all faults, and waits until every member can be repaired.
pub(super) async fn await_vote_files(chaos: &mut Chaos) -> Result<(), String> {
    chaos.heal_all();
    let is_ready = |chaos: &Chaos| chaos.hosts.iter().all(|host| host.is_open() && host.has_vote_file());
    if !chaos.run_until(REPAIR_TIMEOUT, is_ready).await {
        return Err(format!("not every member has a vote file:{}", describe(chaos)));
    }
    Ok(())
}

/// Damages one or two files of a host, which keeps running or restarts. Returns whether it can repair itself.
fn damage(chaos: &mut Chaos, index: usize) -> bool {
    use Target::{Checkpoint, Identity, Log, LogEnd, Snapshot, SyncedEnd, Vote};
    const TARGETS: [Target; 12] = [
        LogEnd, LogEnd, LogEnd, Log, Log, Checkpoint, Checkpoint, Checkpoint, Snapshot, SyncedEnd, Vote,
        Identity,
    ];
    const CORRUPTIONS: [Corruption; 4] =
        [Corruption::Flip, Corruption::Zero, Corruption::Shorten, Corruption::Remove];

    let keeps_running = chaos.hosts[index].is_running() && chaos.random.u32(..3) == 0;
    chaos.hosts[index].sync_log_end();
    if !keeps_running {
        chaos.hosts[index].crash();
    }
    let count = if chaos.random.u32(..4) == 0 { 2 } else { 1 };
    let targets: Vec<Target> = (0..count).map(|_| TARGETS[chaos.random.usize(..TARGETS.len())]).collect();
    for target in &targets {
        // A real member stops when a file is deleted, which makes that the same as a deletion before a start.
        let corruption = CORRUPTIONS[chaos.random.usize(..CORRUPTIONS.len() - usize::from(keeps_running))];
        if chaos.hosts[index].corrupt(*target, corruption, &mut chaos.random) {
            chaos.record_fault(&format!("damage: {corruption:?} {target:?}"));
        }
    }
    let is_repairable = !targets.contains(&Identity) && (count == 1 || !targets.contains(&Vote));
    let host = &mut chaos.hosts[index];
    if !is_repairable {
        host.permit_failure(true);
    }
    host.start();
    if chaos.random.bool() {
        host.crash_at(chaos.random.u64(1..120), chaos.random.bool());
    }
    is_repairable
}
