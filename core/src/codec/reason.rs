//! What an error says beyond its kind.
//!
//! An [`Error`] travels in the log and between releases, so it cannot gain a field. The start of its detail
//! encodes a [`Reason`] instead, and only this module reads it.

use crate::error::{Error, ErrorKind};
use crate::operations::reserve::Shortage;

const DISK: &str = "disk:";
const MEMORY: &str = "memory:";

/// The cause of an error, for callers that treat errors of one kind differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason<'a> {
    /// The leader lacks a resource. Unlike a full queue, that does not pass by itself.
    Shortage(Shortage),
    /// The state of the node with this path, which may be truncated.
    Node(&'a str),
    /// Anything else.
    Other,
}

impl Reason<'_> {
    /// Decodes the reason of `error`.
    pub fn of(error: &Error) -> Reason<'_> {
        match error.detail.as_str() {
            path if path.starts_with('/') => Reason::Node(path),
            text if text.starts_with(DISK) => Reason::Shortage(Shortage::Disk),
            text if text.starts_with(MEMORY) => Reason::Shortage(Shortage::Memory),
            _ => Reason::Other,
        }
    }
}

/// Returns the error for a write that the leader rejects during `shortage`.
pub(crate) fn shortage_error(shortage: Shortage) -> Error {
    let detail = match shortage {
        Shortage::Disk => format!(
            "{DISK} free space on the leader is below its reserve (disk_reserve_mb); delete data or free up disk space there"
        ),
        Shortage::Memory => {
            format!(
                "{MEMORY} the leader is almost out of memory; delete data or give the members more memory"
            )
        }
    };
    Error::new(ErrorKind::Overloaded, detail)
}
