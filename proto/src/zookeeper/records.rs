//! The ZooKeeper records that both client and server need: the handshake, headers, events, ACLs and Stats.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_core::access::acl::{AclEntry, Permissions};
use quorate_core::id::{SessionId, Timestamp, Zxid};
use quorate_core::tree::znode::Stat;
use quorate_core::watches::change::EventKind;

use super::jute::{Malformed, Reader, put_buffer, put_string, put_vector};

/// Operation codes.
pub mod opcode {
    pub const CREATE: i32 = 1;
    pub const DELETE: i32 = 2;
    pub const EXISTS: i32 = 3;
    pub const GET_DATA: i32 = 4;
    pub const SET_DATA: i32 = 5;
    pub const GET_ACL: i32 = 6;
    pub const SET_ACL: i32 = 7;
    pub const GET_CHILDREN: i32 = 8;
    pub const SYNC: i32 = 9;
    pub const PING: i32 = 11;
    pub const GET_CHILDREN2: i32 = 12;
    pub const CHECK: i32 = 13;
    pub const MULTI: i32 = 14;
    pub const CREATE2: i32 = 15;
    pub const RECONFIG: i32 = 16;
    pub const CHECK_WATCHES: i32 = 17;
    pub const REMOVE_WATCHES: i32 = 18;
    pub const CREATE_CONTAINER: i32 = 19;
    pub const CREATE_TTL: i32 = 21;
    pub const MULTI_READ: i32 = 22;
    pub const AUTH: i32 = 100;
    pub const SET_WATCHES: i32 = 101;
    pub const SASL: i32 = 102;
    pub const GET_EPHEMERALS: i32 = 103;
    pub const GET_ALL_CHILDREN_NUMBER: i32 = 104;
    pub const SET_WATCHES2: i32 = 105;
    pub const ADD_WATCH: i32 = 106;
    pub const WHO_AM_I: i32 = 107;
    pub const CLOSE_SESSION: i32 = -11;
    pub const ERROR: i32 = -1;
}

/// The xid of a watch event.
pub const XID_EVENT: i32 = -1;
/// The xid of a ping.
pub const XID_PING: i32 = -2;

/// The first frame of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectRequest {
    /// The last transaction that the client has seen.
    pub last_zxid_seen: i64,
    /// The requested session timeout, in milliseconds.
    pub timeout_ms: i32,
    /// The id of the session to resume, or 0 for a new session.
    pub session: i64,
    /// The session password: 16 bytes.
    pub password: Bytes,
    /// Whether the client accepts a connection to a member that is read-only because it has no quorum. `None`
    /// for clients older than ZooKeeper 3.4, which do not send this field.
    pub read_only: Option<bool>,
}

impl ConnectRequest {
    /// Decodes a connect request.
    pub fn read(reader: &mut Reader) -> Result<ConnectRequest, Malformed> {
        let _protocol_version = reader.int()?;
        Ok(ConnectRequest {
            last_zxid_seen: reader.long()?,
            timeout_ms: reader.int()?,
            session: reader.long()?,
            password: reader.buffer()?.unwrap_or_default(),
            read_only: if reader.remaining() > 0 { Some(reader.boolean()?) } else { None },
        })
    }

    /// Encodes the request as a complete frame.
    pub fn put(&self, out: &mut BytesMut) {
        let frame = begin_frame(out);
        out.put_i32(0);
        out.put_i64(self.last_zxid_seen);
        out.put_i32(self.timeout_ms);
        out.put_i64(self.session);
        put_buffer(out, Some(&self.password));
        if let Some(read_only) = self.read_only {
            out.put_u8(read_only.into());
        }
        end_frame(out, frame);
    }

    /// Returns the id and password of the session to resume, or `None` for a new session.
    pub fn resume(&self) -> Option<(SessionId, [u8; 16])> {
        let password = self.password[..].try_into().unwrap_or_default();
        (self.session != 0).then_some((SessionId(self.session.cast_unsigned()), password))
    }
}

