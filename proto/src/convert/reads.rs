//! Converts read and watch requests to and from protobuf messages. [`super::requests`] wraps these messages
//! for a session's gRPC stream.

use quorate_core::operations::request::{ReadRequest, WatchId};

use super::values::{watch_kind, watch_kind_or_any};
use super::{WireError, required};
use crate::v1;

impl From<v1::Get> for ReadRequest {
    fn from(get: v1::Get) -> ReadRequest {
        ReadRequest::Get { path: get.path, watch: get.watch_id.map(WatchId) }
    }
}

impl From<v1::Exists> for ReadRequest {
    fn from(exists: v1::Exists) -> ReadRequest {
        ReadRequest::Exists { path: exists.path, watch: exists.watch_id.map(WatchId) }
    }
}

impl From<v1::List> for ReadRequest {
    fn from(list: v1::List) -> ReadRequest {
        let is_whole = list.after.is_none() && list.limit == 0;
        let has_only_data = list.with_data && !list.with_stat && list.watch_id.is_none();
        if let Some(data) = list.except_data.filter(|_| is_whole && has_only_data) {
            return ReadRequest::ListExcept { path: list.path, data };
        }
        ReadRequest::List {
            path: list.path,
            after: list.after,
            limit: list.limit,
            with_stat: list.with_stat,
            with_data: list.with_data,
            watch: list.watch_id.map(WatchId),
        }
    }
}

impl TryFrom<v1::MultiRead> for ReadRequest {
    type Error = WireError;

    fn try_from(multi: v1::MultiRead) -> Result<ReadRequest, WireError> {
        use v1::read::Operation;
        let reads = multi.reads.into_iter().map(|read| {
            Ok(match required(read.operation, "reads.operation")? {
                Operation::Get(v1::Get { watch_id: Some(_), .. })
                | Operation::List(v1::List { watch_id: Some(_), .. }) => {
                    let problem = "is not allowed in a multi read: set the watch with a separate read";
                    return Err(WireError::Malformed { field: "reads.watch_id", problem });
                }
                Operation::Get(get) => get.into(),
                Operation::List(list) => list.into(),
            })
        });
        Ok(ReadRequest::Multi(reads.collect::<Result<_, WireError>>()?))
    }
}

impl TryFrom<v1::AddWatch> for ReadRequest {
    type Error = WireError;

    fn try_from(add: v1::AddWatch) -> Result<ReadRequest, WireError> {
        Ok(ReadRequest::AddWatch {
            id: WatchId(add.id),
            path: add.path,
            kind: watch_kind(add.kind)?,
            since: add.since.map(Into::into),
            with_value: add.with_value,
        })
    }
}

impl TryFrom<v1::RemoveWatch> for ReadRequest {
    type Error = WireError;

    fn try_from(remove: v1::RemoveWatch) -> Result<ReadRequest, WireError> {
        Ok(ReadRequest::RemoveWatch {
            id: remove.id.map(WatchId),
            path: remove.path,
            kind: watch_kind_or_any(remove.kind)?,
        })
    }
}

impl TryFrom<v1::CheckWatch> for ReadRequest {
    type Error = WireError;

    fn try_from(check: v1::CheckWatch) -> Result<ReadRequest, WireError> {
        Ok(ReadRequest::CheckWatch { path: check.path, kind: watch_kind_or_any(check.kind)? })
    }
}

/// Converts one element of a `MultiRead` (a batch of reads) to its protobuf message. Fails unless `read` is a
/// `Get` or a `List`.
pub(super) fn inner_read(read: ReadRequest) -> Result<v1::Read, WireError> {
    use v1::read::Operation;
    let operation = match read {
        ReadRequest::Get { path, watch } => Operation::Get(v1::Get { path, watch_id: watch.map(|id| id.0) }),
        ReadRequest::List { path, after, limit, with_stat, with_data, watch } => Operation::List(v1::List {
            path,
            after,
            limit,
            with_stat,
            with_data,
            watch_id: watch.map(|id| id.0),
            except_data: None,
        }),
        _ => return Err(WireError::Malformed { field: "reads", problem: "may only contain gets and lists" }),
    };
    Ok(v1::Read { operation: Some(operation) })
}
