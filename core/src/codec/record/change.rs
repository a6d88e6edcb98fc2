//! One change in a block of the change log.

use std::sync::Arc;

use bytes::Bytes;

use crate::access::acl_table::{AclId, AclTable};
use crate::codec::primitives::{DecodeError, Reader, put_bytes, put_u64};
use crate::id::{Position, SessionId, Timestamp, Zxid};
use crate::tree::znode::Stat;
use crate::watches::change::{Change, ChangeKind, Value};

/// Appends the encoding of `change` to `out` (docs/internals/formats.md). `acls` holds the ACL ids of the changed node
/// and of its parent.
pub(crate) fn encode(change: &Change, acls: [AclId; 2], out: &mut Vec<u8>) {
    out.push(match change.kind {
        ChangeKind::Created => 0,
        ChangeKind::Deleted => 1,
        ChangeKind::DataChanged => 2,
    });
    put_u64(out, change.position.zxid.0);
    put_u64(out, u64::from(change.position.ordinal));
    put_bytes(out, change.path.as_bytes());
    put_stat(out, &change.stat, change.position.zxid);
    match &change.value {
        Value::Kept(None) => out.push(0),
        Value::Kept(Some(data)) => {
            out.push(1);
            put_bytes(out, data);
        }
        Value::NotKept => out.push(2),
    }
    for acl in acls {
        put_u64(out, acl.into());
    }
}

/// Appends a delta-encoded Stat: zxids relative to the change's zxid, and mtime relative to ctime. Most
/// deltas take one or two bytes.
fn put_stat(out: &mut Vec<u8>, stat: &Stat, zxid: Zxid) {
    let [czxid, mzxid, pzxid] =
        [stat.czxid, stat.mzxid, stat.pzxid].map(|other| Zxid(zxid.0.wrapping_sub(other.0)));
    let mtime = Timestamp(stat.mtime.0.wrapping_sub(stat.ctime.0));
    Stat { czxid, mzxid, pzxid, mtime, ..*stat }.encode(out);
}

/// A decoded change that borrows from its block and refers to ACLs by id.
pub(crate) struct Encoded<'a> {
    kind: ChangeKind,
    pub position: Position,
    pub path: &'a str,
    stat: Stat,
    /// The node's data after the change. `None` if the log did not keep the data, and `Some(None)` if the
    /// data is null.
    value: Option<Option<&'a [u8]>>,
    pub acl: AclId,
    pub parent_acl: AclId,
}

impl Encoded<'_> {
    pub fn open(&self, acls: &AclTable) -> Change {
        Change {
            position: self.position,
            kind: self.kind,
            path: self.path.into(),
            stat: self.stat,
            value: match self.value {
                Some(data) => Value::Kept(data.map(Bytes::copy_from_slice)),
                None => Value::NotKept,
            },
            acl: Arc::clone(acls.list(self.acl)),
            parent_acl: Arc::clone(acls.list(self.parent_acl)),
        }
    }
}

pub(crate) fn decode<'a>(reader: &mut Reader<'a>) -> Result<Encoded<'a>, DecodeError> {
    let kind = match reader.u8()? {
        0 => ChangeKind::Created,
        1 => ChangeKind::Deleted,
        2 => ChangeKind::DataChanged,
        _ => return Err(reader.error()),
    };
    let position = Position { zxid: Zxid(reader.u64()?), ordinal: reader.u32()? };
    let path = reader.str()?;
    let mut before = || reader.u64().map(|distance| Zxid(position.zxid.0.wrapping_sub(distance)));
    let (czxid, mzxid, pzxid) = (before()?, before()?, before()?);
    let ctime = Timestamp(reader.i64()?);
    let mtime = Timestamp(ctime.0.wrapping_add(reader.i64()?));
    let stat = Stat {
        czxid,
        mzxid,
        pzxid,
        ctime,
        mtime,
        version: reader.i32()?,
        cversion: reader.i32()?,
        aversion: reader.i32()?,
        ephemeral_owner: SessionId(reader.u64()?),
        data_length: reader.i32()?,
        num_children: reader.i32()?,
    };
    let value = match reader.u8()? {
        0 => Some(None),
        1 => Some(Some(reader.bytes()?)),
        2 => None,
        _ => return Err(reader.error()),
    };
    let (acl, parent_acl) = (reader.u32()?, reader.u32()?);
    Ok(Encoded { kind, position, path, stat, value, acl, parent_acl })
}
