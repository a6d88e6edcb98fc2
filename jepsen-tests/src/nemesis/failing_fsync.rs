//! Makes every fsync of one member fail. The member must exit rather than retry: the run fails if it keeps
//! running while clients write. Healing clears the fault and restarts the member.

use std::time::Duration;

use super::Needs;
use super::simple::Simple;

/// How long a member may keep running while its fsyncs fail.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the nemesis that makes one member's fsyncs fail.
pub(super) fn nemesis() -> Simple {
    Simple::new("failing-fsync", async |cluster, random| {
        let victim = super::leader_or_any(cluster, random).await?;
        cluster.faults(victim)?.fail_sync(true)?;
        Ok(vec![victim])
    })
    .described("fail every fsync of one member; it must exit and is then restarted")
    .needing(Needs { faults: true, ..Needs::default() })
    .healed_by(async |cluster, members| {
        for id in members {
            // The workload keeps writing, so the member will call fsync and exit.
            cluster.reap(*id, STOP_TIMEOUT).await?;
            cluster.faults(*id)?.fail_sync(false)?;
        }
        super::launch(cluster, members).await
    })
}
