//! Replicated cluster metadata, such as the cluster version, the cluster id, and how often each member has
//! started.
//!
//! The metadata is stored as a list of [`ClusterField`]s. A later [cluster version](crate::cluster::version)
//! can therefore add a new kind of field, and still load what older versions stored. At cluster version 1,
//! the metadata is not stored at all.

pub mod settings;
pub mod version;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::cluster::version::ClusterVersion;
use crate::codec::primitives::DecodeError;
use crate::error::{Error, ErrorKind};
use crate::id::Zxid;
use crate::operations::bulk::RETIREMENT_MARK;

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
#[derive(Clone, Debug, PartialEq, Eq)]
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

/// One entry of the stored cluster record.
#[derive(Debug, Serialize, Deserialize)]
enum ClusterField {
    // The order of the variants is part of the stored format. Add new variants only at the end.
    ClusterVersion(u32),
    Id(u128),
    Ancestor(u128),
    Boot { member: u64, start: Boot },
    UniqueId(u128),
    Import(String),
    Indexes(Indexes),
}

impl Default for ClusterRecord {
    fn default() -> ClusterRecord {
        ClusterRecord {
            cluster_version: ClusterVersion::FIRST,
            id: 0,
            unique_id: None,
            ancestors: Vec::new(),
            boots: BTreeMap::new(),
            imports: BTreeSet::new(),
            indexes: Indexes::default(),
        }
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

    /// Encodes the record. Returns `None` at cluster version 1, which does not store it.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let mut fields =
            vec![ClusterField::ClusterVersion(self.cluster_version.0), ClusterField::Id(self.id)];
        fields.extend(self.ancestors.iter().copied().map(ClusterField::Ancestor));
        fields.extend(self.imports.iter().cloned().map(ClusterField::Import));
        fields.extend(
            self.boots.iter().map(|(member, start)| ClusterField::Boot { member: *member, start: *start }),
        );
        fields.extend(self.unique_id.map(ClusterField::UniqueId));
        fields.extend((self.indexes != Indexes::default()).then_some(ClusterField::Indexes(self.indexes)));
        let encode = || postcard::to_stdvec(&fields).expect("the cluster record is always serializable");
        self.cluster_version.has_cluster_record().then(encode)
    }

    /// Decodes the output of [`ClusterRecord::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<ClusterRecord, DecodeError> {
        let fields = match postcard::take_from_bytes::<Vec<ClusterField>>(bytes) {
            Ok((fields, [])) => fields,
            _ => return Err(DecodeError::new("cluster record")),
        };
        let mut record = ClusterRecord::default();
        for field in fields {
            match field {
                ClusterField::ClusterVersion(cluster_version) => {
                    record.cluster_version = ClusterVersion(cluster_version)
                }
                ClusterField::Id(id) => record.id = id,
                ClusterField::Indexes(indexes) => record.indexes = indexes,
                ClusterField::UniqueId(id) => record.unique_id = Some(id),
                ClusterField::Ancestor(id) => record.ancestors.push(id),
                ClusterField::Boot { member, start } => {
                    record.boots.insert(member, start);
                }
                ClusterField::Import(path) => {
                    record.imports.insert(path);
                }
            }
        }
        Ok(record)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::version::NEWEST_VERSION;

    #[test]
    fn a_record_round_trips_in_the_documented_format() {
        assert_eq!(ClusterRecord::default().encode(), None);
        let boots = BTreeMap::from([(1, Boot { number: 4, mark: 8 }), (3, Boot { number: 1, mark: 9 })]);
        let (cluster_version, ancestors) = (ClusterVersion(2), vec![9]);
        let record = ClusterRecord { cluster_version, id: 5, ancestors, boots, ..ClusterRecord::default() };
        let bytes = record.encode().expect("cluster version 2 stores the record");
        assert_eq!(bytes, [5, 0, 2, 1, 5, 2, 9, 3, 1, 4, 8, 3, 3, 1, 9]);
        assert_eq!(ClusterRecord::decode(&bytes), Ok(record));
        assert!(ClusterRecord::decode(&bytes[..4]).is_err());
        let record = ClusterRecord {
            cluster_version: NEWEST_VERSION,
            id: 5,
            unique_id: Some(6),
            ..Default::default()
        };
        let bytes = record.encode().expect("the newest version stores the record");
        assert_eq!(bytes[3..], [1, 5, 4, 6]);
        assert_eq!(ClusterRecord::decode(&bytes), Ok(record));
    }
}