/// The response to a [`ConnectRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectResponse {
    /// The granted session timeout, in milliseconds.
    pub timeout_ms: i32,
    /// The session id, or 0 if the session has expired.
    pub session: i64,
    /// The password that the client needs to resume the session on another connection.
    pub password: [u8; 16],
    /// Whether this member is read-only. Omitted if the client's request had no `read_only` field.
    pub read_only: Option<bool>,
}

impl ConnectResponse {
    /// Decodes a connect response.
    pub fn read(reader: &mut Reader) -> Result<ConnectResponse, Malformed> {
        let _protocol_version = reader.int()?;
        let (timeout_ms, session) = (reader.int()?, reader.long()?);
        let password = reader.buffer()?.ok_or(Malformed)?;
        Ok(ConnectResponse {
            timeout_ms,
            session,
            password: password[..].try_into().map_err(|_| Malformed)?,
            read_only: if reader.remaining() > 0 { Some(reader.boolean()?) } else { None },
        })
    }

    /// Encodes the response as a complete frame.
    pub fn put(&self, out: &mut BytesMut) {
        let frame = begin_frame(out);
        out.put_i32(0);
        out.put_i32(self.timeout_ms);
        out.put_i64(self.session);
        put_buffer(out, Some(&self.password));
        if let Some(read_only) = self.read_only {
            out.put_u8(read_only.into());
        }
        end_frame(out, frame);
    }
}

/// Reads an ACL.
pub fn read_acl(reader: &mut Reader) -> Result<Vec<AclEntry>, Malformed> {
    reader.vector(12, |reader| {
        let permissions = Permissions((reader.int()? & 31) as u8);
        // Some clients encode an empty id as a null string, for example in an entry of the "auth" scheme.
        let mut text = || reader.nullable_string().map(Option::unwrap_or_default);
        Ok(AclEntry { permissions, scheme: text()?, id: text()? })
    })
}

/// Writes an ACL.
pub fn put_acl(out: &mut BytesMut, acl: &[AclEntry]) {
    put_vector(out, acl, |out, entry| {
        out.put_i32(entry.permissions.0.into());
        put_string(out, &entry.scheme);
        put_string(out, &entry.id);
    });
}

/// Writes a Stat.
pub fn put_stat(out: &mut BytesMut, stat: &Stat) {
    out.put_u64(stat.czxid.0);
    out.put_u64(stat.mzxid.0);
    out.put_i64(stat.ctime.0);
    out.put_i64(stat.mtime.0);
    out.put_i32(stat.version);
    out.put_i32(stat.cversion);
    out.put_i32(stat.aversion);
    out.put_u64(stat.ephemeral_owner.0);
    out.put_i32(stat.data_length);
    out.put_i32(stat.num_children);
    out.put_u64(stat.pzxid.0);
}

/// Reads a Stat.
pub fn read_stat(reader: &mut Reader) -> Result<Stat, Malformed> {
    let mut long = || reader.long().map(i64::cast_unsigned);
    let (czxid, mzxid) = (Zxid(long()?), Zxid(long()?));
    Ok(Stat {
        czxid,
        mzxid,
        ctime: Timestamp(reader.long()?),
        mtime: Timestamp(reader.long()?),
        version: reader.int()?,
        cversion: reader.int()?,
        aversion: reader.int()?,
        ephemeral_owner: SessionId(reader.long()?.cast_unsigned()),
        data_length: reader.int()?,
        num_children: reader.int()?,
        pzxid: Zxid(reader.long()?.cast_unsigned()),
    })
}

/// The header of each reply and event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyHeader {
    /// The xid of the request that this reply belongs to, or [`XID_EVENT`] or [`XID_PING`].
    pub xid: i32,
    /// The last transaction that the server knows; −1 in some events.
    pub zxid: i64,
    /// The error code: 0 on success, or one of the codes of ZooKeeper's `KeeperException`.
    pub error: i32,
}

impl ReplyHeader {
    /// Decodes a reply header.
    pub fn read(reader: &mut Reader) -> Result<ReplyHeader, Malformed> {
        Ok(ReplyHeader { xid: reader.int()?, zxid: reader.long()?, error: reader.int()? })
    }
}

