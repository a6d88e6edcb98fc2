//! The result of a write as the state stores it and the SDK exports it.
//!
//! [`WriteResult`] cannot change, because programs may match it exhaustively. Newer results are packed into its
//! variants:
//!
//! | result | stored as |
//! |---|---|
//! | bulk write | `Done` if nothing was skipped; otherwise `Multi`, with `Checked` for each skipped operation |
//! | KV entries | `Done` if there are none; otherwise `Created`, with base64 of their postcard as the path |
//! | KV conflicts | the error `GuardFailed`, with their JSON as the detail |

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};

use crate::error::{Error, ErrorKind};
use crate::kv::KvOutcome;
use crate::operations::command::Operation;
use crate::operations::reply::{Attachment, WriteResult as Typed};
use crate::tree::znode::Stat;

/// The result of a successful write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteResult {
    // The order of the variants is part of the stored format.
    /// A node was created.
    Created {
        /// The full path, including the sequence number of a sequential node.
        path: String,
        /// The Stat of the new node.
        stat: Stat,
    },
    /// A node was deleted.
    Deleted,
    /// A subtree was deleted.
    DeletedRecursive {
        /// The number of deleted nodes, including the subtree's root.
        count: u32,
    },
    /// Data was set.
    DataSet(Stat),
    /// The ACL was set.
    AclSet(Stat),
    /// A version check or another precondition (a guard) was met.
    Checked,
    /// The results of a multi, one per operation.
    Multi(Vec<WriteResult>),
    /// A session was opened.
    SessionOpened(Attachment),
    /// A session was attached to a new connection.
    Attached(Attachment),
    /// A session ended.
    SessionClosed,
    /// The operation succeeded and has no result.
    Done,
}

/// Converts a result to its released form.
///
/// # Errors
/// The released form of a KV transaction's conflicts.
pub fn pack(result: Typed) -> Result<WriteResult, Error> {
    const INFALLIBLE: &str = "an outcome is always serializable";
    Ok(match result {
        Typed::Created { path, stat } => WriteResult::Created { path, stat },
        Typed::Deleted => WriteResult::Deleted,
        Typed::DeletedRecursive { count } => WriteResult::DeletedRecursive { count },
        Typed::DataSet(stat) => WriteResult::DataSet(stat),
        Typed::AclSet(stat) => WriteResult::AclSet(stat),
        Typed::Checked => WriteResult::Checked,
        Typed::SessionOpened(attachment) => WriteResult::SessionOpened(attachment),
        Typed::Attached(attachment) => WriteResult::Attached(attachment),
        Typed::SessionClosed => WriteResult::SessionClosed,
        Typed::Done => WriteResult::Done,
        Typed::Multi(results) => WriteResult::Multi(results.into_iter().map(pack).collect::<Result<_, _>>()?),
        Typed::Bulk { applied } if !applied.contains(&false) => WriteResult::Done,
        Typed::Bulk { applied } => {
            let mark = |is_applied| if is_applied { WriteResult::Done } else { WriteResult::Checked };
            WriteResult::Multi(applied.into_iter().map(mark).collect())
        }
        Typed::Kv(Ok(entries)) if entries.is_empty() => WriteResult::Done,
        Typed::Kv(Ok(entries)) => {
            let path = BASE64_STANDARD.encode(postcard::to_stdvec(&entries).expect(INFALLIBLE));
            WriteResult::Created { path, stat: Stat::default() }
        }
        Typed::Kv(Err(conflicts)) => {
            let detail = serde_json::to_string(&conflicts).expect(INFALLIBLE);
            return Err(Error::new(ErrorKind::GuardFailed, detail));
        }
    })
}

/// Reverses [`pack`]. The released form does not say what it holds, so this needs the operation that was retried.
pub(super) fn unpack(result: Result<WriteResult, Error>, operation: &Operation) -> Result<Typed, Error> {
    match operation {
        Operation::Kv(_) => unpack_kv(result).map(Typed::Kv),
        Operation::Bulk(write) => {
            let applied = match result? {
                WriteResult::Multi(marks) => marks.iter().map(|mark| *mark != WriteResult::Checked).collect(),
                _ => vec![true; write.operations.len()],
            };
            Ok(Typed::Bulk { applied })
        }
        _ => result.map(literal),
    }
}

/// Converts a result that has nothing packed into it.
pub(super) fn literal(result: WriteResult) -> Typed {
    match result {
        WriteResult::Created { path, stat } => Typed::Created { path, stat },
        WriteResult::Deleted => Typed::Deleted,
        WriteResult::DeletedRecursive { count } => Typed::DeletedRecursive { count },
        WriteResult::DataSet(stat) => Typed::DataSet(stat),
        WriteResult::AclSet(stat) => Typed::AclSet(stat),
        WriteResult::Checked => Typed::Checked,
        WriteResult::SessionOpened(attachment) => Typed::SessionOpened(attachment),
        WriteResult::Attached(attachment) => Typed::Attached(attachment),
        WriteResult::SessionClosed => Typed::SessionClosed,
        WriteResult::Done => Typed::Done,
        WriteResult::Multi(results) => Typed::Multi(results.into_iter().map(literal).collect()),
    }
}

fn unpack_kv(result: Result<WriteResult, Error>) -> Result<KvOutcome, Error> {
    let outcome = match result {
        Ok(WriteResult::Created { path, .. }) => {
            BASE64_STANDARD.decode(path).ok().and_then(|bytes| postcard::from_bytes(&bytes).ok()).map(Ok)
        }
        Ok(_) => Some(Ok(Vec::new())),
        Err(error) if error.kind == ErrorKind::GuardFailed => {
            serde_json::from_str(&error.detail).ok().map(Err)
        }
        Err(error) => return Err(error),
    };
    outcome.ok_or_else(|| Error::new(ErrorKind::Internal, "the result of a KV transaction is malformed"))
}
