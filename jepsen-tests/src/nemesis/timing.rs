//! Skews clocks and slows disks. A drift of 5 % is a hundred times that of a real oscillator.

use std::time::Duration;

use super::Needs;
use super::simple::Simple;

pub(super) fn all() -> Vec<Simple> {
    let needs = Needs { faults: true, ..Needs::default() };
    vec![
        Simple::new("clock-jump", async |cluster, random| {
            let victims = super::some(&cluster.running(), random);
            for id in &victims {
                cluster.faults(*id)?.jump(random.i64(-3_600..=3_600))?;
            }
            Ok(victims)
        })
        .described("shift the wall clocks of some members by up to an hour, then restore them")
        .needing(needs),
        Simple::new("clock-drift", async |cluster, random| {
            let victims = super::some(&cluster.running(), random);
            for id in &victims {
                cluster.faults(*id)?.drift(random.i64(-50_000..=50_000))?;
            }
            Ok(victims)
        })
        .described("make the wall and monotonic clocks of some members run up to 5 % fast or slow")
        .needing(needs),
        Simple::new("slow-disk", async |cluster, random| {
            let victim = super::leader_or_any(cluster, random).await?;
            cluster.faults(victim)?.slow_sync(Duration::from_millis(random.u64(20..300)))?;
            Ok(vec![victim])
        })
        .described("delay every fsync of one member by 20 to 300 ms")
        .needing(needs),
    ]
}
