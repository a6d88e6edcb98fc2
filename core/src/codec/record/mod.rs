//! The key-value records in which the replicated state is stored, and the encoding of their keys
//! (docs/internals/formats.md, "Records").
//!
//! A record holds, for example, one znode, one session, or a batch of recent znode changes. A value above 32
//! KiB is split into parts, each with its own key, so that no stored value is large.

pub(crate) mod change;
mod cluster;
pub mod file;
pub(crate) mod meta;
pub(crate) mod node;
pub(crate) mod request;
pub(crate) mod session;
pub mod snapshot_summary;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::access::acl_table::AclId;
use crate::codec::primitives::{DecodeError, Reader};
use crate::id::{SessionId, Timestamp};
use crate::operations::command::RequestId;
use crate::tree::node::Slot;

/// Stored values are split into parts of this many bytes.
pub(crate) const PART_BYTES: usize = 32 * 1024;

/// The maximum length of a record key in bytes. The longest keys belong to the records that deduplicate
/// retried requests. They consist of a tag byte, the request's timestamp and nonce, and a part number.
const KEY_BYTES_MAX: usize = 1 + 8 + 16 + 2;

/// One stored record, or a part of one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// The record's key. Key order is the canonical order of records.
    pub key: Bytes,
    /// The record's value, at most 32 KiB.
    pub value: Bytes,
}

/// A put or a delete of one key, which a checkpoint must write to storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordWrite {
    /// The key.
    pub key: Bytes,
    /// The value to store, or `None` to delete the key.
    pub value: Option<Bytes>,
}

/// Identifies a record, including all of its parts. Ids sort like their keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecordId {
    Meta,
    Settings,
    Acl(AclId),
    Node(Slot),
    Data(Slot),
    Session(SessionId),
    Request(RequestId),
    Changes(u64),
    Cluster,
}

/// The prefix byte used when a session's cached reply is hashed into the state digest (a checksum of the
/// replicated state). Each reply is hashed separately from its session's record.
pub(crate) const ELEMENT_REPLY: u8 = 0x41;
/// The prefix byte used when an entry of the znode change log is hashed into the state digest (a checksum of
/// the replicated state). Each entry is hashed separately, although entries are stored in blocks.
pub(crate) const ELEMENT_CHANGE: u8 = 0x42;

impl RecordId {
    fn tag(&self) -> u8 {
        match self {
            RecordId::Meta => 1,
            RecordId::Settings => 2,
            RecordId::Acl(_) => 3,
            RecordId::Node(_) => 4,
            RecordId::Data(_) => 5,
            RecordId::Session(_) => 6,
            RecordId::Request(_) => 7,
            RecordId::Changes(_) => 8,
            RecordId::Cluster => 9,
        }
    }

    /// Appends the record's key, without the part number.
    pub fn put_prefix(&self, out: &mut Vec<u8>) {
        out.push(self.tag());
        match self {
            RecordId::Meta | RecordId::Settings | RecordId::Cluster => {}
            RecordId::Acl(number) | RecordId::Node(number) | RecordId::Data(number) => {
                out.extend_from_slice(&number.to_be_bytes());
            }
            RecordId::Session(SessionId(number)) | RecordId::Changes(number) => {
                out.extend_from_slice(&number.to_be_bytes());
            }
            RecordId::Request(RequestId { issued, nonce }) => {
                // Flip the sign bit so that byte order matches time order.
                out.extend_from_slice(&(issued.0 ^ i64::MIN).to_be_bytes());
                out.extend_from_slice(nonce);
            }
        }
    }

    /// Returns the key of one part of the record.
    pub fn key(&self, part: u16) -> Bytes {
        let mut key = Vec::with_capacity(KEY_BYTES_MAX);
        self.put_prefix(&mut key);
        key.extend_from_slice(&part.to_be_bytes());
        key.into()
    }

    /// Returns the hash that this record adds to the state's digest if it holds `value`.
    pub fn element(&self, value: &[u8]) -> u128 {
        let mut element = Vec::with_capacity(KEY_BYTES_MAX + value.len());
        self.put_prefix(&mut element);
        element.extend_from_slice(value);
        element_hash(&element)
    }

