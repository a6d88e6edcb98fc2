//! Replicated cluster metadata, such as the cluster version, the cluster id, and how often each member has
//! started.

pub mod settings;
pub mod version;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::cluster::version::ClusterVersion;
use crate::error::{Error, ErrorKind};
use crate::id::{Timestamp, Zxid};
use crate::operations::bulk::RETIREMENT_MARK;
use crate::watches::backdated::BackdatedChanges;

/// Identifies one boot of a member from its data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Boot {
    /// The boot counter: how many times the member has started from this data directory, including this boot.
    pub number: u64,
    /// A random id of this boot. The counter alone is not unique, because a member that is started from a
    /// copy of the data directory can reach the same count.
    pub mark: u64,
}

/// The replicated metadata of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterRecord {
    /// The cluster version, which determines how the state machine applies commands.
    pub cluster_version: ClusterVersion,
    /// The cluster id. It is 0 while the cluster version is 1, because that version does not store the id.
    pub id: u128,
    /// A random number that distinguishes this cluster from all others. Stored since cluster version 3.
    ///
    /// The ordinary cluster id, [`id`](Self::id), is not always unique, because release 0.1.0 derived it from
    /// the cluster name alone.
    pub unique_id: Option<u128>,
    /// The ids of the clusters from which this cluster descends through snapshot restores, oldest first. The
    /// list includes both the `id` and the `unique_id` of each cluster.
    pub ancestors: Vec<u128>,
    /// The latest known boot of each member, by member id.
    pub boots: BTreeMap<u64, Boot>,
    /// The root paths of the subtrees that a [bulk write](crate::operations::bulk) has started to copy into this cluster.
    /// Clients cannot access these subtrees until the copy is complete. Since cluster version 3.
    pub imports: BTreeSet<String>,
    /// Since cluster version 4.
    pub indexes: Indexes,
    /// The changes of bulk writes that the nodes' zxids do not show. Since cluster version 6.
    pub backdated: BackdatedChanges,
    /// The zxid at which this cluster began from a restore, and the start of its wait. Since cluster version 9.
    pub restore_point: Option<(Zxid, Timestamp)>,
}

/// The zxids of the last changes that leave no newer zxid in the nodes that they affect. With them, all members
/// give Consul's clients the same index for a result, and that index never falls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexes {
    /// The last restore of the cluster, or bulk write of keys or services.
    pub restored: Zxid,
    /// The last change to roles, or to the ACL of a key or service.
    pub access: Zxid,
    /// When a session of Consul's API last began or ended.
    pub sessions: Zxid,
}

impl Indexes {
    /// Returns the lowest index that a list may have.
    pub fn floor(self) -> Zxid {
        self.restored.max(self.access)
    }
}

impl ClusterRecord {
    /// Returns whether the cluster has the [`RETIREMENT_MARK`].
    pub fn is_retired(&self) -> bool {
        self.cluster_version.supports_retirement() && self.imports.contains(RETIREMENT_MARK)
    }

    /// Checks that the cluster is not retired.
    ///
    /// # Errors
    /// `Unavailable`, so that clients keep their sessions and try other servers.
    pub fn check_active(&self) -> Result<(), Error> {
        let detail = "the cluster is retired: its data has moved to ZooKeeper";
        if self.is_retired() { Err(Error::new(ErrorKind::Unavailable, detail)) } else { Ok(()) }
    }
}

/// Derives the cluster's unique id by hashing `entropy`, the random bytes in a log entry's header. The id is
/// public, but `entropy` must stay secret because session passwords are also derived from it.
pub(crate) fn unique_id_from(entropy: &[u8; 16]) -> u128 {
    let hash = Sha256::new().chain_update(entropy).chain_update(b"unique cluster id").finalize();
    let mut id = [0; 16];
    id.copy_from_slice(&hash[..16]);
    u128::from_be_bytes(id)
}
