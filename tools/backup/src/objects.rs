//! The files of a backup: snapshots and the log segments between them. File names describe their contents.
//!
//! ```text
//! archive.json                     the format version, the cluster id and the unique id
//! unique-id.json                   the same fields, if the unique id was assigned after the backup began
//! snapshot-INDEX-ZXID-TIME.qsnap   a full state, as written by `quorate snapshot save`
//! entries-FIRST-LAST-TIME.qlog     log entries from FIRST to LAST
//! ```
//!
//! The unique id is a random value that distinguishes clusters that have the same cluster id.
//!
//! Names sort in log order. Segments may overlap if `backup run` had to reconnect, but readers apply each
//! entry only once. docs/internals/formats.md specifies the format.

use std::collections::BTreeMap;
use std::io::{self, Read};

use bytes::Bytes;
use quorate_core::cluster::ClusterRecord;
use quorate_core::record::file::{
    self as record_file, CHUNK_HEADER, ChunkWriter, HEADER, Kind, Piece, PieceError, PieceReader, meta_length,
};
use serde::{Deserialize, Serialize};

use crate::encryption::EntryHash;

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
        let object = match (kind, ending) {
            ("snapshot", "qsnap") => Object::Snapshot { index: one, zxid: two, time_ms },
            ("entries", "qlog") if (1..=two).contains(&one) => {
                Object::Entries { first: one, last: two, time_ms }
            }
            _ => return None,
        };
        // Readers compute the index after a file's last.
        (object.name() == name && object.last() < u64::MAX).then_some(object)
    }

    pub fn is_snapshot(&self) -> bool {
        matches!(self, Object::Snapshot { .. })
    }

    /// Returns the first log index that the file covers.
    pub fn first(&self) -> u64 {
        match self {
            Object::Snapshot { .. } => 0,
            Object::Entries { first, .. } => *first,
        }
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

/// The ids of the cluster that a backup or one of its files belongs to, in hexadecimal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIds {
    pub cluster_id: String,
    /// A second, random id that distinguishes clusters with the same `cluster_id`. It is `None` if the
    /// cluster has not been upgraded to cluster version 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unique_id: Option<String>,
}

impl ClusterIds {
    /// Creates the ids from the fields of a gRPC response. An empty `unique_id` becomes `None`.
    pub fn new(cluster_id: &str, unique_id: &str) -> ClusterIds {
        ClusterIds {
            cluster_id: cluster_id.into(),
            unique_id: (!unique_id.is_empty()).then(|| unique_id.into()),
        }
    }

    /// Extracts the ids from `record`, the cluster's replicated metadata. Returns `None` at cluster version
    /// 1, which does not store any id.
    pub fn of_record(record: &ClusterRecord) -> Option<ClusterIds> {
        let hex = |id: u128| format!("{id:032x}");
        (record.id != 0)
            .then(|| ClusterIds { cluster_id: hex(record.id), unique_id: record.unique_id.map(hex) })
    }

    /// Compares the cluster ids, and then the unique ids if both sides have one. Returns the first pair that
    /// differs, as `(self's, other's)`.
    pub fn difference<'a>(&'a self, other: &'a ClusterIds) -> Option<(&'a str, &'a str)> {
        let unique_ids = self.unique_id.as_deref().zip(other.unique_id.as_deref());
        let ids = (self.cluster_id.as_str(), other.cluster_id.as_str());
        std::iter::once(ids).chain(unique_ids).find(|(own, other)| own != other)
    }
}

/// The contents of `archive.json` and `unique-id.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    pub format: u32,
    #[serde(flatten)]
    pub cluster: ClusterIds,
}

impl Archive {
    pub const NAME: &str = "archive.json";
    /// The name of the file that stores the cluster's `unique_id`, a random value that distinguishes clusters
    /// with the same cluster id. The file exists only if the cluster got that value after the backup was
    /// created.
    pub const UNIQUE_ID_NAME: &str = "unique-id.json";
    pub const FORMAT: u32 = 1;
    /// The format of a backup whose new files are encrypted. Earlier releases reject it, and so add no plaintext.
    pub const ENCRYPTED_FORMAT: u32 = 2;
}

/// The metadata in the header of a log segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntriesMeta {
    #[serde(flatten)]
    pub cluster: ClusterIds,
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
    /// Identifies the last entry with commands.
    pub(crate) fn last_entry(&self) -> Option<EntryHash> {
        self.commands.last_key_value().map(|(index, commands)| EntryHash::new(*index, commands))
    }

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

    /// Reads a log segment from a file and verifies its checksums.
    ///
    /// # Errors
    /// Fails if the file is unreadable, damaged or in an unsupported format. The message, such as "is
    /// damaged: …", is meant to be appended to the file's name.
    pub fn read(file: io::Result<impl Read>) -> Result<Entries, String> {
        let mut bytes = Vec::new();
        file.and_then(|mut file| file.read_to_end(&mut bytes)).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => format!("is damaged: {error}"),
            _ => format!("cannot be read: {error}"),
        })?;
        Entries::decode(bytes.into()).map_err(|error| match error {
            PieceError::Damaged(corruption) => format!("is damaged: {corruption}"),
            PieceError::Version(version) => {
                format!(
                    "has unsupported format version {version}; this release supports {}",
                    record_file::VERSION
                )
            }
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
        let meta = EntriesMeta { cluster: ClusterIds::new("c", "u"), first: 3, last: 9, digest };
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
