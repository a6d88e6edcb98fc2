//! Kills a member and deletes its data. Healing replaces it with a member that has the same address, an empty
//! disk and a new id.

use super::simple::Simple;

/// Returns the nemesis that wipes one member's disk.
pub(super) fn nemesis() -> Simple {
    Simple::new("lost-disk", async |cluster, random| {
        let victim = super::leader_or_any(cluster, random).await?;
        cluster.kill(victim)?;
        cluster.wipe(victim)?;
        Ok(vec![victim])
    })
    .described("kill -9 one member and wipe its disk, then replace it with a new id")
    .healed_by(async |cluster, members| {
        for id in members {
            cluster.replace(*id).await?;
        }
        Ok(())
    })
}
