//! Disaster recovery: rebuilds the state from one member's disk after a majority has been lost permanently.
//!
//! The whole log is applied, including entries not known to be committed, because they may have been
//! acknowledged to a client. The surviving directory is only read.

use std::path::{Path, PathBuf};

use quorate_core::id::{Timestamp, Zxid};
use quorate_core::operations::batch::Batch;
use quorate_core::state::State;
use quorate_storage::files::ReadOnlyFiles;
use quorate_storage::owner_file::Owner;
use quorate_storage::types::{Entry, EntryPayload};

use crate::repair::RepairError;
use crate::repair::remains::{Base, Impact, Remains, read_only_disk};
use crate::startup::{LOG, StorageError};

/// The data recovered from one member's disk.
#[derive(Debug)]
pub struct Survivor {
    /// The state after applying the whole log.
    pub state: State,
    /// The position of the end of the log.
    pub log_end: LogEnd,
}

/// The end of a member's log. Among several members, the one with the highest term, and then index, is the
/// most up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The member's id, or 0 if no file has it any more.
    pub member: u64,
    /// The cluster id.
    pub cluster: u128,
    /// The term of the last log entry.
    pub term: u64,
    /// The index of the last log entry.
    pub index: u64,
    /// The number of trailing entries that are not known to be committed.
    pub unconfirmed: u64,
    /// The zxid of the last transaction.
    pub zxid: Zxid,
    /// The timestamp of the recovered state, according to the leader's clock as recorded in the log entries.
    pub time: Timestamp,
    /// Whether the log was damaged, or the state may lack writes for another reason.
    pub is_damaged: bool,
    /// Whether the state may lack writes that the member has acknowledged.
    pub may_lack_writes: bool,
}

/// Loads the checkpoint in `directory`, and applies the log to it up to the first lost entry. Temporary files go to
/// `spare_scratch` if the system's directory for them has no space.
///
/// # Errors
/// The directory is in use, has no usable data, or does not belong to one member.
pub fn survivor(directory: &Path, spare_scratch: Option<PathBuf>) -> Result<Survivor, StorageError> {
    let disk = read_only_disk(ReadOnlyFiles::skipping_unreadable(), spare_scratch);
    let remains = Remains::read(directory, &disk)?;
    let may_lack_writes = remains.impact() != Impact::None;
    let is_damaged = may_lack_writes || remains.log_error.is_some();
    let Some(last) = remains.last() else {
        let cause = remains.checkpoint_error.and_then(|error| error.damage());
        return Err(StorageError::State(format!(
            "{}: neither a checkpoint nor the start of the log is intact{}; recover from another member, or restore a backup",
            directory.display(),
            cause.map_or(String::new(), |cause| format!(" ({cause})"))
        )));
    };
    // Another cluster's entries would apply without an error, and give a tree that never existed.
    if let Some(error @ RepairError::Foreign { .. }) = remains.owner_error {
        return Err(error.into());
    }
    let Base { mut state, applied } = remains.base;
    for entry in remains.log.entries {
        apply(&mut state, &entry, directory)?;
    }
    let (member, cluster) = match remains.record {
        Some(record) => (record.id, record.cluster),
        None => {
            let owner = Owner::read(disk.files.as_ref(), &directory.join(LOG)).ok().flatten();
            (owner.map_or(0, |owner| owner.member), state.cluster().id)
        }
    };
    let confirmed = remains.log.committed.max(applied);
    let log_end = LogEnd {
        member,
        cluster,
        term: last.leader_id.term,
        index: last.index,
        unconfirmed: last.index.saturating_sub(confirmed.map_or(0, |confirmed| confirmed.index)),
        zxid: state.zxid(),
        time: state.time(),
        is_damaged,
        may_lack_writes,
    };
    Ok(Survivor { state, log_end })
}

fn apply(state: &mut State, entry: &Entry, directory: &Path) -> Result<(), StorageError> {
    let EntryPayload::Normal(payload) = &entry.payload else { return Ok(()) };
    let (header, commands) = Batch::decode_all(&payload.0).map_err(|error| {
        let index = entry.log_id.index;
        StorageError::State(format!("{}: log entry {index} cannot be applied: {error}", directory.display()))
    })?;
    for command in &commands {
        state.apply(&header, command);
    }
    Ok(())
}
