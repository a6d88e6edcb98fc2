//! Tests that the metadata in a released build's snapshot decodes and re-encodes unchanged.

use std::fs;

use quorate_core::record::file::{HEADER, Kind, decode_header, meta_length};
use quorate_storage::checkpoint::CheckpointMeta;

use super::{RELEASES, released};

#[test]
fn released_checkpoint_metadata_round_trips() {
    for release in RELEASES {
        let file = fs::read(released(release, "snapshot")).expect("readable");
        let header = &file[..HEADER + meta_length(&file).expect("a header")];
        let encoded = decode_header(header, Kind::Snapshot).expect("a snapshot");
        let meta = CheckpointMeta::decode(encoded).expect("a meta of a release is readable");
        assert_eq!(meta.encode(), encoded);
        assert_eq!(meta.membership.voter_ids().collect::<Vec<_>>(), [1]);
        assert!(
            meta.applied.index > meta.zxid.0,
            "the log index also counts entries that are not transactions: {meta:?}"
        );
    }
}
