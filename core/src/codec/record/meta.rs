//! The small records that describe the whole state: its counters, its settings and its ACLs.

use super::{FieldWriter, part_count};
use crate::access::acl::AclEntry;
use crate::cluster::settings::Settings;
use crate::codec::primitives::{DecodeError, Reader, from_postcard};
use crate::id::{Position, Timestamp, Zxid};

/// The version of the record format, stored as the first byte of the meta record.
const RECORDS_VERSION: u8 = 1;
pub(crate) const META_BYTES: usize = 1 + 6 * 8 + 4;

/// The state's counters.
pub(crate) struct Meta {
    pub zxid: Zxid,
    pub time: Timestamp,
    pub session_last: u64,
    /// The start of the deduplication window.
    pub requests_floor: Timestamp,
    /// One past the number of the change log's last block.
    pub blocks_end: u64,
    /// The newest change that has left the change log.
    pub changes_floor: Position,
}

impl Meta {
    /// Appends the value of the meta record.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut head = [0; META_BYTES];
        let mut fields = FieldWriter { head: &mut head, at: 0 };
        fields.put([RECORDS_VERSION]);
        fields.put(self.zxid.0.to_le_bytes());
        fields.put(self.time.0.to_le_bytes());
        fields.put(self.session_last.to_le_bytes());
        fields.put(self.requests_floor.0.to_le_bytes());
        fields.put(self.blocks_end.to_le_bytes());
        fields.put(self.changes_floor.zxid.0.to_le_bytes());
        fields.put(self.changes_floor.ordinal.to_le_bytes());
        out.extend_from_slice(&head);
    }

    /// Decodes the meta record. Returns `None` if the records have an unsupported format version.
    pub fn decode(value: &[u8]) -> Result<Option<Meta>, DecodeError> {
        let mut reader = Reader::new(value, "meta record");
        if reader.u8()? != RECORDS_VERSION {
            return Ok(None);
        }
        let meta = Meta {
            zxid: Zxid(reader.counter()?),
            time: Timestamp(i64::from_le_bytes(reader.array()?)),
            session_last: reader.counter()?,
            requests_floor: Timestamp(i64::from_le_bytes(reader.array()?)),
            blocks_end: reader.counter()?,
            changes_floor: Position {
                zxid: Zxid(reader.counter()?),
                ordinal: u32::from_le_bytes(reader.array()?),
            },
        };
        reader.finish()?;
        Ok(Some(meta))
    }
}

/// Appends the value of the settings record.
pub(crate) fn encode_settings(settings: &Settings, out: &mut Vec<u8>) {
    out.extend(postcard::to_stdvec(settings).expect("settings are always serializable"));
}

pub(crate) fn decode_settings(value: &[u8]) -> Result<Settings, DecodeError> {
    from_postcard(value, "settings record")
}

/// Returns the value of an ACL's record.
pub(crate) fn encode_acl(list: &[AclEntry]) -> Vec<u8> {
    postcard::to_stdvec(list).expect("an ACL is always serializable")
}

pub(crate) fn decode_acl(value: &[u8]) -> Result<Vec<AclEntry>, DecodeError> {
    from_postcard(value, "ACL record")
}

/// Returns the number of parts in which this ACL is stored.
pub(crate) fn acl_parts(list: &[AclEntry]) -> u16 {
    part_count(encode_acl(list).len())
}
