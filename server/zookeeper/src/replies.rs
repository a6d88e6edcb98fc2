//! Encodes responses in ZooKeeper's wire format. A session produces its responses in request order, so the
//! caller knows the request that each one belongs to. The encoder needs only that request's xid and expected
//! response type.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_coordination::outbox::{Encoding, SharedRead};
use quorate_core::error::{Error, ErrorKind};
use quorate_core::operations::reply::{ReadResult, WriteResult};
use quorate_proto::zookeeper::jute::{put_buffer, put_string, put_vector};
use quorate_proto::zookeeper::records::{
    begin_frame, end_frame, opcode, put_acl, put_reply_header, put_stat,
};

use super::requests::ResponseType;

/// Encodes the response to a write.
pub fn put_write(
    out: &mut BytesMut,
    (xid, zxid): (i32, u64),
    response_type: &ResponseType,
    result: &Result<WriteResult, Error>,
) {
    match (result, response_type) {
        (Err(error), ResponseType::Multi(codes)) if error.operation.is_some() => {
            put_reply(out, (xid, zxid), 0, |out| put_multi_failure(out, codes.len(), error));
        }
        (Err(error), _) => put_empty(out, (xid, zxid), error.kind.zookeeper_code()),
        (Ok(result), _) => put_reply(out, (xid, zxid), 0, |out| put_write_body(out, response_type, result)),
    }
}

/// Returns whether the connection must close in place of this response. With ZooKeeper, an oversized batch of reads ends
/// the connection. Clients such as Pulsar then read one node at a time, whereas they take an error as final.
pub fn is_oversized_batch(response_type: &ResponseType, result: &Result<ReadResult, Error>) -> bool {
    let (ResponseType::MultiRead(reads), Err(error)) = (response_type, result) else { return false };
    if error.kind != quorate_core::error::ErrorKind::TooLarge {
        return false;
    }
    tracing::warn!(reads = reads.len(), %error, "closing a ZooKeeper connection, because its multi-read is too large");
    true
}

/// Encodes the response to a read.
pub fn put_read(
    out: &mut BytesMut,
    (xid, zxid): (i32, u64),
    response_type: &ResponseType,
    result: &Result<ReadResult, Error>,
) {
    if let ResponseType::Sasl(reply) = response_type {
        return reply.put(out, xid);
    }
    match result {
        Err(error) => put_empty(out, (xid, zxid), error.kind.zookeeper_code()),
        Ok(result) => put_reply(out, (xid, zxid), 0, |out| put_read_body(out, response_type, result)),
    }
}

/// Encodes the response to a read whose result is shared by several connections. Writes the length and header
/// to `out`, and returns the body, which the caller must send next. The body is encoded only once for all
/// connections.
pub fn put_shared_read(
    out: &mut BytesMut,
    (xid, zxid): (i32, u64),
    response_type: &ResponseType,
    shared: &SharedRead,
) -> Bytes {
    let with_stat = *response_type == ResponseType::ChildrenAndStat;
    let body = shared.encoded(if with_stat { Encoding::JuteWithStat } else { Encoding::Jute }, |reply| {
        let mut body = BytesMut::new();
        reply.result.iter().for_each(|result| put_read_body(&mut body, response_type, result));
        body.freeze()
    });
    let mut header = BytesMut::new();
    put_reply_header(&mut header, xid, zxid, 0);
    out.put_i32(i32::try_from(header.len() + body.len()).unwrap_or(i32::MAX));
    out.put(header);
    body
}

/// Encodes the response to a ping or a failed request, which is a header without a body.
pub fn put_empty(out: &mut BytesMut, (xid, zxid): (i32, u64), code: i32) {
    put_reply(out, (xid, zxid), code, |_| {});
}

/// Encodes a response with its length and header.
pub fn put_reply(out: &mut BytesMut, (xid, zxid): (i32, u64), code: i32, body: impl FnOnce(&mut BytesMut)) {
    let frame = begin_frame(out);
    put_reply_header(out, xid, zxid, code);
    body(out);
    end_frame(out, frame);
}

