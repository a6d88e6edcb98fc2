//! Decodes a ZooKeeper request into a coordinator request and the expected type of its response.
//!
//! `quorate_core` enforces the semantics in docs/reference/semantics.md. This module checks only what the ZooKeeper
//! protocol adds: operation codes, flags, watch modes and record formats.

use bytes::Bytes;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::{CloseReason, Create, MultiOperation, Operation};
use quorate_core::operations::request::{ChildFields, ReadRequest, WatchId, WatchKind};
use quorate_core::tree::znode::CreateMode;
use quorate_proto::zookeeper::jute::{Malformed, Reader};
use quorate_proto::zookeeper::records::{opcode, read_acl};

use super::authentication::SaslReply;

/// The id shared by all watches of a connection. ZooKeeper's events identify a watch only by its path.
const WATCH: WatchId = WatchId(0);

/// A placeholder mode for a create request with invalid flags. Its TTL is out of range, so the state machine
/// rejects the request.
const INVALID_MODE: CreateMode = CreateMode::Ttl { ttl_ms: i64::MIN };

/// The body that a successful response to a request contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseType {
    /// No body, only the header.
    Empty,
    /// The created path.
    Path,
    /// The created path and its Stat.
    PathAndStat,
    /// A Stat.
    Stat,
    /// Data and Stat.
    Data,
    /// ACL and Stat.
    Acl,
    /// The names of the children.
    Children,
    /// Children and the parent's Stat.
    ChildrenAndStat,
    /// A list of paths.
    Paths,
    /// A number of nodes.
    Count,
    /// The path given to `sync`.
    Synced,
    /// Scheme and id of each identity.
    Identities,
    /// A body that holds only the error code 0. `addWatch` responds with this.
    Zero,
    /// One result per write operation of a multi. The vector holds the operations' opcodes.
    Multi(Vec<i32>),
    /// One result per read operation of a multi. The vector holds the operations' opcodes.
    MultiRead(Vec<i32>),
    /// A SASL response that the frontend has already computed. It is sent in place of the coordinator's
    /// result.
    Sasl(SaslReply),
}

/// The fields of a ZooKeeper `reconfig` request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReconfigRequest {
    /// Servers to add, as comma-separated `server.N=…` entries.
    pub joining: Option<String>,
    /// Ids of the servers to remove, comma-separated.
    pub leaving: Option<String>,
    /// The complete new membership, as an alternative to `joining` and `leaving`.
    pub members: Option<String>,
    /// The expected configuration version, or −1 for any.
    pub version: i64,
}

/// A decoded ZooKeeper request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodedRequest {
    /// A write.
    Write(Operation),
    /// A read.
    Read(ReadRequest),
    /// Adds a credential to the connection.
    Auth {
        /// The authentication scheme, such as `digest`.
        scheme: String,
        /// The credential, in the scheme's format.
        credential: Bytes,
    },
    /// The client's next SASL token.
    Sasl(Bytes),
    /// Restores the watches of an earlier connection (`setWatches`).
    Rearm {
        /// The last zxid that the client has seen.
        since: Zxid,
        /// The kind and path of each watch.
        watches: Vec<(WatchKind, String)>,
    },
    /// A membership change.
    Reconfig(ReconfigRequest),
    /// A heartbeat.
    Ping,
    /// An invalid or unsupported request. The flag says whether to close the connection after the response.
    Rejected(Error, bool),
}

/// Decodes the body of a request with opcode `code`, and returns it with the expected response type.
pub fn read(code: i32, reader: &mut Reader, session: SessionId) -> (DecodedRequest, ResponseType) {
    match decode_body(code, reader, session) {
        Ok(decoded) => decoded,
        Err(Malformed) => {
            let error = Error::new(ErrorKind::MarshallingError, format!("operation {code}: malformed"));
            // As in ZooKeeper, a malformed multi consumes a zxid, while other malformed requests do not.
            match code {
                opcode::MULTI => (DecodedRequest::Write(Operation::Rejected(error)), ResponseType::Empty),
                _ => (DecodedRequest::Rejected(error, false), ResponseType::Empty),
            }
        }
    }
}

