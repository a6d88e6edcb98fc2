//! Stops every member with SIGTERM and starts it again, one after the other, as for an upgrade.
//! [`Cluster::panics`] reports any member that exits with a failure status.

use std::time::Duration;

use super::simple::Simple;
use crate::cluster::{Cluster, ClusterError};

/// How long a member may take to exit after SIGTERM.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the nemesis that gracefully restarts each member in sequence.
pub(super) fn nemesis() -> Simple {
    Simple::new("rolling-restart", async |cluster, random| {
        let mut ids = cluster.running();
        random.shuffle(&mut ids);
        cluster.terminate(ids[0], STOP_TIMEOUT).await?;
        Ok(ids)
    })
    .described("restart the members one at a time with SIGTERM")
    .healed_by(async |cluster, members| restart_sequentially(cluster, members, |_, _| {}).await)
}

/// Restarts `members` one after the other. The first must already be stopped; each of the others is stopped
/// once the previous one is ready.
///
/// `change` is called for each member that this function stops, before the member starts again. It can, for
/// example, switch the member to another build.
pub(super) async fn restart_sequentially(
    cluster: &mut Cluster,
    members: &[u64],
    change: fn(&mut Cluster, u64),
) -> Result<(), ClusterError> {
    let mut down = members[0];
    for id in &members[1..] {
        cluster.restart(down).await?;
        cluster.terminate(*id, STOP_TIMEOUT).await?;
        change(cluster, *id);
        down = *id;
    }
    // Do not wait for the last member: its startup counts toward the cluster's recovery time.
    cluster.launch(down)
}
