//! Checkpoint metadata and its encoding.

use quorate_core::cluster::version::{self as cluster_version, ClusterVersion, VersionPrefixError};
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

    /// Encodes the metadata as a version prefix, the fields and a checksum. The digest must remain the last
    /// field in future formats, because the CLI locates it by counting from the end.
    pub fn encode(&self) -> Vec<u8> {
        let fields = (&self.applied, &self.membership, self.zxid.0, self.digest.0.to_le_bytes());
        let content = postcard::to_allocvec(&fields).expect("plain data encodes");
        let mut bytes = Vec::new();
        cluster_version::encode_version_prefix(self.cluster_version, &mut bytes);
        bytes.extend_from_slice(&content);
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the output of [`CheckpointMeta::encode`].
    pub fn decode(bytes: &[u8]) -> Result<CheckpointMeta, MetaError> {
        let (content, crc) =
            bytes.split_last_chunk::<4>().ok_or(MetaError::Damaged("the metadata is truncated"))?;
        if crc32fast::hash(content).to_le_bytes() != *crc {
            return Err(MetaError::Damaged("metadata checksum mismatch"));
        }
        let (cluster_version, content) =
            cluster_version::decode_version_prefix(content).map_err(|error| match error {
                VersionPrefixError::Short => MetaError::Damaged("the metadata is truncated"),
                newer @ (VersionPrefixError::Format(_) | VersionPrefixError::ClusterVersion(_)) => {
                    MetaError::Newer(newer)
                }
            })?;
        let ((applied, membership, zxid, digest), rest): ((LogId, StoredMembership, u64, [u8; 16]), _) =
            postcard::take_from_bytes(content)
                .map_err(|_| MetaError::Damaged("the metadata cannot be decoded"))?;
        if !rest.is_empty() {
            return Err(MetaError::Damaged("trailing bytes after the metadata"));
        }
        let digest = Digest(u128::from_le_bytes(digest));
        Ok(CheckpointMeta { applied, membership, zxid: Zxid(zxid), digest, cluster_version })
    }
}

/// An error while decoding checkpoint metadata. The caller adds the path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaError {
    /// The metadata is corrupt.
    Damaged(&'static str),
    /// The metadata was written by a newer release.
    Newer(VersionPrefixError),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LeaderId;
    use openraft::vote::RaftLeaderIdExt;

    #[test]
    fn metadata_round_trips_and_corruption_is_detected() {
        for cluster_version in [ClusterVersion::FIRST, cluster_version::NEWEST_VERSION] {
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