fn decode_body(
    code: i32,
    reader: &mut Reader,
    session: SessionId,
) -> Result<(DecodedRequest, ResponseType), Malformed> {
    let write = |operation, response_type| Ok((DecodedRequest::Write(operation), response_type));
    let read = |request, response_type| Ok((DecodedRequest::Read(request), response_type));
    match code {
        opcode::CREATE | opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => {
            let response_type =
                if code == opcode::CREATE { ResponseType::Path } else { ResponseType::PathAndStat };
            let create = read_create(code, reader)?
                .map(|create| Create { mode: mode_by_operation(code, create.mode), ..create });
            let operation = create.map_or_else(no_path, Operation::Create);
            write(operation, response_type)
        }
        opcode::DELETE => {
            let (path, version) = (reader.nullable_string()?, reader.int()?);
            write(path.map_or_else(no_path, |path| Operation::Delete { path, version }), ResponseType::Empty)
        }
        opcode::SET_DATA => {
            // A null path becomes an empty one, which is rejected as invalid.
            let path = reader.nullable_string()?.unwrap_or_default();
            let (data, version) = (reader.buffer()?, reader.int()?);
            write(Operation::SetData { path, data, version }, ResponseType::Stat)
        }
        opcode::SET_ACL => {
            let path = reader.nullable_string()?.unwrap_or_default();
            let (acl, version) = (read_acl(reader)?, reader.int()?);
            write(Operation::SetAcl { path, acl, version }, ResponseType::Stat)
        }
        opcode::MULTI => read_multi(reader),
        opcode::CLOSE_SESSION => {
            write(Operation::CloseSession { session, reason: CloseReason::ByOwner }, ResponseType::Empty)
        }
        opcode::EXISTS => {
            let (path, watch) = read_watched(reader)?;
            read(ReadRequest::Exists { path, watch }, ResponseType::Stat)
        }
        opcode::GET_DATA => {
            let (path, watch) = read_watched(reader)?;
            read(ReadRequest::Get { path, watch }, ResponseType::Data)
        }
        opcode::GET_CHILDREN => read(read_list(reader)?, ResponseType::Children),
        opcode::GET_CHILDREN2 => read(read_list(reader)?, ResponseType::ChildrenAndStat),
        opcode::GET_ACL => read(ReadRequest::GetAcl { path: reader.string()? }, ResponseType::Acl),
        opcode::SYNC => read(ReadRequest::Sync { path: reader.string()? }, ResponseType::Synced),
        opcode::GET_EPHEMERALS => read(
            ReadRequest::Ephemerals { prefix: reader.nullable_string()?.unwrap_or_default() },
            ResponseType::Paths,
        ),
        opcode::GET_ALL_CHILDREN_NUMBER => {
            read(ReadRequest::CountDescendants { path: reader.string()? }, ResponseType::Count)
        }
        opcode::WHO_AM_I => read(ReadRequest::WhoAmI, ResponseType::Identities),
        opcode::MULTI_READ => read_multi_read(reader),
        opcode::ADD_WATCH => {
            let (path, mode) = (reader.string()?, reader.int()?);
            let kind = match mode {
                0 => WatchKind::Persistent,
                1 => WatchKind::Recursive,
                _ => return Err(Malformed),
            };
            let request = ReadRequest::AddWatch { id: WATCH, path, kind, since: None, with_value: false };
            read(request, ResponseType::Zero)
        }
        opcode::CHECK_WATCHES | opcode::REMOVE_WATCHES => {
            // A null path becomes an empty one, which matches no watch.
            let path = reader.nullable_string()?.unwrap_or_default();
            let kind = match reader.int()? {
                1 => Some(WatchKind::Child),
                2 => Some(WatchKind::Data),
                3 => None,
                4 => Some(WatchKind::Persistent),
                5 => Some(WatchKind::Recursive),
                _ => return Err(Malformed),
            };
            match code {
                opcode::CHECK_WATCHES => read(ReadRequest::CheckWatch { path, kind }, ResponseType::Empty),
                _ => read(ReadRequest::RemoveWatch { id: None, path, kind }, ResponseType::Empty),
            }
        }
        opcode::SET_WATCHES | opcode::SET_WATCHES2 => {
            let since = Zxid(reader.long()?.max(0).unsigned_abs());
            let mut kinds = vec![WatchKind::Data, WatchKind::Exists, WatchKind::Child];
            if code == opcode::SET_WATCHES2 {
                kinds.extend([WatchKind::Persistent, WatchKind::Recursive]);
            }
            let mut watches = Vec::new();
            for kind in kinds {
                watches.extend(reader.vector(4, Reader::string)?.into_iter().map(|path| (kind, path)));
            }
            Ok((DecodedRequest::Rearm { since, watches }, ResponseType::Empty))
        }
        opcode::AUTH => {
            let _kind = reader.int()?;
            let scheme = reader.nullable_string()?.unwrap_or_default();
            let credential = reader.buffer()?.unwrap_or_default();
            Ok((DecodedRequest::Auth { scheme, credential }, ResponseType::Empty))
        }
        opcode::SASL => Ok((DecodedRequest::Sasl(reader.buffer()?.unwrap_or_default()), ResponseType::Empty)),
        opcode::PING => Ok((DecodedRequest::Ping, ResponseType::Empty)),
        opcode::RECONFIG => {
            let (joining, leaving) = (reader.nullable_string()?, reader.nullable_string()?);
            let (members, version) = (reader.nullable_string()?, reader.long()?);
            Ok((
                DecodedRequest::Reconfig(ReconfigRequest { joining, leaving, members, version }),
                ResponseType::Data,
            ))
        }
        _ => {
            let error =
                Error::new(ErrorKind::Unimplemented, format!("ZooKeeper opcode {code} is not supported"));
            Ok((DecodedRequest::Rejected(error, true), ResponseType::Empty))
        }
    }
}

