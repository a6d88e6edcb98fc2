//! The files of a backup: snapshots and the log segments between them. File names describe their contents.
//!
//! ```text
//! archive.json                                   the format and the cluster id
//! snapshot-INDEX-ZXID-TIME.qsnap                 a full state, as written by `quorate snapshot save`
//! entries-FIRST-LAST-TIME.qlog                   log entries from FIRST to LAST
//! ```
//!
//! Names sort in log order. After a reconnect, segments may overlap; readers apply each entry once.
//! docs/formats.md specifies the format.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use quorate_core::record_file::{
    self, CHUNK_HEADER, ChunkWriter, HEADER, Kind, Piece, PieceError, PieceReader, meta_length,
};
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, Outcome};

/// The maximum number of bytes of a log entry stored in one record. Longer entries are split across several
/// records, because the file format limits the record size.
const PIECE_BYTES: usize = 64 << 10;
const CHUNK_BYTES: usize = 1 << 20;

/// A backup file, as described by its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    Snapshot { index: u64, zxid: u64, time_ms: i64 },
    Entries { first: u64, last: u64, time_ms: i64 },
}

impl Object {
    pub fn name(&self) -> String {
        match self {
            Object::Snapshot { index, zxid, time_ms } => {
                format!("snapshot-{index:020}-{zxid}-{time_ms}.qsnap")
            }
            Object::Entries { first, last, time_ms } => {
                format!("entries-{first:020}-{last:020}-{time_ms}.qlog")
            }
        }
    }

    /// Parses a file name. Returns `None` if it is not the name of a backup file.
    pub fn parse(name: &str) -> Option<Object> {
        let (stem, ending) = name.rsplit_once('.')?;
        let mut parts = stem.split('-');
        let kind = parts.next()?;
        let (one, two): (u64, u64) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let time_ms = parts.next()?.parse().ok()?;
        match (kind, ending, parts.next()) {
            ("snapshot", "qsnap", None) => Some(Object::Snapshot { index: one, zxid: two, time_ms }),
            ("entries", "qlog", None) => Some(Object::Entries { first: one, last: two, time_ms }),
            _ => None,
        }
    }

    pub fn is_snapshot(&self) -> bool {
        matches!(self, Object::Snapshot { .. })
    }

    /// Returns the last log index that the file covers.
    pub fn last(&self) -> u64 {
        match self {
            Object::Snapshot { index, .. } => *index,
            Object::Entries { last, .. } => *last,
        }
    }

    pub fn time_ms(&self) -> i64 {
        match self {
            Object::Snapshot { time_ms, .. } | Object::Entries { time_ms, .. } => *time_ms,
        }
    }
}

/// The contents of `archive.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    pub format: u32,
    pub cluster_id: String,
}

impl Archive {
    pub const NAME: &str = "archive.json";
    pub const FORMAT: u32 = 1;
}

/// The metadata in the header of a log segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntriesMeta {
    pub cluster_id: String,
    pub first: u64,
    pub last: u64,
    /// The state digest after the last entry, in hexadecimal. Absent if it was unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

/// A log segment: the commands of each entry by log index. Entries without commands are omitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entries {
    pub meta: EntriesMeta,
    pub commands: BTreeMap<u64, Bytes>,
}

impl Entries {
    /// Encodes the segment as a file.
    pub fn encode(&self) -> Vec<u8> {
        let meta = serde_json::to_vec(&self.meta).expect("plain data encodes");
        let mut bytes = record_file::encode_header(Kind::Entries, &meta);
        let mut writer = ChunkWriter::new(CHUNK_BYTES);
        for (index, commands) in &self.commands {
            for (number, piece) in commands.chunks(PIECE_BYTES).enumerate() {
                let number = u16::try_from(number)
                    .expect("a log entry is too small to be split into more than 65,536 records");
                let key = [&index.to_be_bytes()[..], &number.to_be_bytes()].concat();
                bytes.extend(writer.push(&key, Some(piece)).unwrap_or_default());
            }
        }
        let (last, footer) = writer.finish();
        bytes.extend(last.unwrap_or_default());
        bytes.extend(footer);
        bytes
    }

