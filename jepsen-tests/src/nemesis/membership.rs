//! Adds a member under load, promotes it to voter, and removes it again. The member may be the leader by the
//! time it is removed.

use super::simple::Simple;

/// Returns the nemesis that adds and removes a voter.
pub(super) fn nemesis() -> Simple {
    Simple::new("membership", async |cluster, _| Ok(vec![cluster.join().await?]))
        .described("add a member, promote it to voter, then remove it")
        .healed_by(async |cluster, members| {
            for id in members {
                cluster.remove_member(*id).await?;
            }
            Ok(())
        })
}