fn put_write_body(out: &mut BytesMut, response_type: &ResponseType, result: &WriteResult) {
    match (response_type, result) {
        (ResponseType::Path, WriteResult::Created { path, .. }) => put_string(out, path),
        (ResponseType::PathAndStat, WriteResult::Created { path, stat }) => {
            put_string(out, path);
            put_stat(out, stat);
        }
        (ResponseType::Stat, WriteResult::DataSet(stat) | WriteResult::AclSet(stat)) => put_stat(out, stat),
        (ResponseType::Multi(codes), WriteResult::Multi(results)) => {
            for (code, result) in codes.iter().zip(results) {
                let (code, response_type) = match *code {
                    opcode::CREATE => (opcode::CREATE, ResponseType::Path),
                    opcode::CREATE2 | opcode::CREATE_CONTAINER | opcode::CREATE_TTL => {
                        (opcode::CREATE2, ResponseType::PathAndStat)
                    }
                    opcode::SET_DATA => (opcode::SET_DATA, ResponseType::Stat),
                    code => (code, ResponseType::Empty),
                };
                put_multi_header(out, code, false, 0);
                put_write_body(out, &response_type, result);
            }
            put_multi_header(out, -1, true, -1);
        }
        _ => {}
    }
}

/// Encodes the body of a failed multi. Operations before the failed one get code 0, and later ones get
/// `RuntimeInconsistency`, because they were not attempted.
fn put_multi_failure(out: &mut BytesMut, count: usize, error: &Error) {
    let failed = error.operation.map_or(0, |operation| operation as usize);
    for index in 0..count {
        let code = match index.cmp(&failed) {
            std::cmp::Ordering::Less => 0,
            std::cmp::Ordering::Equal => error.kind.zookeeper_code(),
            std::cmp::Ordering::Greater => ErrorKind::RuntimeInconsistency.zookeeper_code(),
        };
        put_multi_header(out, opcode::ERROR, false, code);
        out.put_i32(code);
    }
    put_multi_header(out, -1, true, -1);
}

fn put_multi_header(out: &mut BytesMut, code: i32, is_done: bool, error: i32) {
    out.put_i32(code);
    out.put_u8(is_done.into());
    out.put_i32(error);
}

fn put_read_body(out: &mut BytesMut, response_type: &ResponseType, result: &ReadResult) {
    match (response_type, result) {
        (ResponseType::Data, ReadResult::Data { data, stat }) => {
            put_buffer(out, data.as_deref());
            put_stat(out, stat);
        }
        (ResponseType::Stat, ReadResult::Exists(stat)) => put_stat(out, stat),
        (ResponseType::Acl, ReadResult::Acl { acl, stat }) => {
            put_acl(out, acl);
            put_stat(out, stat);
        }
        (
            ResponseType::Children | ResponseType::ChildrenAndStat,
            ReadResult::Children { children, stat, .. },
        ) => {
            put_vector(out, children, |out, child| put_string(out, &child.name));
            if *response_type == ResponseType::ChildrenAndStat {
                put_stat(out, stat);
            }
        }
        (ResponseType::Paths, ReadResult::Ephemerals(paths)) => {
            put_vector(out, paths, |out, path| put_string(out, path));
        }
        (ResponseType::Count, ReadResult::Count(count)) => {
            out.put_i32(i32::try_from(*count).unwrap_or(i32::MAX))
        }
        (ResponseType::Synced, ReadResult::Synced(path)) => put_string(out, path),
        (ResponseType::Identities, ReadResult::Identities(identities)) => {
            put_vector(out, identities, |out, identity| {
                put_string(out, &identity.scheme);
                put_string(out, identity.user());
            });
        }
        (ResponseType::Zero, _) => out.put_i32(0),
        (ResponseType::MultiRead(codes), ReadResult::Multi(results)) => {
            for (code, result) in codes.iter().zip(results) {
                match result {
                    Ok(result) => {
                        put_multi_header(out, *code, false, 0);
                        let response_type = if *code == opcode::GET_DATA {
                            ResponseType::Data
                        } else {
                            ResponseType::Children
                        };
                        put_read_body(out, &response_type, result);
                    }
                    Err(error) => {
                        let code = error.kind.zookeeper_code();
                        put_multi_header(out, opcode::ERROR, false, code);
                        out.put_i32(code);
                    }
                }
            }
            put_multi_header(out, -1, true, -1);
        }
        _ => {}
    }
}
