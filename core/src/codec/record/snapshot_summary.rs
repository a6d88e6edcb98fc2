//! Extracts a snapshot's timestamp and cluster metadata (such as the cluster's id and version) from its
//! records, without loading the whole state.

use crate::cluster::ClusterRecord;
use crate::codec::primitives::{DecodeError, Reader};
use crate::id::Timestamp;
use crate::record::RecordId;

/// The byte offset of the timestamp in a snapshot's metadata record. The format version (1 byte) and the zxid
/// (8 bytes) precede it.
const TIME_OFFSET: usize = 1 + 8;

/// Extracts the timestamp and the cluster metadata from a snapshot. The caller pushes all of the snapshot's
/// key-value records, and the summary discards those that it does not need.
#[derive(Debug, Default)]
pub struct SnapshotSummary {
    meta: Vec<u8>,
    cluster: Vec<u8>,
}

impl SnapshotSummary {
    /// Adds the snapshot's next record.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        match RecordId::parse(key) {
            Ok((RecordId::Meta, _)) => self.meta.extend_from_slice(value),
            Ok((RecordId::Cluster, _)) => self.cluster.extend_from_slice(value),
            _ => {}
        }
    }

    /// Returns the latest timestamp of the log entries that the snapshot includes, and the cluster's
    /// metadata.
    ///
    /// # Errors
    /// Returns [`DecodeError`] if the record with the timestamp is missing, or if either of the two records
    /// is malformed.
    pub fn finish(self) -> Result<(Timestamp, ClusterRecord), DecodeError> {
        let mut meta = Reader::new(&self.meta, "meta record");
        meta.take(TIME_OFFSET)?;
        let time = Timestamp(i64::from_le_bytes(meta.array()?));
        match self.cluster.is_empty() {
            true => Ok((time, ClusterRecord::default())),
            false => Ok((time, ClusterRecord::decode(&self.cluster)?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::command::{Command, EntryHeader, Operation, Origin};
    use crate::state::State;

    #[test]
    fn a_summary_matches_the_state_at_every_cluster_version() {
        let mut state = State::new();
        for cluster_version in 1..=3 {
            let header = EntryHeader { time: Timestamp(1000 + i64::from(cluster_version)), entropy: [1; 16] };
            let operation = Operation::Upgrade { cluster_version, release: String::new(), cluster: 7 };
            state.apply(&header, &Command { origin: Origin::Internal, identities: [].into(), operation });
            let mut summary = SnapshotSummary::default();
            state.all_records().for_each(|record| summary.push(&record.key, &record.value));
            assert_eq!(summary.finish(), Ok((header.time, state.cluster().clone())));
        }
        assert!(SnapshotSummary::default().finish().is_err());
    }
}
