//! Fuzz targets for the on-disk formats of members and backups. Most inputs are given valid checksums, so
//! that they reach the parsers behind the checksum check.

use std::path::Path;

use bytes::Bytes;
use quorate_cli::parsers;
use quorate_core::id::{MemberId, Timestamp};
use quorate_core::operations::batch::{Batch, BatchBuilder};
use quorate_core::operations::command::{Command, Create, EntryHeader, Operation, Origin};
use quorate_core::record::file::{self as record_file, ChunkWriter, PieceReader};
use quorate_core::state::{State, StateLoader};
use quorate_storage::checkpoint::{CheckpointMeta, Manifest};
use quorate_storage::log_store::format;
use quorate_storage::{boot_counter_file, bootstrap_file};

const INCARNATION_FILE: &str = "quorate founding 1\ncluster 1f\nid 1\nmember true\nbirth 2a\nfounder 1 2a\n";
const BOOT_COUNTER_FILE: &str = "quorate starts 1\nlatest 3 000000000000002a\n";
/// The smallest valid encoding of a checkpoint's metadata, without the checksum. The first byte is the
/// cluster version, 1. The remaining bytes are zero, and encode counters of 0 and empty lists.
const META: [u8; 27] = {
    let mut meta = [0; 27];
    meta[0] = 1;
    meta
};

/// Parses the input as a log segment header and as log records, bypassing the checksums.
pub fn log(data: &[u8]) {
    let _ = format::SegmentHeader::decode(data);
    let body = Bytes::copy_from_slice(data);
    for record in format::records(data).flatten() {
        if let format::Record::Entry { offset, length, .. } = record {
            let _ = format::decode_entry(&body.slice(offset..offset + length));
        }
    }
}

pub fn log_records() -> Vec<Vec<u8>> {
    let header = format::SegmentHeader { number: 1, first_sequence: 1 };
    vec![header.encode().to_vec()]
}

/// Parses the input as the batch of commands in one log entry, and applies the commands to an empty state.
pub fn commands(data: &[u8]) {
    let payload = Bytes::copy_from_slice(data);
    let Ok((header, commands)) = Batch::parse(&payload) else { return };
    let mut state = State::new();
    for command in commands.take(100).flatten() {
        state.apply(&header, &command);
    }
}

pub fn batch() -> Bytes {
    let mut batch = BatchBuilder::new(EntryHeader { time: Timestamp(1), entropy: [1; 16] });
    let create = Create {
        path: "/a".into(),
        data: Some(Bytes::from_static(b"x")),
        acl: quorate_core::access::acl::AclEntry::open(),
        mode: quorate_core::tree::znode::CreateMode::Persistent,
    };
    let origin = Origin::Call { member: MemberId(1), ticket: 1, request: None };
    for operation in [
        Operation::OpenSession { timeout_ms: 1000, member: MemberId(1) },
        Operation::Create(create),
        Operation::SetData { path: "/a".into(), data: None, version: -1 },
    ] {
        let mut encoded = Vec::new();
        Command { origin: origin.clone(), identities: [].into(), operation }.encode(&mut encoded);
        batch.push(&encoded);
    }
    batch.finish()
}

/// Feeds the input to the parsers of several on-disk formats: the key-value records of a checkpoint, a
/// member's metadata files (such as `MANIFEST`), and a backup file of log entries.
pub fn state(data: &[u8]) {
    load(data);
    is_meta(data);
    is_backup(data);
    let _ = Manifest::decode(Path::new("MANIFEST"), &with_checksum(data));
    if let Ok(text) = std::str::from_utf8(data) {
        let text = with_checksum_line(text);
        let _ = bootstrap_file::parse(&text);
        let _ = boot_counter_file::parse(&text);
    }
}

pub fn states() -> Vec<Vec<u8>> {
    let manifest = [&1_u32.to_le_bytes()[..], &[0; 16], &with_checksum(&META)].concat();
    vec![records(), entries(), META.into(), manifest, INCARNATION_FILE.into(), BOOT_COUNTER_FILE.into()]
}

/// Loads the replicated state from the key-value records of a checkpoint or snapshot. Returns `None` if the
/// records are invalid.
///
/// Also returns `None` if the key of a znode or ACL record contains a table index above 65,535. The time and
/// memory needed for loading grow with the highest index, so such inputs would slow down the fuzzer.
fn load(data: &[u8]) -> Option<State> {
    let mut loader = StateLoader::new();
    for record in record_file::records(data) {
        let (key, value) = record.ok()?;
        // Tags 3 and 4 mark ACL and znode records. The slot number follows the tag.
        let slot_too_high = matches!(key, [3 | 4, slot @ ..] if slot > &[0, 1][..]);
        if slot_too_high {
            return None;
        }
        loader.push(key, value.unwrap_or_default()).ok()?;
    }
    loader.finish().ok()
}

fn is_meta(data: &[u8]) -> bool {
    CheckpointMeta::decode(&with_checksum(data)).is_ok()
}

/// Wraps the key-value records in `data` in a backup file with a valid header and valid checksums. Returns
/// whether the parser for backups of the Raft log accepts that file.
fn is_backup(data: &[u8]) -> bool {
    let meta = br#"{"cluster_id":"1f","first":1,"last":1}"#;
    let mut file = record_file::encode_header(record_file::Kind::Entries, meta);
    let mut writer = ChunkWriter::new(256);
    for (key, value) in record_file::records(data).map_while(Result::ok) {
        file.extend(writer.push(key, value).unwrap_or_default());
    }
    let (last, footer) = writer.finish();
    parsers::is_backup_of_entries([file, last.unwrap_or_default(), footer].concat().into())
}

fn with_checksum(content: &[u8]) -> Vec<u8> {
    [content, &crc32fast::hash(content).to_le_bytes()].concat()
}

fn with_checksum_line(text: &str) -> String {
    format!("{text}sum {:08x}\n", crc32fast::hash(text.as_bytes()))
}

fn entries() -> Vec<u8> {
    let mut bytes = Vec::new();
    record_file::put_record(&mut bytes, &[0, 0, 0, 0, 0, 0, 0, 1, 0, 0], Some(&batch()));
    bytes
}

fn records() -> Vec<u8> {
    let mut state = State::new();
    let payload = batch();
    if let Ok((header, commands)) = Batch::parse(&payload) {
        commands.flatten().for_each(|command| _ = state.apply(&header, &command));
    }
    let mut bytes = Vec::new();
    for record in state.all_records() {
        record_file::put_record(&mut bytes, &record.key, Some(&record.value));
    }
    bytes
}

/// Parses the input as a snapshot in transfer format: length-prefixed, checksummed chunks.
pub fn pieces(data: &[u8]) {
    let _ = record_file::meta_length(data);
    let _ = record_file::decode_header(data, record_file::Kind::Snapshot);
    let mut reader = PieceReader::default();
    let mut rest = Bytes::copy_from_slice(data);
    while let Ok(length) = PieceReader::piece_length(&rest) {
        if length == 0 || length > rest.len() || reader.accept(rest.split_to(length)).is_err() {
            return;
        }
    }
}

pub fn snapshot_header() -> Vec<Vec<u8>> {
    vec![record_file::encode_header(record_file::Kind::Snapshot, b"x")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_of_states_are_well_formed() {
        assert!(load(&records()).is_some());
        assert!(is_backup(&entries()));
        assert!(is_meta(&META));
        assert!(bootstrap_file::parse(&with_checksum_line(INCARNATION_FILE)).is_ok());
        assert!(boot_counter_file::parse(&with_checksum_line(BOOT_COUNTER_FILE)).is_some());
    }
}
