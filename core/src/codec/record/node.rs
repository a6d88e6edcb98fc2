//! The record of a node. Data above [`INLINE_DATA_MAX`] has a record of its own.

use super::FieldWriter;
use crate::access::acl_table::AclId;
use crate::codec::primitives::{DecodeError, Reader};
use crate::id::{SessionId, Timestamp, Zxid};
use crate::tree::Tree;
use crate::tree::node::{DataStorage, INLINE_DATA_MAX, Kind, Slot};

/// The size in bytes of the fixed-length fields at the start of a node's on-disk record.
const NODE_HEAD_BYTES: usize = 2 * 4 + 6 * 8 + 3 * 4 + 2 + 2;

/// A decoded record.
pub(crate) struct NodeRecord<'a> {
    pub parent: Slot,
    pub acl: AclId,
    /// czxid, mzxid and pzxid.
    pub zxids: [Zxid; 3],
    /// ctime and mtime.
    pub times: [Timestamp; 2],
    /// version, aversion, and the number of children ever created.
    pub counters: [i32; 3],
    pub kind: Kind,
    pub name: &'a str,
    pub data: StoredData<'a>,
}

/// What a node's record says of its data.
pub(crate) enum StoredData<'a> {
    Null,
    Inline(&'a [u8]),
    Large { length: usize, hash: u128 },
}

/// Encodes the node in `slot` as the value of its storage record, and appends it to `out`. Returns false,
/// appending nothing, if the slot is vacant.
///
/// The fields have fixed widths, which are faster to encode than varints. Speed matters because every write
/// encodes nodes several times to update the state's checksum.
pub(crate) fn encode_node(tree: &Tree, slot: Slot, out: &mut Vec<u8>) -> bool {
    let Some(node) = tree.get(slot) else { return false };
    let (kind, extra) = node.kind_fields();
    let mut head = [0; NODE_HEAD_BYTES];
    let mut fields = FieldWriter { head: &mut head, at: 0 };
    fields.put(node.parent.to_le_bytes());
    fields.put(node.acl.to_le_bytes());
    fields.put(node.czxid.0.to_le_bytes());
    fields.put(node.mzxid.0.to_le_bytes());
    fields.put(node.pzxid.0.to_le_bytes());
    fields.put(node.ctime.0.to_le_bytes());
    fields.put(node.mtime.0.to_le_bytes());
    fields.put(extra.to_le_bytes());
    fields.put(node.version.to_le_bytes());
    fields.put(node.aversion.to_le_bytes());
    fields.put(node.creates.to_le_bytes());
    fields.put([kind, node.data_storage() as u8]);
    fields.put(node.name_length().to_le_bytes());
    out.extend_from_slice(&head);
    out.extend_from_slice(node.text());
    if let Some(large) = tree.large(slot).filter(|_| node.data_storage() == DataStorage::Large) {
        out.extend_from_slice(&(large.data.len() as u64).to_le_bytes());
        out.extend_from_slice(&large.hash.to_le_bytes());
    }
    true
}

/// Decodes the output of [`encode_node`].
pub(crate) fn decode_node(value: &[u8]) -> Result<NodeRecord<'_>, DecodeError> {
    let mut reader = Reader::new(value, "node record");
    let parent = u32::from_le_bytes(reader.array()?);
    let acl = u32::from_le_bytes(reader.array()?);
    let mut long = || reader.array().map(u64::from_le_bytes);
    let zxids = [Zxid(long()?), Zxid(long()?), Zxid(long()?)];
    let times = [Timestamp(long()? as i64), Timestamp(long()? as i64)];
    let extra = long()?;
    let mut int = || reader.array().map(i32::from_le_bytes);
    let counters = [int()?, int()?, int()?];
    let [kind, storage] = reader.array()?;
    let name_length = u16::from_le_bytes(reader.array()?);
    let name = std::str::from_utf8(reader.take(name_length.into())?).map_err(|_| reader.error())?;
    let kind = match (kind, extra) {
        (0, 0) => Kind::Persistent,
        (1, owner) => Kind::Ephemeral(SessionId(owner)),
        (2, 0) => Kind::Container,
        (3, ttl_ms) => Kind::Ttl(ttl_ms as i64),
        _ => return Err(reader.error()),
    };
    let data = match storage {
        0 => StoredData::Null,
        1 if reader.rest().len() <= INLINE_DATA_MAX => StoredData::Inline(reader.take(reader.rest().len())?),
        2 => {
            let length = usize::try_from(u64::from_le_bytes(reader.array()?)).map_err(|_| reader.error())?;
            StoredData::Large { length, hash: u128::from_le_bytes(reader.array()?) }
        }
        _ => return Err(reader.error()),
    };
    reader.finish()?;
    Ok(NodeRecord { parent, acl, zxids, times, counters, kind, name, data })
}
