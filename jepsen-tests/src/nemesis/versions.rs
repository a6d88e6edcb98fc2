//! Switches members between the last release and the current build, one at a time, as in a
//! rolling upgrade or rollback. Between faults the cluster often runs a mix of both.
//!
//! All members start with the last release. Both builds therefore support the cluster version, which is
//! the feature level that the members have agreed on. This nemesis never raises the cluster version;
//! [`crate::scenarios::rolling_upgrade`] tests that.

use super::Needs;
use super::rolling_restart::{STOP_TIMEOUT, restart_sequentially};
use super::simple::Simple;
use crate::cluster::{Build, Cluster};

/// Returns the nemesis that upgrades and rolls back members.
pub(super) fn nemesis() -> Simple {
    Simple::new("versions", async |cluster, random| {
        let ids = super::some(&cluster.running(), random);
        match random.u8(..3) {
            0 => cluster.kill(ids[0])?,
            _ => drop(cluster.terminate(ids[0], STOP_TIMEOUT).await?),
        }
        change(cluster, ids[0]);
        Ok(ids)
    })
    .described("switch members between the released and the current build, one at a time")
    .needing(Needs { build: Build::Released, ..Needs::default() })
    .healed_by(async |cluster, members| restart_sequentially(cluster, members, change).await)
}

fn change(cluster: &mut Cluster, id: u64) {
    let other = match cluster.member(id).build {
        Build::Current => Build::Released,
        Build::Released => Build::Current,
    };
    cluster.install(id, other);
}
