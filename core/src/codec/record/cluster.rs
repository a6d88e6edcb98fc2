//! The record of the cluster's metadata.
//!
//! It is a list of [`ClusterField`]s. A later [cluster version](crate::cluster::version) can therefore add a new kind
//! of field, and still load what older versions stored. Cluster version 1 does not store the record at all.

use serde::{Deserialize, Serialize};

use crate::cluster::version::ClusterVersion;
use crate::cluster::{Boot, ClusterRecord, Indexes};
use crate::codec::primitives::{DecodeError, from_postcard};
use crate::id::{Timestamp, Zxid};
use crate::watches::backdated::{BackdatedChanges, Entries};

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
    Backdated(Entries),
    RestorePoint((Zxid, Timestamp)),
}

impl ClusterRecord {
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
        if *self.backdated.0 != Entries::default() {
            fields.push(ClusterField::Backdated(Entries::clone(&self.backdated.0)));
        }
        fields.extend(self.restore_point.map(ClusterField::RestorePoint));
        let encode = || postcard::to_stdvec(&fields).expect("the cluster record is always serializable");
        self.cluster_version.has_cluster_record().then(encode)
    }

    /// Decodes the output of [`ClusterRecord::encode`].
    pub(crate) fn decode(bytes: &[u8]) -> Result<ClusterRecord, DecodeError> {
        let fields: Vec<ClusterField> = from_postcard(bytes, "cluster record")?;
        let mut record = ClusterRecord::default();
        for field in fields {
            match field {
                ClusterField::ClusterVersion(cluster_version) => {
                    record.cluster_version = ClusterVersion(cluster_version)
                }
                ClusterField::Id(id) => record.id = id,
                ClusterField::Indexes(indexes) => record.indexes = indexes,
                ClusterField::Backdated(entries) => record.backdated = BackdatedChanges(entries.into()),
                ClusterField::RestorePoint(point) => record.restore_point = Some(point),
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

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
            restore_point: Some((Zxid(7), Timestamp(1))),
            ..Default::default()
        };
        let bytes = record.encode().expect("the newest version stores the record");
        assert_eq!(bytes[3..], [1, 5, 4, 6, 8, 7, 2]);
        assert_eq!(ClusterRecord::decode(&bytes), Ok(record));
    }
}