/// Returns the operation to submit for a write request whose path is null. The operation always fails with
/// `MarshallingError`. It still goes through the Raft log, and so consumes a zxid.
fn no_path() -> Operation {
    Operation::Rejected(Error::new(ErrorKind::MarshallingError, "path: null"))
}

fn read_watched(reader: &mut Reader) -> Result<(String, Option<WatchId>), Malformed> {
    Ok((reader.string()?, reader.boolean()?.then_some(WATCH)))
}

fn read_list(reader: &mut Reader) -> Result<ReadRequest, Malformed> {
    let (path, watch) = read_watched(reader)?;
    Ok(ReadRequest::List { path, after: None, limit: 0, with_stat: false, with_data: false, watch })
}

/// Decodes any kind of create request, or returns `None` for a null path. Invalid flags become [`INVALID_MODE`],
/// which the state machine rejects with `BadArguments` before any other check, as ZooKeeper does.
fn read_create(code: i32, reader: &mut Reader) -> Result<Option<Create>, Malformed> {
    let path = reader.nullable_string()?;
    let data = reader.buffer()?;
    let acl = read_acl(reader)?;
    let flags = reader.int()?;
    let ttl_ms = if code == opcode::CREATE_TTL { Some(reader.long()?) } else { None };
    let mode = match (flags, ttl_ms) {
        (0, None) => CreateMode::Persistent,
        (1, None) => CreateMode::Ephemeral,
        (2, None) => CreateMode::PersistentSequential,
        (3, None) => CreateMode::EphemeralSequential,
        (4, None) => CreateMode::Container,
        (5, Some(ttl_ms)) => CreateMode::Ttl { ttl_ms },
        (6, Some(ttl_ms)) => CreateMode::TtlSequential { ttl_ms },
        _ => INVALID_MODE,
    };
    Ok(path.map(|path| Create { path, data, acl, mode }))
}

/// Returns the effective mode of a create request outside a multi. `mode` is the mode that the request's
/// flags specify. Outside a multi, the opcode `code` overrides the flags in deciding whether the node is a
/// container.
fn mode_by_operation(code: i32, mode: CreateMode) -> CreateMode {
    match (code, mode) {
        (opcode::CREATE | opcode::CREATE2, CreateMode::Container) => CreateMode::Persistent,
        (opcode::CREATE_CONTAINER, CreateMode::Persistent | CreateMode::Ephemeral) => CreateMode::Container,
        (_, mode) => mode,
    }
}

/// Reads the header before each operation of a multi. Returns its opcode, or `None` after the last operation.
fn read_multi_header(reader: &mut Reader) -> Result<Option<i32>, Malformed> {
    let (code, is_done, _error) = (reader.int()?, reader.boolean()?, reader.int()?);
    Ok((!is_done).then_some(code))
}