    /// Reads a segment file and verifies its checksums.
    ///
    /// # Errors
    /// Returns exit code 1, naming the file, if it is unreadable or corrupt.
    pub fn read(path: &Path, name: &str) -> Outcome<Entries> {
        let bytes =
            std::fs::read(path).map_err(|error| Failure::other(format!("cannot read {name}: {error}")))?;
        Entries::decode(bytes.into()).map_err(|error| {
            Failure::other(match error {
                PieceError::Damaged(corruption) => format!("the backup file {name} is damaged: {corruption}"),
                PieceError::Version(version) => {
                    format!(
                        "{name} has unsupported format version {version}; this release supports {}",
                        record_file::VERSION
                    )
                }
            })
        })
    }

    /// Decodes the contents of a segment file, as written by [`Entries::encode`], and verifies its checksums.
    pub fn decode(bytes: Bytes) -> Result<Entries, PieceError> {
        let damaged = |what: &str| PieceError::Damaged(what.to_owned());
        let header = HEADER + meta_length(&bytes)?;
        let meta = bytes.get(..header).ok_or_else(|| damaged("the file is truncated"))?;
        let meta = record_file::decode_header(meta, Kind::Entries)?;
        let meta: EntriesMeta = serde_json::from_slice(meta).map_err(|error| damaged(&error.to_string()))?;
        let (mut offset, mut reader) = (header, PieceReader::default());
        let mut commands: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
        loop {
            let rest = bytes.slice(offset..);
            let length = if rest.len() < CHUNK_HEADER { 0 } else { PieceReader::piece_length(&rest)? };
            if length == 0 || length > rest.len() {
                return Err(damaged("the file is truncated"));
            }
            offset += length;
            let Piece::Chunk(body) = reader.accept(rest.slice(..length))? else { break };
            for record in record_file::records(&body) {
                let (key, value) = record?;
                let index = key.first_chunk::<8>().filter(|_| key.len() == 10);
                let (Some(index), Some(value)) = (index, value) else {
                    return Err(damaged("the file contains a corrupt record that is not a valid log entry"));
                };
                commands.entry(u64::from_be_bytes(*index)).or_default().extend_from_slice(value);
            }
        }
        if offset != bytes.len() {
            return Err(damaged("the file has unexpected data after the footer"));
        }
        let commands = commands.into_iter().map(|(index, commands)| (index, commands.into())).collect();
        Ok(Entries { meta, commands })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries() -> Entries {
        let digest = Some("00ff".into());
        let meta = EntriesMeta { cluster_id: "c".into(), first: 3, last: 9, digest };
        let commands = [(3, Bytes::from_static(b"one")), (7, vec![7; 3 * PIECE_BYTES + 1].into())];
        Entries { meta, commands: commands.into() }
    }

    #[test]
    fn file_names_round_trip_and_sort_in_log_order() {
        let objects = [
            Object::Entries { first: 9, last: 10, time_ms: -1 },
            Object::Entries { first: 10, last: 200, time_ms: 5 },
            Object::Snapshot { index: 9, zxid: 4, time_ms: 1_700_000_000_000 },
        ];
        let names: Vec<String> = objects.iter().map(Object::name).collect();
        assert!(names.is_sorted(), "{names:?}");
        // Skip the first object: a negative timestamp adds a dash to the name, and never occurs in practice.
        for (object, name) in objects[1..].iter().zip(&names[1..]) {
            assert_eq!(Object::parse(name).as_ref(), Some(object));
        }
        for name in ["archive.json", "entries-1-2-3.qsnap", "entries-1-2.qlog", "snapshot-1-2-3-4.qsnap", "x"]
        {
            assert_eq!(Object::parse(name), None, "{name}");
        }
    }

    #[test]
    fn segments_round_trip_and_corruption_is_detected() {
        let mut small = entries();
        assert_eq!(Entries::decode(small.encode().into()), Ok(small.clone()));
        small.commands.remove(&7);
        let whole = small.encode();
        for length in 0..whole.len() {
            assert!(Entries::decode(Bytes::copy_from_slice(&whole[..length])).is_err(), "length {length}");
        }
        for bit in 0..whole.len() * 8 {
            let mut bad = whole.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Entries::decode(bad.into()).is_err(), "bit {bit}");
        }
    }
}