/// Writes a reply header.
pub fn put_reply_header(out: &mut BytesMut, xid: i32, zxid: u64, error: i32) {
    out.put_i32(xid);
    out.put_u64(zxid);
    out.put_i32(error);
}

/// ZooKeeper's numeric code for each event kind.
const EVENT_KINDS: [(EventKind, i32); 4] = [
    (EventKind::NodeCreated, 1),
    (EventKind::NodeDeleted, 2),
    (EventKind::NodeDataChanged, 3),
    (EventKind::NodeChildrenChanged, 4),
];

/// Reads the event that follows a reply header, and returns its kind and path.
pub fn read_event(reader: &mut Reader) -> Result<(EventKind, String), Malformed> {
    let number = reader.int()?;
    let _state = reader.int()?;
    let (kind, _) = EVENT_KINDS.into_iter().find(|(_, known)| *known == number).ok_or(Malformed)?;
    Ok((kind, reader.string()?))
}

/// Writes a complete event frame.
pub fn put_event(out: &mut BytesMut, zxid: u64, kind: EventKind, path: &str) {
    /// ZooKeeper's `KeeperState.SyncConnected`: the client is connected.
    const SYNC_CONNECTED: i32 = 3;
    let frame = begin_frame(out);
    put_reply_header(out, XID_EVENT, zxid, 0);
    out.put_i32(EVENT_KINDS.into_iter().find(|(known, _)| *known == kind).map_or(0, |(_, number)| number));
    out.put_i32(SYNC_CONNECTED);
    put_string(out, path);
    end_frame(out, frame);
}

/// Writes a placeholder for a frame's length, and returns its offset for [`end_frame`].
pub fn begin_frame(out: &mut BytesMut) -> usize {
    let start = out.len();
    out.put_i32(0);
    start
}

/// Writes the frame's length into the placeholder at offset `start`.
pub fn end_frame(out: &mut BytesMut, start: usize) {
    let length = i32::try_from(out.len() - start - 4).unwrap_or(i32::MAX);
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::super::jute::take_frame;
    use super::*;

    fn reader_of(mut out: BytesMut) -> Reader {
        let frame = take_frame(&mut out, usize::MAX)
            .expect("the frame length is valid")
            .expect("the frame is complete");
        assert!(out.is_empty());
        Reader::new(frame)
    }

    #[test]
    fn records_survive_a_round_trip() {
        let request = ConnectRequest {
            last_zxid_seen: 7,
            timeout_ms: 6000,
            session: -5,
            password: Bytes::from_static(&[3; 16]),
            read_only: Some(false),
        };
        let mut out = BytesMut::new();
        request.put(&mut out);
        assert_eq!(ConnectRequest::read(&mut reader_of(out)), Ok(request));

        let response = ConnectResponse { timeout_ms: 4000, session: -5, password: [3; 16], read_only: None };
        let mut out = BytesMut::new();
        response.put(&mut out);
        assert_eq!(ConnectResponse::read(&mut reader_of(out)), Ok(response));

        for (kind, _) in EVENT_KINDS {
            let mut out = BytesMut::new();
            put_event(&mut out, 9, kind, "/a");
            let mut reader = reader_of(out);
            assert_eq!(ReplyHeader::read(&mut reader), Ok(ReplyHeader { xid: XID_EVENT, zxid: 9, error: 0 }));
            assert_eq!(read_event(&mut reader), Ok((kind, "/a".into())));
        }

        let stat = Stat {
            czxid: Zxid(1),
            mzxid: Zxid(2),
            pzxid: Zxid(3),
            ctime: Timestamp(4),
            mtime: Timestamp(5),
            version: 6,
            cversion: 7,
            aversion: 8,
            ephemeral_owner: SessionId(u64::MAX),
            data_length: 9,
            num_children: 10,
        };
        let mut out = BytesMut::new();
        put_stat(&mut out, &stat);
        assert_eq!(read_stat(&mut Reader::new(out.freeze())), Ok(stat));
    }
}