fn read_multi(reader: &mut Reader) -> Result<(DecodedRequest, ResponseType), Malformed> {
    let (mut operations, mut codes) = (Vec::new(), Vec::new());
    while let Some(code) = read_multi_header(reader)? {
        let operation = match code {
            opcode::CREATE | opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => {
                let create = read_create(code, reader)?.ok_or(Malformed)?;
                if create.mode == INVALID_MODE && code != opcode::CREATE_TTL {
                    return Err(Malformed);
                }
                MultiOperation::Create(create)
            }
            opcode::DELETE => {
                let (path, version) = (reader.string()?, reader.int()?);
                MultiOperation::Delete { path, version }
            }
            opcode::SET_DATA => {
                let (path, data, version) = (reader.string()?, reader.buffer()?, reader.int()?);
                MultiOperation::SetData { path, data, version }
            }
            opcode::CHECK => {
                let (path, version) = (reader.string()?, reader.int()?);
                MultiOperation::Check { path, version }
            }
            _ => return Err(Malformed),
        };
        codes.push(code);
        operations.push(operation);
    }
    Ok((DecodedRequest::Write(Operation::Multi(operations)), ResponseType::Multi(codes)))
}

fn read_multi_read(reader: &mut Reader) -> Result<(DecodedRequest, ResponseType), Malformed> {
    let (mut requests, mut codes) = (Vec::new(), Vec::new());
    while let Some(code) = read_multi_header(reader)? {
        requests.push(match code {
            opcode::GET_DATA => ReadRequest::Get { path: read_watched(reader)?.0, watch: None },
            opcode::GET_CHILDREN => {
                let path = read_watched(reader)?.0;
                ReadRequest::list(path, ChildFields::NAME)
            }
            _ => return Err(Malformed),
        });
        codes.push(code);
    }
    Ok((DecodedRequest::Read(ReadRequest::Multi(requests)), ResponseType::MultiRead(codes)))
}

#[cfg(test)]
mod tests {
    use bytes::{BufMut, BytesMut};

    use super::*;
    use quorate_proto::zookeeper::jute::put_string;

    /// Decodes a create with this opcode and flags, alone or in a multi. Returns its mode, or `None` if it is
    /// rejected.
    fn mode(code: i32, flags: i32, is_in_multi: bool) -> Option<CreateMode> {
        let mut record = BytesMut::new();
        if is_in_multi {
            record.put_i32(code);
            record.put_slice(&[0, 0, 0, 0, 0]);
        }
        put_string(&mut record, "/a");
        record.put_i32(-1);
        record.put_i32(-1);
        record.put_i32(flags);
        if is_in_multi {
            record.put_slice(&[0, 0, 0, 0, 1, 0, 0, 0, 0]);
        }
        let code = if is_in_multi { opcode::MULTI } else { code };
        let mode = match read(code, &mut Reader::new(record.freeze()), SessionId(1)).0 {
            DecodedRequest::Write(Operation::Create(create)) => create.mode,
            DecodedRequest::Write(Operation::Multi(operations)) => match &operations[..] {
                [MultiOperation::Create(create)] => create.mode,
                other => panic!("expected a multi with a single create, got {other:?}"),
            },
            _ => return None,
        };
        (mode != INVALID_MODE).then_some(mode)
    }

    #[test]
    fn opcode_selects_container_mode_except_in_a_multi() {
        for code in [opcode::CREATE, opcode::CREATE2] {
            assert_eq!(mode(code, 4, false), Some(CreateMode::Persistent));
            assert_eq!(mode(code, 4, true), Some(CreateMode::Container));
            assert_eq!(mode(code, 1, false), Some(CreateMode::Ephemeral));
        }
        for flags in [0, 1, 4] {
            assert_eq!(mode(opcode::CREATE_CONTAINER, flags, false), Some(CreateMode::Container));
        }
        assert_eq!(mode(opcode::CREATE_CONTAINER, 0, true), Some(CreateMode::Persistent));
        for flags in [-1, 5, 7] {
            assert_eq!(mode(opcode::CREATE_CONTAINER, flags, false), None);
        }
    }
}
