//! Kills and pauses members.

use super::simple::Simple;

pub(super) fn all() -> Vec<Simple> {
    vec![
        Simple::new("none", async |_, _| Ok(Vec::new())).described("inject no faults (baseline)"),
        Simple::new("kill-one", async |cluster, random| {
            let victim = super::any(cluster, random);
            cluster.kill(victim)?;
            Ok(vec![victim])
        })
        .described("kill -9 a random member, then restart it")
        .healed_by(super::launch),
        Simple::new("kill-leader", async |cluster, _| {
            let leader = cluster.leader().await?;
            cluster.kill(leader)?;
            Ok(vec![leader])
        })
        .described("kill -9 the leader, then restart it")
        .healed_by(super::launch),
        Simple::new("kill-majority", async |cluster, random| {
            let mut ids = cluster.running();
            random.shuffle(&mut ids);
            ids.truncate(ids.len() / 2 + 1);
            for id in &ids {
                cluster.kill(*id)?;
            }
            Ok(ids)
        })
        .described("kill -9 a random majority at once, then restart those members")
        .healed_by(super::launch),
        Simple::new("kill-all", async |cluster, _| {
            let ids = cluster.running();
            for id in &ids {
                cluster.kill(*id)?;
            }
            Ok(ids)
        })
        .described("kill -9 all members at once, then restart them")
        .healed_by(super::launch),
        Simple::new("pause", async |cluster, random| {
            let victim = super::any(cluster, random);
            cluster.pause(victim)?;
            Ok(vec![victim])
        })
        .described("pause a random member with SIGSTOP, then resume it")
        .healed_by(async |cluster, members| members.iter().try_for_each(|id| cluster.resume(*id))),
    ]
}
