//! The messages of ZooKeeper's client protocol.

use super::jute::{Reader, Truncated, Writer};

/// A longer frame is treated as invalid.
pub const FRAME_BYTES_MAX: usize = 64 << 20;

/// The client's view of a ZooKeeper session. The default value requests a new session.
#[derive(Clone, Debug, Default)]
pub struct Session {
    /// The session id, or 0 for a new session.
    pub id: i64,
    /// The password that resumes the session.
    pub password: Vec<u8>,
    /// The last zxid that the client has seen.
    pub zxid: i64,
    /// The session timeout that the member granted.
    pub timeout_ms: i32,
    /// In a request, whether the client accepts read-only mode. In a response, whether the session is
    /// read-only.
    pub read_only: bool,
}

impl Session {
    /// Encodes the connect request. Its last byte is the optional `readOnly`.
    pub fn encode(&self) -> Vec<u8> {
        let password: &[u8] = if self.id == 0 { &[0; 16] } else { &self.password };
        let mut record = Writer::default();
        record.int(0).long(self.zxid).int(self.timeout_ms).long(self.id);
        record.bytes(Some(password)).byte(self.read_only.into()).finish()
    }

    /// Decodes a connect response, and leaves the optional `readOnly` byte in `reader`.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Session, Truncated> {
        let (_protocol, timeout_ms, id) = (reader.int()?, reader.int()?, reader.long()?);
        let password = reader.bytes()?.unwrap_or_default().to_vec();
        Ok(Session { id, password, zxid: 0, timeout_ms, read_only: reader.0 == [1] })
    }
}

/// A response or watch event received from the member.
#[derive(Debug, PartialEq, Eq)]
pub struct Frame {
    /// The request's xid, or -1 for a watch event.
    pub xid: i32,
    /// The zxid in the reply header.
    pub zxid: i64,
    /// The ZooKeeper error code, or 0 on success.
    pub error: i32,
    /// The encoded record after the header.
    pub body: Vec<u8>,
}

impl Frame {
    /// The reserved xid of watch events.
    pub const EVENT: i32 = -1;

    /// Decodes a frame without its length prefix.
    pub fn decode(bytes: &[u8]) -> Result<Frame, Truncated> {
        let mut reader = Reader(bytes);
        Ok(Frame { xid: reader.int()?, zxid: reader.long()?, error: reader.int()?, body: reader.0.to_vec() })
    }
}

/// Adds the length prefix to a record.
pub fn framed(record: &[u8]) -> Vec<u8> {
    Writer::default().bytes(Some(record)).finish()
}

/// Encodes a request with its length prefix and header.
pub fn request(xid: i32, code: i32, body: &[u8]) -> Vec<u8> {
    framed(&[&xid.to_be_bytes(), &code.to_be_bytes(), body].concat())
}

/// Appends a length-prefixed buffer or string. `None` is encoded as null.
pub fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    out.extend(Writer::default().bytes(bytes).finish());
}

/// Encodes the body of a create request with an open ACL.
pub fn create(path: &str, data: &[u8], flags: i32) -> Vec<u8> {
    let mut record = Writer::default();
    record.text(path).bytes(Some(data)).int(1).int(31).text("world").text("anyone").int(flags).finish()
}

/// Encodes the body of a read request, with or without a watch.
pub fn read(path: &str, watch: bool) -> Vec<u8> {
    Writer::default().text(path).byte(watch.into()).finish()
}

/// Encodes the body of a setData request that matches any version.
pub fn set(path: &str, data: &[u8]) -> Vec<u8> {
    Writer::default().text(path).bytes(Some(data)).int(-1).finish()
}
