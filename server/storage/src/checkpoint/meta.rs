//! Checkpoint metadata and its encoding.

use quorate_core::cluster::version::ClusterVersion;
pub use quorate_core::codec::state_header::MetaError;
use quorate_core::codec::state_header::StateHeader;
use quorate_core::id::Zxid;
use quorate_core::state::Digest;

use crate::types::{LogId, SnapshotMeta, StoredMembership};

/// The metadata of a checkpoint, which holds the state after applying the log up to `applied`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointMeta {
    /// The last log entry included in the checkpoint.
    pub applied: LogId,
    /// The membership in effect at `applied`.
    pub membership: StoredMembership,
    /// The zxid of the last included transaction.
    pub zxid: Zxid,
    /// The digest of the state.
    pub digest: Digest,
    /// The cluster version at `applied`.
    pub cluster_version: ClusterVersion,
}

impl CheckpointMeta {
    /// Converts this to openraft's snapshot metadata.
    pub fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: Some(self.applied), last_membership: self.membership.clone() }
    }

    /// Encodes the metadata as a [`StateHeader`].
    pub fn encode(&self) -> Vec<u8> {
        let CheckpointMeta { cluster_version, zxid, digest, .. } = *self;
        StateHeader { cluster_version, raft: (&self.applied, &self.membership), zxid, digest }.encode()
    }

    /// Decodes the output of [`CheckpointMeta::encode`].
    pub fn decode(bytes: &[u8]) -> Result<CheckpointMeta, MetaError> {
        let StateHeader { cluster_version, raft: (applied, membership), zxid, digest } =
            StateHeader::decode(bytes)?;
        Ok(CheckpointMeta { applied, membership, zxid, digest, cluster_version })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;
    use openraft::vote::RaftLeaderIdExt;

    #[test]
    fn metadata_round_trips_and_corruption_is_detected() {
        for cluster_version in [ClusterVersion::FIRST, quorate_core::cluster::version::NEWEST_VERSION] {
            let meta = CheckpointMeta {
                applied: LogId::new(LeaderId::new_committed(3, 1), 99),
                membership: StoredMembership::default(),
                zxid: Zxid(1234),
                digest: Digest(u128::MAX / 3),
                cluster_version,
            };
            let bytes = meta.encode();
            assert_eq!(CheckpointMeta::decode(&bytes), Ok(meta));
            for bit in 0..bytes.len() * 8 {
                let mut bad = bytes.clone();
                bad[bit / 8] ^= 1 << (bit % 8);
                assert!(CheckpointMeta::decode(&bad).is_err(), "flipping bit {bit} was not detected");
            }
            for length in 0..bytes.len() {
                assert!(
                    CheckpointMeta::decode(&bytes[..length]).is_err(),
                    "truncation to {length} bytes was not detected"
                );
            }
        }
    }
}
