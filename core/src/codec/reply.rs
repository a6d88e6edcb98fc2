//! Encodes the replies that the state caches for retries. Their bytes are part of the digest.

use serde::{Deserialize, Serialize};

use super::primitives::{DecodeError, VarintBuffer, from_postcard, put_bytes, put_u64};
use super::released;
use crate::error::Error;
use crate::id::Zxid;
use crate::operations::command::Operation;
use crate::operations::reply::{WriteReply, WriteResult};
use crate::tree::znode::Stat;

/// A cached reply, whose encoding is postcard.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoredReply {
    zxid: Zxid,
    result: Result<released::WriteResult, Error>,
}

/// Appends `reply` as a [`StoredReply`].
pub(crate) fn encode(reply: &WriteReply, out: &mut Vec<u8>) {
    put_u64(out, reply.zxid.0);
    let start = out.len();
    out.push(0);
    if let Err(error) = reply.result.as_ref().map_err(Error::clone).and_then(|result| put_result(result, out))
    {
        out.truncate(start);
        put(&Err::<(), _>(error), out);
    }
}

/// Appends a result, or returns the error that it is stored as. The common variants are encoded by hand for speed.
fn put_result(result: &WriteResult, out: &mut Vec<u8>) -> Result<(), Error> {
    match result {
        WriteResult::Created { path, stat } => {
            out.push(0);
            put_bytes(out, path.as_bytes());
            stat.encode(out);
        }
        WriteResult::DataSet(stat) => {
            out.push(3);
            stat.encode(out);
        }
        WriteResult::Multi(results) => {
            out.push(6);
            put_u64(out, results.len() as u64);
            results.iter().try_for_each(|result| put_result(result, out))?;
        }
        other => put(&released::pack(other.clone())?, out),
    }
    Ok(())
}

fn put(value: &impl Serialize, out: &mut Vec<u8>) {
    *out = postcard::to_extend(value, std::mem::take(out)).expect("a reply is always serializable");
}

/// Decodes a cached reply without unpacking it. That is enough for every operation that a session may send.
pub(crate) fn decode(bytes: &[u8]) -> WriteReply {
    let StoredReply { zxid, result } = stored(bytes);
    WriteReply { zxid, result: result.map(released::literal) }
}

/// Decodes the cached reply to `operation`.
pub(crate) fn decode_for(operation: &Operation, bytes: &[u8]) -> WriteReply {
    let StoredReply { zxid, result } = stored(bytes);
    WriteReply { zxid, result: released::unpack(result, operation) }
}

impl Stat {
    /// Appends the Stat in postcard encoding.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let mut integers = VarintBuffer::<90>::new();
        for zxid in [self.czxid, self.mzxid, self.pzxid] {
            integers.put_u64(zxid.0);
        }
        integers.put_i64(self.ctime.0);
        integers.put_i64(self.mtime.0);
        for version in [self.version, self.cversion, self.aversion] {
            integers.put_i64(version.into());
        }
        integers.put_u64(self.ephemeral_owner.0);
        integers.put_i64(self.data_length.into());
        integers.put_i64(self.num_children.into());
        out.extend_from_slice(integers.as_slice());
    }
}

/// Checks a cached reply that was read from storage.
pub(crate) fn check(bytes: &[u8]) -> Result<(), DecodeError> {
    from_postcard::<StoredReply>(bytes, "cached reply of a session").map(drop)
}

fn stored(bytes: &[u8]) -> StoredReply {
    postcard::from_bytes(bytes).expect("cached replies are always validly encoded")
}

/// Returns [`WriteReply::results`] of an encoded reply. A malformed reply counts as one; the code that loads the
/// state rejects it separately.
pub(crate) fn results_in(bytes: &[u8]) -> u32 {
    match postcard::from_bytes(bytes) {
        Ok(StoredReply { result: Ok(released::WriteResult::Multi(results)), .. }) => {
            u32::try_from(results.len()).unwrap_or(u32::MAX)
        }
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorKind;
    use crate::id::{SessionId, Timestamp};
    use crate::kv::{Conflict, KvEntry, KvTransaction};
    use crate::operations::bulk::{BulkOperation, BulkWrite};
    use crate::tree::znode::Stat;

    #[test]
    fn the_hand_written_encoding_matches_postcard() {
        let stat = Stat {
            czxid: Zxid(300),
            mzxid: Zxid(u64::MAX),
            pzxid: Zxid(0),
            ctime: Timestamp(-1),
            mtime: Timestamp(1 << 40),
            version: -7,
            cversion: i32::MIN,
            aversion: 130,
            ephemeral_owner: SessionId(1 << 60),
            data_length: 5,
            num_children: i32::MAX,
        };
        for result in [
            Ok(WriteResult::Created { path: "/a".into(), stat }),
            Ok(WriteResult::Deleted),
            Ok(WriteResult::DataSet(stat)),
            Ok(WriteResult::Multi(vec![WriteResult::AclSet(stat), WriteResult::Checked])),
            Err(Error::new(ErrorKind::BadVersion, "/a").at_operation(3)),
        ] {
            let reply = WriteReply { zxid: Zxid(12345), result };
            let mut encoded = Vec::new();
            encode(&reply, &mut encoded);
            assert_eq!(decode(&encoded), reply);
            let stored = StoredReply { zxid: reply.zxid, result: reply.result.and_then(released::pack) };
            assert_eq!(encoded, postcard::to_stdvec(&stored).expect("replies encode"));
        }
    }

    #[test]
    fn kv_and_bulk_results_keep_their_released_bytes() {
        let kv = Operation::Kv(KvTransaction { operations: Vec::new(), returns_entries: true });
        let operations = vec![BulkOperation::EndImport { path: "/".into() }; 2];
        let bulk = Operation::Bulk(BulkWrite { zxid_floor: Zxid(0), operations });
        let entry = KvEntry { key: b"k".into(), ..KvEntry::default() };
        let cases: [(_, _, &[u8]); 5] = [
            (&kv, WriteResult::Kv(Ok(Vec::new())), &[7, 0, 10]),
            (&kv, WriteResult::Kv(Ok(vec![entry])), b"\x07\0\0\x0cAQFrAAAAAAAA\0\0\0\0\0\0\0\0\0\0\0"),
            (&kv, WriteResult::Kv(Err(vec![(1, Conflict::Exists)])), b"\x07\x01\x15\x0e[[1,\"Exists\"]]\0"),
            (&bulk, WriteResult::Bulk { applied: vec![true, true] }, &[7, 0, 10]),
            (&bulk, WriteResult::Bulk { applied: vec![true, false] }, &[7, 0, 6, 2, 10, 5]),
        ];
        for (operation, result, bytes) in cases {
            let (reply, mut encoded) = (WriteReply { zxid: Zxid(7), result: Ok(result) }, Vec::new());
            encode(&reply, &mut encoded);
            assert_eq!(encoded, bytes, "{reply:?}");
            assert_eq!(decode_for(operation, bytes), reply);
        }
    }
}
