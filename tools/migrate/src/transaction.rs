//! ZooKeeper's transactions, as its log stores them and its leader sends them.

use bytes::Bytes;
use quorate_core::access::acl::AclEntry;
use quorate_proto::zookeeper::jute::{Malformed, Reader};
use quorate_proto::zookeeper::records::{opcode, read_acl};

use crate::tree::{CONTAINER_OWNER, DIGEST_VERSION, TTL_OWNER};

/// The type code of a transaction that creates a session. No client request has this opcode.
const CREATE_SESSION: i32 = -10;
const DELETE_CONTAINER: i32 = 20;
/// The size of the digest that ends a transaction since ZooKeeper 3.6: its version and its value.
const DIGEST_BYTES: usize = 12;

/// One committed or proposed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub zxid: u64,
    pub time: i64,
    /// What the transaction changes, in order. Empty if it failed.
    pub changes: Vec<Change>,
    /// ZooKeeper's digest of the tree after this transaction.
    pub digest: Option<u64>,
}

/// One effect of a transaction. It holds the resulting values, as ZooKeeper's leader computed them: for
/// example, the path of a sequential node already includes its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Creates a node. `parent_sequence` is the parent's sequence counter after the creation, or `None` in
    /// logs from before ZooKeeper 3.4.
    Create {
        path: String,
        data: Option<Bytes>,
        acl: Vec<AclEntry>,
        owner: u64,
        parent_sequence: Option<i32>,
    },
    Delete {
        path: String,
    },
    SetData {
        path: String,
        data: Option<Bytes>,
        version: i32,
    },
    SetAcl {
        path: String,
        acl: Vec<AclEntry>,
        aversion: i32,
    },
    OpenSession {
        session: u64,
        timeout_ms: u32,
    },
    CloseSession {
        session: u64,
    },
}

impl Transaction {
    /// Decodes the body of a log record or of a quorum packet.
    pub fn decode(body: &[u8]) -> Result<Transaction, Malformed> {
        let mut reader = Reader::new(Bytes::copy_from_slice(body));
        let session = reader.long()?.cast_unsigned();
        let _client_xid = reader.int()?;
        let zxid = u64::try_from(reader.long()?).map_err(|_| Malformed)?;
        let time = reader.long()?;
        let changes = match reader.int()? {
            CREATE_SESSION => {
                vec![Change::OpenSession { session, timeout_ms: reader.int()?.max(0).cast_unsigned() }]
            }
            opcode::CLOSE_SESSION => {
                let rest = &body[body.len() - reader.remaining()..];
                read_close(&mut reader, session, rest)?
            }
            opcode::MULTI => read_multi(&mut reader, session)?,
            code => read_change(&mut reader, code, session)?.into_iter().collect(),
        };
        let has_digest = reader.remaining() >= DIGEST_BYTES && reader.int()? == DIGEST_VERSION;
        let digest = if has_digest { Some(reader.long()?.cast_unsigned()) } else { None };
        Ok(Transaction { zxid, time, changes, digest })
    }
}

/// Decodes a close-session transaction. Since ZooKeeper 3.6, such a transaction may list the ephemeral nodes
/// to delete. `rest` holds the bytes that `reader` has not read yet, which show whether that list is present.
fn read_close(reader: &mut Reader, session: u64, rest: &[u8]) -> Result<Vec<Change>, Malformed> {
    // A digest without a list is not a list of two paths: those would need more than twelve bytes.
    let is_only_digest = rest.len() == DIGEST_BYTES && rest.starts_with(&DIGEST_VERSION.to_be_bytes());
    let paths =
        if rest.is_empty() || is_only_digest { Vec::new() } else { reader.vector(4, Reader::string)? };
    let deletes = paths.into_iter().map(|path| Change::Delete { path });
    Ok(deletes.chain([Change::CloseSession { session }]).collect())
}

fn read_multi(reader: &mut Reader, session: u64) -> Result<Vec<Change>, Malformed> {
    let parts = reader.vector(8, |reader| Ok((reader.int()?, reader.buffer()?.unwrap_or_default())))?;
    if parts.iter().any(|(code, _)| *code == opcode::ERROR) {
        return Ok(Vec::new());
    }
    let read = |(code, record)| read_change(&mut Reader::new(record), code, session).transpose();
    parts.into_iter().filter_map(read).collect()
}

/// Reads an operation on one node. Returns `None` if it changes nothing.
fn read_change(reader: &mut Reader, code: i32, session: u64) -> Result<Option<Change>, Malformed> {
    if code == opcode::ERROR {
        return reader.int().map(|_| None);
    }
    let path = reader.string()?;
    Ok(Some(match code {
        opcode::CREATE | opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => {
            let (data, acl) = (read_data(reader)?, read_acl(reader)?);
            let is_ephemeral = matches!(code, opcode::CREATE | opcode::CREATE2) && reader.boolean()?;
            let parent_sequence = if reader.remaining() == 0 { -1 } else { reader.int()? };
            let owner = match code {
                opcode::CREATE_CONTAINER => CONTAINER_OWNER,
                opcode::CREATE_TTL => TTL_OWNER | reader.long()?.cast_unsigned(),
                _ if is_ephemeral => session,
                _ => 0,
            };
            let parent_sequence = (parent_sequence != -1).then_some(parent_sequence);
            Change::Create { path, data, acl, owner, parent_sequence }
        }
        opcode::DELETE | DELETE_CONTAINER => Change::Delete { path },
        opcode::SET_DATA | opcode::RECONFIG => {
            Change::SetData { path, data: read_data(reader)?, version: reader.int()? }
        }
        opcode::SET_ACL => Change::SetAcl { path, acl: read_acl(reader)?, aversion: reader.int()? },
        opcode::CHECK => return reader.int().map(|_| None),
        _ => return Err(Malformed),
    }))
}

/// Reads a node's data into its own allocation. A slice of the reader's buffer would keep the whole encoded
/// transaction in memory for as long as the node exists.
fn read_data(reader: &mut Reader) -> Result<Option<Bytes>, Malformed> {
    Ok(reader.buffer()?.map(|data| Bytes::copy_from_slice(&data)))
}
