//! What a backup consists of: snapshots, and the log between them, each in files whose names say what they hold.
//!
//! ```text
//! archive.json                                   whose backup it is
//! snapshot-INDEX-ZXID-TIME.qsnap                 a whole state, as `quorate snapshot save` writes it
//! entries-FIRST-LAST-TIME.qlog                   the log's entries from FIRST to LAST
//! ```
//!
//! Names sort in the order of the log. Entries may be there twice, after a break: readers take each once. docs/formats.md has
//! the bytes.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use quorate_core::record_file::{
    self, CHUNK_HEADER, ChunkWriter, HEADER, Kind, Piece, PieceError, PieceReader, meta_length,
};
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, Outcome};

/// A longer entry is stored in pieces: a record of a file has a limit.
const PIECE: usize = 64 << 10;
const CHUNK: usize = 1 << 20;

/// One file of a backup, by its name.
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

    /// What a name means; `None` if it is not ours.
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

    /// The last entry of the log that is in it.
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

/// What `archive.json` says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    pub format: u32,
    pub cluster_id: String,
}

impl Archive {
    pub const NAME: &str = "archive.json";
    pub const FORMAT: u32 = 1;
}

/// What a file of entries says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntriesMeta {
    pub cluster_id: String,
    pub first: u64,
    pub last: u64,
    /// The digest of content after the last entry, in hexadecimal; missing if it was not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

/// Entries of the log, with their commands; those that have none are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entries {
    pub meta: EntriesMeta,
    pub commands: BTreeMap<u64, Bytes>,
}

impl Entries {
    /// The file's bytes.
    pub fn encode(&self) -> Vec<u8> {
        let meta = serde_json::to_vec(&self.meta).expect("plain data encodes");
        let mut bytes = record_file::encode_header(Kind::Entries, &meta);
        let mut writer = ChunkWriter::new(CHUNK);
        for (index, commands) in &self.commands {
            for (number, piece) in commands.chunks(PIECE).enumerate() {
                let number = u16::try_from(number).expect("an entry has a limit far below this");
                let key = [&index.to_be_bytes()[..], &number.to_be_bytes()].concat();
                bytes.extend(writer.push(&key, Some(piece)).unwrap_or_default());
            }
        }
        let (last, footer) = writer.finish();
        bytes.extend(last.unwrap_or_default());
        bytes.extend(footer);
        bytes
    }

    /// Reads a file whole, and checks every byte.
    ///
    /// # Errors
    /// Exit code 1 if it is damaged, and names it.
    pub fn read(path: &Path, name: &str) -> Outcome<Entries> {
        let bytes =
            std::fs::read(path).map_err(|error| Failure::other(format!("cannot read {name}: {error}")))?;
        Entries::decode(bytes.into()).map_err(|error| {
            Failure::other(match error {
                PieceError::Damaged(what) => format!("{name} is damaged: {what}"),
                PieceError::Version(version) => {
                    format!("{name} has format {version}, and this release knows {}", record_file::VERSION)
                }
            })
        })
    }

    /// Reads what [`Entries::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Entries, PieceError> {
        let damaged = |what: &str| PieceError::Damaged(what.to_owned());
        let header = HEADER + meta_length(&bytes)?;
        let meta = bytes.get(..header).ok_or_else(|| damaged("it is cut short"))?;
        let meta = record_file::decode_header(meta, Kind::Entries)?;
        let meta: EntriesMeta = serde_json::from_slice(meta).map_err(|error| damaged(&error.to_string()))?;
        let (mut offset, mut reader) = (header, PieceReader::default());
        let mut commands: BTreeMap<u64, Vec<u8>> = BTreeMap::new();
        loop {
            let rest = bytes.slice(offset..);
            let length = if rest.len() < CHUNK_HEADER { 0 } else { PieceReader::piece_length(&rest)? };
            if length == 0 || length > rest.len() {
                return Err(damaged("it is cut short"));
            }
            offset += length;
            let Piece::Chunk(body) = reader.accept(rest.slice(..length))? else { break };
            for record in record_file::records(&body) {
                let (key, value) = record?;
                let index = key.first_chunk::<8>().filter(|_| key.len() == 10);
                let (Some(index), Some(value)) = (index, value) else {
                    return Err(damaged("a record is no entry"));
                };
                commands.entry(u64::from_be_bytes(*index)).or_default().extend_from_slice(value);
            }
        }
        if offset != bytes.len() {
            return Err(damaged("bytes follow its end"));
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
        let commands = [(3, Bytes::from_static(b"one")), (7, vec![7; 3 * PIECE + 1].into())];
        Entries { meta, commands: commands.into() }
    }

    #[test]
    fn names_say_what_is_in_a_file_and_sort_by_the_log() {
        let objects = [
            Object::Entries { first: 9, last: 10, time_ms: -1 },
            Object::Entries { first: 10, last: 200, time_ms: 5 },
            Object::Snapshot { index: 9, zxid: 4, time_ms: 1_700_000_000_000 },
        ];
        let names: Vec<String> = objects.iter().map(Object::name).collect();
        assert!(names.is_sorted(), "{names:?}");
        // A time before 1970 has a sign of its own, which no clock of ours tells.
        for (object, name) in objects[1..].iter().zip(&names[1..]) {
            assert_eq!(Object::parse(name).as_ref(), Some(object));
        }
        for name in ["archive.json", "entries-1-2-3.qsnap", "entries-1-2.qlog", "snapshot-1-2-3-4.qsnap", "x"]
        {
            assert_eq!(Object::parse(name), None, "{name}");
        }
    }

    #[test]
    fn entries_read_back_and_every_cut_or_flipped_bit_is_noticed() {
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