    /// Parses a key into a record id and a part number.
    pub fn parse(key: &[u8]) -> Result<(RecordId, u16), DecodeError> {
        let mut reader = Reader::new(key, "record key");
        let tag = reader.u8()?;
        let id = match tag {
            1 => RecordId::Meta,
            2 => RecordId::Settings,
            3 => RecordId::Acl(u32::from_be_bytes(reader.array()?)),
            4 => RecordId::Node(u32::from_be_bytes(reader.array()?)),
            5 => RecordId::Data(u32::from_be_bytes(reader.array()?)),
            6 => RecordId::Session(SessionId(u64::from_be_bytes(reader.array()?))),
            7 => RecordId::Request(RequestId {
                issued: Timestamp(i64::from_be_bytes(reader.array()?) ^ i64::MIN),
                nonce: reader.array()?,
            }),
            8 => RecordId::Changes(u64::from_be_bytes(reader.array()?)),
            9 => RecordId::Cluster,
            _ => return Err(reader.error()),
        };
        let part = u16::from_be_bytes(reader.array()?);
        reader.finish()?;
        Ok((id, part))
    }

    /// Splits `value` into parts, in order. An empty value has one empty part.
    pub fn parts(&self, value: Bytes) -> impl Iterator<Item = Record> + use<> {
        let count = part_count(value.len());
        let keys: Vec<Bytes> = (0..count).map(|part| self.key(part)).collect();
        keys.into_iter().enumerate().map(move |(part, key)| {
            let start = part * PART_BYTES;
            let end = value.len().min(start + PART_BYTES);
            Record { key, value: value.slice(start..end) }
        })
    }
}

/// Writes consecutive fields into the fixed-size part of a record.
struct FieldWriter<'a> {
    head: &'a mut [u8],
    at: usize,
}

impl FieldWriter<'_> {
    #[inline(always)]
    fn put<const N: usize>(&mut self, field: [u8; N]) {
        self.head[self.at..self.at + N].copy_from_slice(&field);
        self.at += N;
    }
}

/// Returns the number of parts for a value of `length` bytes.
pub(crate) fn part_count(length: usize) -> u16 {
    length.div_ceil(PART_BYTES).max(1).try_into().expect("request size limits keep values far below 3.7 GiB")
}

/// Hashes one element of the state, such as a node or a cached reply. The state digest is the wrapping sum of
/// all element hashes.
pub(crate) fn element_hash(bytes: &[u8]) -> u128 {
    // The fixed seed makes these hashes differ from other uses of XXH3 on the same bytes. It is not a secret.
    xxh3_128_with_seed(bytes, 0x5155_4f52_4154_4531)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids() -> Vec<RecordId> {
        let request = |issued| RecordId::Request(RequestId { issued: Timestamp(issued), nonce: [7; 16] });
        vec![
            RecordId::Meta,
            RecordId::Settings,
            RecordId::Acl(3),
            RecordId::Node(0),
            RecordId::Node(256),
            RecordId::Data(9),
            RecordId::Session(SessionId(1)),
            request(-5),
            request(0),
            request(1 << 40),
            RecordId::Changes(12),
            RecordId::Cluster,
        ]
    }

    #[test]
    fn keys_sort_in_record_order_and_round_trip() {
        let keys: Vec<Bytes> = ids().iter().flat_map(|id| [id.key(0), id.key(1), id.key(300)]).collect();
        assert!(keys.is_sorted() && ids().is_sorted());
        for id in ids() {
            assert_eq!(RecordId::parse(&id.key(300)), Ok((id, 300)));
        }
        assert!(RecordId::parse(&[]).is_err() && RecordId::parse(&[10, 0, 0]).is_err());
        assert!(RecordId::parse(&[4, 0, 0, 0, 1, 0, 0, 0]).is_err());
    }

    #[test]
    fn a_large_value_is_cut_into_parts() {
        let value = Bytes::from(vec![5; PART_BYTES * 2 + 1]);
        let parts: Vec<Record> = RecordId::Data(1).parts(value).collect();
        assert_eq!(
            parts.iter().map(|part| part.value.len()).collect::<Vec<_>>(),
            [PART_BYTES, PART_BYTES, 1]
        );
        assert_eq!(RecordId::Data(1).parts(Bytes::new()).count(), 1);
    }
}
